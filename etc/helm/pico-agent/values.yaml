# Values of the chart pico-agent, which exposes services of this Kubernetes cluster through Pico nodes anywhere. See
# docs/howto/kubernetes.md.

# Number of agents. All serve the same endpoints.
replicas: 2

image:
  repository: pico
  # Defaults to the chart's appVersion.
  tag: ""
  pullPolicy: IfNotPresent
imagePullSecrets: []            # such as [{name: my-registry}]

nameOverride: ""
fullnameOverride: ""

connect:
  # URL of the nodes' upstream port, or a list of URLs. The default is the address in the invitation, or else
  # http://pico-upstream:8001, the service of the chart pico in this namespace.
  url: ""
  # Secret with an invitation from `pico fleet invite`. The agent joins at its first start, and renews its own tokens.
  invitationSecret:
    name: ""
    key: invitation
  # Secret with a token, if the proxy in front of the nodes requires one.
  tokenSecret:
    name: ""
    key: token

# The volume for the identity of an agent with an invitation. It needs `replicas: 1`. Without it, each pod joins as a new
# agent, so use an invitation made with --ephemeral and --uses.
persistence:
  enabled: true
  size: 1Gi
  # Defaults to the cluster's default storage class.
  storageClassName: ""

# Tunnels per agent and endpoint, to different nodes if possible.
connections: 2

# Endpoints and their services, as in etc/agent.yaml. Replace this example.
listeners:
  - endpoint_id: my-endpoint
    addr: my-service:80

# Other settings of `pico agent`, as in etc/agent.yaml. The chart sets `server` and `grace_period`.
config:
  log:
    format: json

# A job that checks the configuration with the new image before an installation or upgrade changes anything.
configCheck:
  enabled: true
  # Seconds until the check fails if its pod cannot start, for example because the image or a secret is missing.
  timeout: 240
  # Added to podAnnotations. A sidecar would keep the job from finishing: {sidecar.istio.io/inject: "false"}.
  podAnnotations: {}

# Seconds to wait for requests in flight on shutdown. Kubernetes kills the pod 10 seconds later.
gracePeriod: 60

# Secrets to mount at /etc/pico/secrets/<name>, such as {name: ca, secretName: my-ca}.
secretFiles: []

# Additional environment variables, as in a container's `env`.
extraEnv: []

resources:
  requests:
    cpu: 100m
    memory: 96Mi
  limits:
    memory: 512Mi

# Agents that may be down during voluntary disruptions, such as draining a machine. Not created for a single replica.
podDisruptionBudget:
  enabled: true
  maxUnavailable: 1

# Prefer to run agents on different machines.
topologySpreadConstraints:
  - maxSkew: 1
    topologyKey: kubernetes.io/hostname
    whenUnsatisfiable: ScheduleAnyway
affinity: {}
nodeSelector: {}
tolerations: []
priorityClassName: ""

podAnnotations: {}
podLabels: {}

serviceAccount:
  # Agents do not use the Kubernetes API, so no token is mounted.
  create: true
  name: ""
  annotations: {}

# PodMonitor for the Prometheus operator, with the job name pico-agent that dashboards and alerts expect.
podMonitor:
  enabled: false
  interval: 15s
  labels: {}
