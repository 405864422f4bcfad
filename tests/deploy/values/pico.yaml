# Enables every optional feature, and sets every value that is empty by default.
replicas: 5
image: {repository: registry.example.com/pico, tag: 1.2.3, pullPolicy: Always}
imagePullSecrets: [{name: my-registry}]
fullnameOverride: tunnels
config:
  log: {format: text, level: debug}
  proxy:
    trusted_proxies: [10.0.0.0/8]
    http: {max_connections: 2000}
  admin:
    tls: {cert: /etc/pico/secrets/tls/tls.crt, key: /etc/pico/secrets/tls/tls.key}
  cluster: {node_expiry: 2m, abort_if_join_fails: true}
drain:
  delay: 15
  gracePeriod: 300
  preStop: {exec: {command: [pico, health, "--server.url=https://localhost:8002", --server.tls.insecure-skip-verify]}}
  preStopSeconds: 5
cluster:
  joinTimeout: 30s
  secret: {existingSecret: my-keys, key: both}
secretFiles:
  - {name: tls, secretName: pico-tls}
extraEnv:
  - {name: PICO_LOG__REPEAT_LIMIT, value: "20"}
service:
  proxy: {type: LoadBalancer, port: 80, annotations: {example.com/lb: "yes"}, externalTrafficPolicy: Local}
  upstream: {type: NodePort, port: 8001, annotations: {example.com/lb: "no"}, externalTrafficPolicy: Local, appProtocol: kubernetes.io/ws}
  admin: {port: 8002, annotations: {example.com/internal: "yes"}}
httpRoute:
  proxy: {enabled: true, parentRefs: [{name: edge}], hostnames: ["*.tunnels.example.com"], annotations: {example.com/e: f}, gkeHealthCheck: true}
  upstream: {enabled: true, parentRefs: [{name: edge, namespace: gateways}], hostnames: [agents.example.com], requestTimeout: ""}
configCheck: {timeout: 60, podAnnotations: {sidecar.istio.io/inject: "false"}}
ingress:
  proxy: {enabled: true, className: nginx, host: "*.tunnels.example.com", tlsSecret: wildcard}
  upstream: {enabled: true, className: nginx, host: agents.example.com, tlsSecret: agents}
resources:
  requests: {cpu: "1", memory: 512Mi}
  limits: {cpu: "2", memory: 2Gi}
podDisruptionBudget: {maxUnavailable: 40%}
affinity:
  nodeAffinity:
    requiredDuringSchedulingIgnoredDuringExecution:
      nodeSelectorTerms:
        - matchExpressions: [{key: kubernetes.io/arch, operator: In, values: [amd64]}]
nodeSelector: {role: edge}
tolerations: [{key: edge, operator: Exists, effect: NoSchedule}]
priorityClassName: edge
podAnnotations: {example.com/a: b}
podLabels: {team: edge}
serviceAccount: {create: true, name: tunnels, annotations: {example.com/c: d}}
networkPolicy:
  proxy: [{ipBlock: {cidr: 10.0.0.0/8}}]
  upstream: []
  admin: [{namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: monitoring}}}]
serviceMonitor: {enabled: true, interval: 10s, labels: {release: prometheus}}
alerts: {enabled: true, labels: {release: prometheus}, manual: "https://docs.example.com/pico/"}
dashboards: {enabled: true}
