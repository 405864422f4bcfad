---
# Source: pico/templates/networkpolicy.yaml
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: tunnels
  namespace: tunnels
  labels:
    app.kubernetes.io/name: pico
    app.kubernetes.io/instance: pico
    app.kubernetes.io/version: "1.2.3"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: pico-0.5.0
spec:
  podSelector:
    matchLabels:
      app.kubernetes.io/name: pico
      app.kubernetes.io/instance: pico
  policyTypes: [Ingress]
  ingress:
    # Between nodes: gossip, links, and forwarded requests to the admin port.
    - from:
        - podSelector:
            matchLabels:
              app.kubernetes.io/name: pico
              app.kubernetes.io/instance: pico
      ports:
        - {port: 8003, protocol: UDP}
        - {port: 8003, protocol: TCP}
        - {port: admin, protocol: TCP}
    - from:
        - ipBlock:
            cidr: 10.0.0.0/8
      ports:
        - {port: proxy, protocol: TCP}
    - from:
        - namespaceSelector:
            matchLabels:
              kubernetes.io/metadata.name: monitoring
      ports:
        - {port: admin, protocol: TCP}
---
# Source: pico/templates/poddisruptionbudget.yaml
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: tunnels
  namespace: tunnels
  labels:
    app.kubernetes.io/name: pico
    app.kubernetes.io/instance: pico
    app.kubernetes.io/version: "1.2.3"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: pico-0.5.0
spec:
  maxUnavailable: 40%
  selector:
    matchLabels:
      app.kubernetes.io/name: pico
      app.kubernetes.io/instance: pico
---
# Source: pico/templates/serviceaccount.yaml
apiVersion: v1
kind: ServiceAccount
metadata:
  name: tunnels
  namespace: tunnels
  labels:
    app.kubernetes.io/name: pico
    app.kubernetes.io/instance: pico
    app.kubernetes.io/version: "1.2.3"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: pico-0.5.0
  annotations:
    example.com/c: d
automountServiceAccountToken: false
---
# Source: pico/templates/configmap.yaml
apiVersion: v1
kind: ConfigMap
metadata:
  name: tunnels-75c0c7ce36
  namespace: tunnels
  labels:
    app.kubernetes.io/name: pico
    app.kubernetes.io/instance: pico
    app.kubernetes.io/version: "1.2.3"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: pico-0.5.0
data:
  pico.yaml: |
    admin:
      tls:
        cert: /etc/pico/secrets/tls/tls.crt
        key: /etc/pico/secrets/tls/tls.key
    cluster:
      abort_if_join_fails: true
      node_expiry: 2m
    log:
      format: text
      level: debug
    proxy:
      http:
        max_connections: 2000
      trusted_proxies:
      - 10.0.0.0/8
---
# Source: pico/templates/monitoring.yaml
apiVersion: v1
kind: ConfigMap
metadata:
  name: tunnels-dashboards
  namespace: tunnels
  labels:
    app.kubernetes.io/name: pico
    app.kubernetes.io/instance: pico
    app.kubernetes.io/version: "1.2.3"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: pico-0.5.0
    grafana_dashboard: "1"
data:
  pico-agents.json: '{}'
  pico-cluster.json: '{}'
  pico-gossip.json: '{}'
  pico-proxy.json: '{}'
---
# Source: pico/templates/services.yaml
# Headless service by which nodes find each other and Prometheus finds all nodes, including those that are not ready.
apiVersion: v1
kind: Service
metadata:
  name: tunnels-cluster
  namespace: tunnels
  labels:
    app.kubernetes.io/name: pico
    app.kubernetes.io/instance: pico
    app.kubernetes.io/version: "1.2.3"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: pico-0.5.0
    app.kubernetes.io/component: cluster
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    app.kubernetes.io/name: pico
    app.kubernetes.io/instance: pico
  ports:
    # By number, because the container port has two names (TCP and UDP), and an upgrade may lose one of them.
    - {name: gossip, port: 8003, targetPort: 8003, protocol: UDP}
    - {name: link, port: 8003, targetPort: 8003, protocol: TCP}
    - {name: admin, port: 8002, targetPort: admin, protocol: TCP}
---
# Source: pico/templates/services.yaml
apiVersion: v1
kind: Service
metadata:
  name: tunnels-proxy
  namespace: tunnels
  labels:
    app.kubernetes.io/name: pico
    app.kubernetes.io/instance: pico
    app.kubernetes.io/version: "1.2.3"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: pico-0.5.0
    app.kubernetes.io/component: proxy
  annotations:
    example.com/lb: "yes"
spec:
  type: LoadBalancer
  externalTrafficPolicy: Local
  selector:
    app.kubernetes.io/name: pico
    app.kubernetes.io/instance: pico
  ports:
    - name: http
      port: 80
      targetPort: proxy
      protocol: TCP
---
# Source: pico/templates/services.yaml
apiVersion: v1
kind: Service
metadata:
  name: tunnels-upstream
  namespace: tunnels
  labels:
    app.kubernetes.io/name: pico
    app.kubernetes.io/instance: pico
    app.kubernetes.io/version: "1.2.3"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: pico-0.5.0
    app.kubernetes.io/component: upstream
  annotations:
    example.com/lb: "no"
spec:
  type: NodePort
  externalTrafficPolicy: Local
  selector:
    app.kubernetes.io/name: pico
    app.kubernetes.io/instance: pico
  ports:
    - name: http
      port: 8001
      targetPort: upstream
      protocol: TCP
      appProtocol: kubernetes.io/ws
---
# Source: pico/templates/services.yaml
apiVersion: v1
kind: Service
metadata:
  name: tunnels-admin
  namespace: tunnels
  labels:
    app.kubernetes.io/name: pico
    app.kubernetes.io/instance: pico
    app.kubernetes.io/version: "1.2.3"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: pico-0.5.0
    app.kubernetes.io/component: admin
  annotations:
    example.com/internal: "yes"
spec:
  type: ClusterIP
  selector:
    app.kubernetes.io/name: pico
    app.kubernetes.io/instance: pico
  ports:
    - {name: http, port: 8002, targetPort: admin, protocol: TCP}
---
# Source: pico/templates/statefulset.yaml
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: tunnels
  namespace: tunnels
  labels:
    app.kubernetes.io/name: pico
    app.kubernetes.io/instance: pico
    app.kubernetes.io/version: "1.2.3"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: pico-0.5.0
spec:
  replicas: 5
  serviceName: tunnels-cluster
  # Nodes can start in any order, and a node that cannot start does not block the others.
  podManagementPolicy: Parallel
  updateStrategy:
    type: RollingUpdate
  # Gives a new node time to join and to receive tunnels before the next one stops.
  minReadySeconds: 10
  selector:
    matchLabels:
      app.kubernetes.io/name: pico
      app.kubernetes.io/instance: pico
  template:
    metadata:
      labels:
        app.kubernetes.io/name: pico
        app.kubernetes.io/instance: pico
        app.kubernetes.io/version: "1.2.3"
        app.kubernetes.io/managed-by: Helm
        helm.sh/chart: pico-0.5.0
        team: edge
      annotations:
        example.com/a: b
    spec:
      serviceAccountName: tunnels
      automountServiceAccountToken: false
      # A service named pico would set PICO_PORT and similar variables, which look like settings.
      enableServiceLinks: false
      terminationGracePeriodSeconds: 330
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        # Lets the process read secrets, whose mode is 0440.
        fsGroup: 10001
        # Keeps the files in a persistent state directory private when the volume is mounted again.
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile:
          type: RuntimeDefault
      imagePullSecrets:
        - name: my-registry
      priorityClassName: edge
      containers:
        - name: pico
          image: "registry.example.com/pico:1.2.3"
          imagePullPolicy: Always
          args: [server, --config.path=/etc/pico/pico.yaml]
          env:
            - name: POD_NAME
              valueFrom:
                fieldRef:
                  fieldPath: metadata.name
            - name: PICO_CLUSTER__NODE_ID_PREFIX
              value: $(POD_NAME)-
            - name: PICO_CLUSTER__JOIN
              value: tunnels-cluster.tunnels.svc:8003
            - name: PICO_CLUSTER__JOIN_TIMEOUT
              value: "30s"
            - name: PICO_CLUSTER__SECRET_KEYS_FILE
              value: /etc/pico/cluster/keys
            - name: PICO_CLUSTER__GOSSIP__BIND_ADDR
              value: ":8003"
            - name: PICO_PROXY__BIND_ADDR
              value: ":8000"
            - name: PICO_UPSTREAM__BIND_ADDR
              value: ":8001"
            - name: PICO_ADMIN__BIND_ADDR
              value: ":8002"
            # Unlike PICO_STATE_DIR, this does not override state_dir in the configuration.
            - name: STATE_DIRECTORY
              value: /var/lib/pico
            - name: PICO_DATABASE__URL
              value: none
            - name: PICO_DRAIN_DELAY
              value: 15s
            - name: PICO_GRACE_PERIOD
              value: 300s
            - name: PICO_LOG__REPEAT_LIMIT
              value: "20"
          ports:
            - {name: proxy, containerPort: 8000}
            - {name: upstream, containerPort: 8001}
            - {name: admin, containerPort: 8002}
            - {name: link, containerPort: 8003}
            - {name: gossip, containerPort: 8003, protocol: UDP}
          startupProbe:
            httpGet: {path: /health, port: admin, scheme: HTTPS}
            failureThreshold: 60
            periodSeconds: 1
            timeoutSeconds: 2
          livenessProbe:
            httpGet: {path: /health, port: admin, scheme: HTTPS}
            failureThreshold: 4
            periodSeconds: 5
            terminationGracePeriodSeconds: 5
            timeoutSeconds: 5
          readinessProbe:
            httpGet: {path: /ready, port: admin, scheme: HTTPS}
            failureThreshold: 1
            periodSeconds: 2
            timeoutSeconds: 2
          lifecycle:
            preStop:
              exec:
                command:
                - pico
                - health
                - --server.url=https://localhost:8002
                - --server.tls.insecure-skip-verify
          resources:
            limits:
              cpu: "2"
              memory: 2Gi
            requests:
              cpu: "1"
              memory: 512Mi
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
          volumeMounts:
            - {name: config, mountPath: /etc/pico/pico.yaml, subPath: pico.yaml, readOnly: true}
            - {name: cluster-secret, mountPath: /etc/pico/cluster, readOnly: true}
            - {name: state, mountPath: /var/lib/pico}
            - {name: secret-tls, mountPath: /etc/pico/secrets/tls, readOnly: true}
      volumes:
        - name: config
          configMap:
            name: tunnels-75c0c7ce36
        - name: state
          emptyDir: {}
        - name: cluster-secret
          secret:
            secretName: my-keys
            defaultMode: 0440
            items:
              - {key: both, path: keys}
        - name: secret-tls
          secret:
            secretName: pico-tls
            defaultMode: 0440
      topologySpreadConstraints:
        -
          maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels:
              app.kubernetes.io/name: pico
              app.kubernetes.io/instance: pico
        -
          maxSkew: 1
          topologyKey: topology.kubernetes.io/zone
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels:
              app.kubernetes.io/name: pico
              app.kubernetes.io/instance: pico
      affinity:
        nodeAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            nodeSelectorTerms:
            - matchExpressions:
              - key: kubernetes.io/arch
                operator: In
                values:
                - amd64
      nodeSelector:
        role: edge
      tolerations:
        - effect: NoSchedule
          key: edge
          operator: Exists
---
# Source: pico/templates/ingress.yaml
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  name: tunnels-proxy
  namespace: tunnels
  labels:
    app.kubernetes.io/name: pico
    app.kubernetes.io/instance: pico
    app.kubernetes.io/version: "1.2.3"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: pico-0.5.0
spec:
  ingressClassName: nginx
  tls:
    - hosts: ["*.tunnels.example.com"]
      secretName: wildcard
  rules:
    - host: "*.tunnels.example.com"
      http:
        paths:
          - path: /
            pathType: Prefix
            backend:
              service:
                name: tunnels-proxy
                port:
                  name: http
---
# Source: pico/templates/ingress.yaml
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  name: tunnels-upstream
  namespace: tunnels
  labels:
    app.kubernetes.io/name: pico
    app.kubernetes.io/instance: pico
    app.kubernetes.io/version: "1.2.3"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: pico-0.5.0
  annotations:
    nginx.ingress.kubernetes.io/proxy-read-timeout: "3600"
    nginx.ingress.kubernetes.io/proxy-send-timeout: "3600"
spec:
  ingressClassName: nginx
  tls:
    - hosts: ["agents.example.com"]
      secretName: agents
  rules:
    - host: "agents.example.com"
      http:
        paths:
          - path: /
            pathType: Prefix
            backend:
              service:
                name: tunnels-upstream
                port:
                  name: http
---
# Source: pico/templates/httproute.yaml
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata:
  name: tunnels-proxy
  namespace: tunnels
  labels:
    app.kubernetes.io/name: pico
    app.kubernetes.io/instance: pico
    app.kubernetes.io/version: "1.2.3"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: pico-0.5.0
  annotations:
    example.com/e: f
spec:
  parentRefs:
    - name: edge
  hostnames:
    - '*.tunnels.example.com'
  rules:
    - backendRefs:
        - name: tunnels-proxy
          port: 80
      timeouts:
        request: "0s"
---
# Source: pico/templates/httproute.yaml
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata:
  name: tunnels-upstream
  namespace: tunnels
  labels:
    app.kubernetes.io/name: pico
    app.kubernetes.io/instance: pico
    app.kubernetes.io/version: "1.2.3"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: pico-0.5.0
spec:
  parentRefs:
    - name: edge
      namespace: gateways
  hostnames:
    - agents.example.com
  rules:
    - backendRefs:
        - name: tunnels-upstream
          port: 8001
---
# Source: pico/templates/httproute.yaml
# A TCP check needs no access to the admin port. The readiness probe still decides which nodes get traffic.
apiVersion: networking.gke.io/v1
kind: HealthCheckPolicy
metadata:
  name: tunnels-proxy
  namespace: tunnels
  labels:
    app.kubernetes.io/name: pico
    app.kubernetes.io/instance: pico
    app.kubernetes.io/version: "1.2.3"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: pico-0.5.0
spec:
  targetRef: {group: "", kind: Service, name: tunnels-proxy}
  default:
    config:
      type: TCP
      tcpHealthCheck: {portSpecification: USE_SERVING_PORT}
---
# Source: pico/templates/monitoring.yaml
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: tunnels
  namespace: tunnels
  labels:
    app.kubernetes.io/name: pico
    app.kubernetes.io/instance: pico
    app.kubernetes.io/version: "1.2.3"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: pico-0.5.0
    release: prometheus
spec:
  # Alert rules for Prometheus. docs/howto/alerts.md explains each alert and what to do about it.
  #
  # The rules expect the job names pico (nodes) and pico-agent (agents), as in docs/howto/alerts.md. If one Prometheus
  # monitors several clusters, give each a namespace label, or a job name of its own and adapt up{job="pico"}.
  #
  # runbook_url links to the manual. Replace https://docs.example.com/pico with the address where you publish it.
  #
  # After a change: promtool check rules alerts.yaml; promtool test rules alerts_test.yaml
  groups: []
---
# Source: pico/templates/monitoring.yaml
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: tunnels
  namespace: tunnels
  labels:
    app.kubernetes.io/name: pico
    app.kubernetes.io/instance: pico
    app.kubernetes.io/version: "1.2.3"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: pico-0.5.0
    release: prometheus
spec:
  selector:
    matchLabels:
      app.kubernetes.io/name: pico
      app.kubernetes.io/instance: pico
      app.kubernetes.io/component: cluster
  namespaceSelector:
    matchNames: [tunnels]
  endpoints:
    - port: admin
      path: /metrics
      scheme: https
      # Certificates are not for the addresses of pods.
      tlsConfig: {insecureSkipVerify: true}
      interval: 10s
      # Dashboards and alerts expect these labels.
      relabelings:
        - {targetLabel: job, replacement: pico}
        - {sourceLabels: [__meta_kubernetes_pod_name], targetLabel: instance}
---
# Source: pico/templates/check.yaml
apiVersion: v1
kind: Secret
metadata:
  name: tunnels-check
  namespace: tunnels
  labels:
    app.kubernetes.io/name: pico
    app.kubernetes.io/instance: pico
    app.kubernetes.io/version: "1.2.3"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: pico-0.5.0
  annotations:
    helm.sh/hook: pre-install,pre-upgrade
    helm.sh/hook-weight: "-1"
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
type: Opaque
data:
  pico.yaml: YWRtaW46CiAgdGxzOgogICAgY2VydDogL2V0Yy9waWNvL3NlY3JldHMvdGxzL3Rscy5jcnQKICAgIGtleTogL2V0Yy9waWNvL3NlY3JldHMvdGxzL3Rscy5rZXkKY2x1c3RlcjoKICBhYm9ydF9pZl9qb2luX2ZhaWxzOiB0cnVlCiAgbm9kZV9leHBpcnk6IDJtCmxvZzoKICBmb3JtYXQ6IHRleHQKICBsZXZlbDogZGVidWcKcHJveHk6CiAgaHR0cDoKICAgIG1heF9jb25uZWN0aW9uczogMjAwMAogIHRydXN0ZWRfcHJveGllczoKICAtIDEwLjAuMC4wLzg=
---
# Source: pico/templates/check.yaml
apiVersion: batch/v1
kind: Job
metadata:
  name: tunnels-check
  namespace: tunnels
  labels:
    app.kubernetes.io/name: pico
    app.kubernetes.io/instance: pico
    app.kubernetes.io/version: "1.2.3"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: pico-0.5.0
  annotations:
    helm.sh/hook: pre-install,pre-upgrade
    # A failed job stays until the next attempt, so that its log can be read.
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
    helm.sh/hook-output-log-policy: hook-failed
spec:
  backoffLimit: 0
  # Ends a check that cannot start, because the image or a secret is missing.
  activeDeadlineSeconds: 60
  ttlSecondsAfterFinished: 86400
  template:
    metadata:
      labels:
        # The name differs, so that the release's selectors do not match this pod.
        app.kubernetes.io/name: pico-check
        app.kubernetes.io/instance: pico
        team: edge
      annotations:
        example.com/a: b
        sidecar.istio.io/inject: "false"
    spec:
      restartPolicy: Never
      automountServiceAccountToken: false
      enableServiceLinks: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        seccompProfile:
          type: RuntimeDefault
      imagePullSecrets:
        - name: my-registry
      priorityClassName: edge
      containers:
        - name: check
          image: "registry.example.com/pico:1.2.3"
          imagePullPolicy: Always
          args: [config, check, server, --config.path=/etc/pico/pico.yaml]
          env:
            - name: POD_NAME
              valueFrom:
                fieldRef:
                  fieldPath: metadata.name
            - name: PICO_CLUSTER__NODE_ID_PREFIX
              value: $(POD_NAME)-
            - name: PICO_CLUSTER__JOIN
              value: tunnels-cluster.tunnels.svc:8003
            - name: PICO_CLUSTER__JOIN_TIMEOUT
              value: "30s"
            - name: PICO_CLUSTER__SECRET_KEYS_FILE
              value: /etc/pico/cluster/keys
            - name: PICO_CLUSTER__GOSSIP__BIND_ADDR
              value: ":8003"
            - name: PICO_PROXY__BIND_ADDR
              value: ":8000"
            - name: PICO_UPSTREAM__BIND_ADDR
              value: ":8001"
            - name: PICO_ADMIN__BIND_ADDR
              value: ":8002"
            # Unlike PICO_STATE_DIR, this does not override state_dir in the configuration.
            - name: STATE_DIRECTORY
              value: /var/lib/pico
            - name: PICO_DATABASE__URL
              value: none
            - name: PICO_DRAIN_DELAY
              value: 15s
            - name: PICO_GRACE_PERIOD
              value: 300s
            - name: PICO_LOG__REPEAT_LIMIT
              value: "20"
          terminationMessagePolicy: FallbackToLogsOnError
          resources:
            limits:
              cpu: "2"
              memory: 2Gi
            requests:
              cpu: "1"
              memory: 512Mi
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
          volumeMounts:
            - {name: config, mountPath: /etc/pico/pico.yaml, subPath: pico.yaml, readOnly: true}
            - {name: cluster-secret, mountPath: /etc/pico/cluster, readOnly: true}
            - {name: state, mountPath: /var/lib/pico}
            - {name: secret-tls, mountPath: /etc/pico/secrets/tls, readOnly: true}
      volumes:
        - name: config
          secret:
            secretName: tunnels-check
            defaultMode: 0440
        - name: state
          emptyDir: {}
        - name: cluster-secret
          secret:
            secretName: my-keys
            defaultMode: 0440
            items:
              - {key: both, path: keys}
        - name: secret-tls
          secret:
            secretName: pico-tls
            defaultMode: 0440
      affinity:
        nodeAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            nodeSelectorTerms:
            - matchExpressions:
              - key: kubernetes.io/arch
                operator: In
                values:
                - amd64
      nodeSelector:
        role: edge
      tolerations:
        - effect: NoSchedule
          key: edge
          operator: Exists
