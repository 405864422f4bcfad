---
# Source: pico-agent/templates/configmap.yaml
apiVersion: v1
kind: ConfigMap
metadata:
  name: pico-agent-9cb79dc624
  namespace: tunnels
  labels:
    app.kubernetes.io/name: agent
    app.kubernetes.io/instance: pico-agent
    app.kubernetes.io/version: "1.2.3"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: pico-agent-0.5.0
data:
  agent.yaml: |
    connect:
      timeout: 10s
      url:
      - https://one.example.com
      - https://two.example.com
    connections: 3
    grace_period: 30s
    listeners:
    - addr: http://shop.default.svc:8080/app
      endpoint_id: shop
      rewrite_host: true
      timeout: 5s
    - access_log:
        disable: true
      addr: 4000
      endpoint_id: api
    log:
      format: json
      level: debug
    server:
      bind_addr: :5000
      enabled: true
---
# Source: pico-agent/templates/deployment.yaml
apiVersion: apps/v1
kind: Deployment
metadata:
  name: pico-agent
  namespace: tunnels
  labels:
    app.kubernetes.io/name: agent
    app.kubernetes.io/instance: pico-agent
    app.kubernetes.io/version: "1.2.3"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: pico-agent-0.5.0
spec:
  replicas: 1
  selector:
    matchLabels:
      app.kubernetes.io/name: agent
      app.kubernetes.io/instance: pico-agent
  # Start a new agent, and wait until its tunnels are connected, before stopping an old one.
  strategy:
    type: RollingUpdate
    rollingUpdate:
      maxSurge: 1
      maxUnavailable: 0
  template:
    metadata:
      labels:
        app.kubernetes.io/name: agent
        app.kubernetes.io/instance: pico-agent
        app.kubernetes.io/version: "1.2.3"
        app.kubernetes.io/managed-by: Helm
        helm.sh/chart: pico-agent-0.5.0
        team: shop
      annotations:
        example.com/a: b
    spec:
      serviceAccountName: shop
      automountServiceAccountToken: false
      # A service named pico would set PICO_PORT and similar variables, which look like settings.
      enableServiceLinks: false
      terminationGracePeriodSeconds: 40
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        # Lets the process read secrets, whose mode is 0440.
        fsGroup: 10001
        seccompProfile:
          type: RuntimeDefault
      imagePullSecrets:
        - name: my-registry
      priorityClassName: edge
      containers:
        - name: agent
          image: "registry.example.com/pico:1.2.3"
          imagePullPolicy: Always
          args: [agent, start, --config.path=/etc/pico/agent.yaml]
          env:
            - name: PICO_CONNECT__TOKEN_FILE
              value: /etc/pico/token/token
            - name: PICO_LOG__REPEAT_LIMIT
              value: "20"
          ports:
            - {name: agent, containerPort: 5000}
          startupProbe:
            httpGet: {path: /health, port: agent}
            periodSeconds: 1
            timeoutSeconds: 2
            failureThreshold: 60
          # An agent that hangs cannot finish its requests, so it does not get the pod's grace period.
          livenessProbe:
            httpGet: {path: /health, port: agent}
            periodSeconds: 5
            timeoutSeconds: 5
            failureThreshold: 4
            terminationGracePeriodSeconds: 5
          # Rollouts wait until the tunnels are connected.
          readinessProbe:
            httpGet: {path: /ready, port: agent}
            periodSeconds: 2
          resources:
            limits:
              memory: 512Mi
            requests:
              cpu: 100m
              memory: 96Mi
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
          volumeMounts:
            - {name: config, mountPath: /etc/pico/agent.yaml, subPath: agent.yaml, readOnly: true}
            - {name: token, mountPath: /etc/pico/token, readOnly: true}
            - {name: secret-ca, mountPath: /etc/pico/secrets/ca, readOnly: true}
      volumes:
        - name: config
          configMap:
            name: pico-agent-9cb79dc624
        - name: token
          secret:
            secretName: my-token
            defaultMode: 0440
            items:
              - {key: jwt, path: token}
        - name: secret-ca
          secret:
            secretName: my-ca
            defaultMode: 0440
      topologySpreadConstraints:
        -
          maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels:
              app.kubernetes.io/name: agent
              app.kubernetes.io/instance: pico-agent
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
          - podAffinityTerm:
              labelSelector:
                matchLabels:
                  app: shop
              topologyKey: kubernetes.io/hostname
            weight: 1
      nodeSelector:
        role: inside
      tolerations:
        - operator: Exists
---
# Source: pico-agent/templates/podmonitor.yaml
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: pico-agent
  namespace: tunnels
  labels:
    app.kubernetes.io/name: agent
    app.kubernetes.io/instance: pico-agent
    app.kubernetes.io/version: "1.2.3"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: pico-agent-0.5.0
    release: prometheus
spec:
  selector:
    matchLabels:
      app.kubernetes.io/name: agent
      app.kubernetes.io/instance: pico-agent
  namespaceSelector:
    matchNames: [tunnels]
  podMetricsEndpoints:
    - port: agent
      path: /metrics
      interval: 15s
      # Dashboards and alerts expect these labels.
      relabelings:
        - {targetLabel: job, replacement: pico-agent}
        - {sourceLabels: [__meta_kubernetes_pod_name], targetLabel: instance}
---
# Source: pico-agent/templates/check.yaml
apiVersion: v1
kind: Secret
metadata:
  name: pico-agent-check
  namespace: tunnels
  labels:
    app.kubernetes.io/name: agent
    app.kubernetes.io/instance: pico-agent
    app.kubernetes.io/version: "1.2.3"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: pico-agent-0.5.0
  annotations:
    helm.sh/hook: pre-install,pre-upgrade
    helm.sh/hook-weight: "-1"
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
type: Opaque
data:
  agent.yaml: Y29ubmVjdDoKICB0aW1lb3V0OiAxMHMKICB1cmw6CiAgLSBodHRwczovL29uZS5leGFtcGxlLmNvbQogIC0gaHR0cHM6Ly90d28uZXhhbXBsZS5jb20KY29ubmVjdGlvbnM6IDMKZ3JhY2VfcGVyaW9kOiAzMHMKbGlzdGVuZXJzOgotIGFkZHI6IGh0dHA6Ly9zaG9wLmRlZmF1bHQuc3ZjOjgwODAvYXBwCiAgZW5kcG9pbnRfaWQ6IHNob3AKICByZXdyaXRlX2hvc3Q6IHRydWUKICB0aW1lb3V0OiA1cwotIGFjY2Vzc19sb2c6CiAgICBkaXNhYmxlOiB0cnVlCiAgYWRkcjogNDAwMAogIGVuZHBvaW50X2lkOiBhcGkKbG9nOgogIGZvcm1hdDoganNvbgogIGxldmVsOiBkZWJ1ZwpzZXJ2ZXI6CiAgYmluZF9hZGRyOiA6NTAwMAogIGVuYWJsZWQ6IHRydWU=
---
# Source: pico-agent/templates/check.yaml
apiVersion: batch/v1
kind: Job
metadata:
  name: pico-agent-check
  namespace: tunnels
  labels:
    app.kubernetes.io/name: agent
    app.kubernetes.io/instance: pico-agent
    app.kubernetes.io/version: "1.2.3"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: pico-agent-0.5.0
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
        app.kubernetes.io/name: agent-check
        app.kubernetes.io/instance: pico-agent
        team: shop
      annotations:
        example.com/a: b
        sidecar.istio.io/inject: "false"
    spec:
      restartPolicy: Never
      serviceAccountName: shop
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
          args: [config, check, agent, --config.path=/etc/pico/agent.yaml]
          env:
            - name: PICO_CONNECT__TOKEN_FILE
              value: /etc/pico/token/token
            - name: PICO_LOG__REPEAT_LIMIT
              value: "20"
          terminationMessagePolicy: FallbackToLogsOnError
          resources:
            limits:
              memory: 512Mi
            requests:
              cpu: 100m
              memory: 96Mi
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
          volumeMounts:
            - {name: config, mountPath: /etc/pico/agent.yaml, subPath: agent.yaml, readOnly: true}
            - {name: token, mountPath: /etc/pico/token, readOnly: true}
            - {name: secret-ca, mountPath: /etc/pico/secrets/ca, readOnly: true}
      volumes:
        - name: config
          secret:
            secretName: pico-agent-check
            defaultMode: 0440
        - name: token
          secret:
            secretName: my-token
            defaultMode: 0440
            items:
              - {key: jwt, path: token}
        - name: secret-ca
          secret:
            secretName: my-ca
            defaultMode: 0440
      nodeSelector:
        role: inside
      tolerations:
        - operator: Exists
