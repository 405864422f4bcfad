---
# Source: pico-agent/templates/poddisruptionbudget.yaml
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: pico-agent
  namespace: tunnels
  labels:
    app.kubernetes.io/name: pico-agent
    app.kubernetes.io/instance: pico-agent
    app.kubernetes.io/version: "0.5.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: pico-agent-0.5.0
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      app.kubernetes.io/name: pico-agent
      app.kubernetes.io/instance: pico-agent
---
# Source: pico-agent/templates/serviceaccount.yaml
apiVersion: v1
kind: ServiceAccount
metadata:
  name: pico-agent
  namespace: tunnels
  labels:
    app.kubernetes.io/name: pico-agent
    app.kubernetes.io/instance: pico-agent
    app.kubernetes.io/version: "0.5.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: pico-agent-0.5.0
automountServiceAccountToken: false
---
# Source: pico-agent/templates/configmap.yaml
apiVersion: v1
kind: ConfigMap
metadata:
  name: pico-agent-4b1a5df827
  namespace: tunnels
  labels:
    app.kubernetes.io/name: pico-agent
    app.kubernetes.io/instance: pico-agent
    app.kubernetes.io/version: "0.5.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: pico-agent-0.5.0
data:
  agent.yaml: |
    connect:
      url: http://pico-upstream:8001
    connections: 2
    grace_period: 60s
    listeners:
    - addr: my-service:80
      endpoint_id: my-endpoint
    log:
      format: json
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
    app.kubernetes.io/name: pico-agent
    app.kubernetes.io/instance: pico-agent
    app.kubernetes.io/version: "0.5.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: pico-agent-0.5.0
spec:
  replicas: 2
  selector:
    matchLabels:
      app.kubernetes.io/name: pico-agent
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
        app.kubernetes.io/name: pico-agent
        app.kubernetes.io/instance: pico-agent
        app.kubernetes.io/version: "0.5.0"
        app.kubernetes.io/managed-by: Helm
        helm.sh/chart: pico-agent-0.5.0
    spec:
      serviceAccountName: pico-agent
      automountServiceAccountToken: false
      # A service named pico would set PICO_PORT and similar variables, which look like settings.
      enableServiceLinks: false
      terminationGracePeriodSeconds: 70
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        # Lets the process read secrets, whose mode is 0440.
        fsGroup: 10001
        seccompProfile:
          type: RuntimeDefault
      containers:
        - name: agent
          image: "pico:0.5.0"
          imagePullPolicy: IfNotPresent
          args: [agent, start, --config.path=/etc/pico/agent.yaml]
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
      volumes:
        - name: config
          configMap:
            name: pico-agent-4b1a5df827
      topologySpreadConstraints:
        -
          maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels:
              app.kubernetes.io/name: pico-agent
              app.kubernetes.io/instance: pico-agent
---
# Source: pico-agent/templates/check.yaml
apiVersion: v1
kind: Secret
metadata:
  name: pico-agent-check
  namespace: tunnels
  labels:
    app.kubernetes.io/name: pico-agent
    app.kubernetes.io/instance: pico-agent
    app.kubernetes.io/version: "0.5.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: pico-agent-0.5.0
  annotations:
    helm.sh/hook: pre-install,pre-upgrade
    helm.sh/hook-weight: "-1"
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
type: Opaque
data:
  agent.yaml: Y29ubmVjdDoKICB1cmw6IGh0dHA6Ly9waWNvLXVwc3RyZWFtOjgwMDEKY29ubmVjdGlvbnM6IDIKZ3JhY2VfcGVyaW9kOiA2MHMKbGlzdGVuZXJzOgotIGFkZHI6IG15LXNlcnZpY2U6ODAKICBlbmRwb2ludF9pZDogbXktZW5kcG9pbnQKbG9nOgogIGZvcm1hdDoganNvbgpzZXJ2ZXI6CiAgYmluZF9hZGRyOiA6NTAwMAogIGVuYWJsZWQ6IHRydWU=
---
# Source: pico-agent/templates/check.yaml
apiVersion: batch/v1
kind: Job
metadata:
  name: pico-agent-check
  namespace: tunnels
  labels:
    app.kubernetes.io/name: pico-agent
    app.kubernetes.io/instance: pico-agent
    app.kubernetes.io/version: "0.5.0"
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
  activeDeadlineSeconds: 240
  ttlSecondsAfterFinished: 86400
  template:
    metadata:
      labels:
        # The name differs, so that the release's selectors do not match this pod.
        app.kubernetes.io/name: pico-agent-check
        app.kubernetes.io/instance: pico-agent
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
      containers:
        - name: check
          image: "pico:0.5.0"
          imagePullPolicy: IfNotPresent
          args: [config, check, agent, --config.path=/etc/pico/agent.yaml]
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
      volumes:
        - name: config
          secret:
            secretName: pico-agent-check
            defaultMode: 0440
