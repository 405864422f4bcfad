# Values of the chart pico. See docs/howto/kubernetes.md.

# Number of nodes. With three, one can fail while another is upgraded. Node IDs start with the name of the pod.
replicas: 3

# A persistent volume for each node's state, such as revoked tokens. Without it, a new pod learns revocations from the
# other nodes, and they are lost if all pods are deleted at once. Kubernetes cannot add volumes to an existing
# StatefulSet; see "Keep state" in the manual.
persistence:
  enabled: false
  size: 1Gi
  # Defaults to the cluster's default storage class.
  storageClassName: ""

# The database for agents that join with an invitation. Without one, invitations work only with `replicas: 1` and
# `persistence`, in an SQLite file on that volume.
database:
  # Secret with the address of a PostgreSQL database: postgresql://USER:PASSWORD@HOST/DATABASE.
  urlSecret:
    name: ""
    key: url

image:
  repository: pico
  # Defaults to the chart's appVersion.
  tag: ""
  pullPolicy: IfNotPresent
imagePullSecrets: []            # such as [{name: my-registry}]

nameOverride: ""
fullnameOverride: ""

# Settings of `pico server`, as in etc/pico.yaml. The chart sets ports, joining, the node ID prefix, the cluster secret
# and shutdown times, which override what is set here. If admin.tls has a certificate, probes use HTTPS. They have no
# client certificate, so leave admin.tls.client_cas empty.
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

# Shutdown, in seconds. Kubernetes kills the pod 10 seconds after the sum of all times.
drain:
  # How long to keep accepting clients after /ready reports not ready, so that kube-proxy and load balancers can notice.
  # Replaces the usual preStop hook that sleeps.
  delay: 10
  # How long to wait for requests in flight, WebSockets and event streams after that.
  gracePeriod: 60
  # Optional preStop hook, as in a container's `lifecycle`, and the seconds it takes.
  preStop: {}
  preStopSeconds: 0

cluster:
  # How long a node tries to join the others before it exits and is restarted.
  joinTimeout: 1m
  secret:
    # Secret with the cluster's keys, one per line; the first one encrypts. If empty, the chart generates a secret, and
    # keeps it when it is upgraded or uninstalled.
    existingSecret: ""
    key: cluster-keys
    # Keys for that secret instead of a random one (openssl rand -hex 32). They are stored in the release's values.
    keys: []

# Secrets to mount at /etc/pico/secrets/<name>, for use in `config`, such as {name: tls, secretName: pico-tls}.
secretFiles: []

# Additional environment variables, as in a container's `env`, such as
# {name: PICO_LOG__LEVEL, valueFrom: {configMapKeyRef: {name: logs, key: level}}}.
extraEnv: []

service:
  # For clients. Expose it with an HTTPRoute or an Ingress, or set the type to LoadBalancer.
  proxy:
    type: ClusterIP
    port: 8000
    annotations: {}
    # "Local" preserves the client's address behind a LoadBalancer.
    externalTrafficPolicy: ""
    # Some Gateways forward WebSockets only if this is kubernetes.io/ws.
    appProtocol: ""
  # For agents. A load balancer in front must support WebSockets, and idle timeouts of more than 30 seconds.
  upstream:
    type: ClusterIP
    port: 8001
    annotations: {}
    externalTrafficPolicy: ""
    appProtocol: ""
  # For operators. Never expose it outside the cluster.
  admin:
    port: 8002
    annotations: {}

# Routes of the Gateway API for clients and agents. The Gateway, which the chart does not create, terminates TLS.
httpRoute:
  proxy:
    enabled: false
    # Gateways to attach the route to, such as [{name: my-gateway, namespace: gateways, sectionName: https}].
    parentRefs: []
    # A wildcard selects endpoints by hostname: ["*.tunnels.example.com"].
    hostnames: []
    annotations: {}
    # "0s" turns off the Gateway's timeout, which would end downloads and event streams. Set it to "" if the Gateway does
    # not support timeouts in routes.
    requestTimeout: 0s
    # Replaces the health check of GKE's Gateway, which expects status 200 for /. "auto" does so if the cluster is GKE.
    gkeHealthCheck: auto
  upstream:
    enabled: false
    parentRefs: []
    hostnames: []
    annotations: {}
    requestTimeout: 0s
    gkeHealthCheck: auto

# Ingresses for clients and agents, as an alternative to httpRoute. They terminate TLS.
ingress:
  proxy:
    enabled: false
    className: ""
    annotations: {}
    # A wildcard selects endpoints by hostname: "*.tunnels.example.com".
    host: ""
    tlsSecret: ""
  upstream:
    enabled: false
    className: ""
    # The default of ingress-nginx, 60 seconds, is too close to the keepalive interval of tunnels.
    annotations:
      nginx.ingress.kubernetes.io/proxy-read-timeout: "3600"
      nginx.ingress.kubernetes.io/proxy-send-timeout: "3600"
    host: ""
    tlsSecret: ""

# A node uses at most one CPU. Memory grows with tunnels and slow clients.
resources:
  requests:
    cpu: 250m
    memory: 128Mi
  limits:
    memory: 1Gi

# Nodes that may be down during voluntary disruptions, such as draining a machine. Not created for a single replica.
podDisruptionBudget:
  enabled: true
  maxUnavailable: 1

probes:
  # Fails if the process hangs. Draining nodes and those that cannot join the cluster still pass.
  liveness:
    periodSeconds: 5
    timeoutSeconds: 5
    failureThreshold: 4
    # A node that hangs cannot drain, so it is killed after this time instead of the pod's whole grace period.
    terminationGracePeriodSeconds: 5
  # Passes while the node accepts traffic.
  readiness:
    periodSeconds: 2
    timeoutSeconds: 2
    failureThreshold: 1
  # Replaces the liveness probe until the node has started.
  startup:
    periodSeconds: 1
    timeoutSeconds: 2
    failureThreshold: 60

# Prefer to run nodes on different machines and in different zones.
topologySpreadConstraints:
  - maxSkew: 1
    topologyKey: kubernetes.io/hostname
    whenUnsatisfiable: ScheduleAnyway
  - maxSkew: 1
    topologyKey: topology.kubernetes.io/zone
    whenUnsatisfiable: ScheduleAnyway
affinity: {}
nodeSelector: {}
tolerations: []
priorityClassName: ""

podAnnotations: {}
podLabels: {}

serviceAccount:
  # Nodes do not use the Kubernetes API, so no token is mounted.
  create: true
  name: ""
  annotations: {}

# Sources that may connect to each port, as in `from` of a NetworkPolicy: null allows all, an empty list none. Nodes can
# always connect to each other.
networkPolicy:
  enabled: true
  proxy: null
  upstream: null
  # Pods in this namespace. If Prometheus runs in another one, add
  # {namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: monitoring}}}.
  admin:
    - podSelector: {}

# ServiceMonitor for the Prometheus operator, with the job name pico that dashboards and alerts expect.
serviceMonitor:
  enabled: false
  interval: 15s
  labels: {}

# PrometheusRule for the Prometheus operator, with the alerts in etc/prometheus.
alerts:
  enabled: false
  labels: {}
  # URL of the manual. Alerts link to it.
  manual: https://pico.example

# ConfigMap for Grafana's dashboard sidecar, with the dashboards in etc/grafana.
dashboards:
  enabled: false
  labels:
    grafana_dashboard: "1"
