# An agent that joins a fleet with an invitation.
replicas: 1
connect:
  invitationSecret: {name: my-invitation}
persistence: {size: 2Gi, storageClassName: fast}
