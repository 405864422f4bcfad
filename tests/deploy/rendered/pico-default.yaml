---
# Source: pico/templates/networkpolicy.yaml
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: pico
  namespace: tunnels
  labels:
    app.kubernetes.io/name: pico
    app.kubernetes.io/instance: pico
    app.kubernetes.io/version: "0.5.0"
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
    - ports:
        - {port: proxy, protocol: TCP}
    - ports:
        - {port: upstream, protocol: TCP}
    - from:
        - podSelector: {}
      ports:
        - {port: admin, protocol: TCP}
---
# Source: pico/templates/poddisruptionbudget.yaml
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: pico
  namespace: tunnels
  labels:
    app.kubernetes.io/name: pico
    app.kubernetes.io/instance: pico
    app.kubernetes.io/version: "0.5.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: pico-0.5.0
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      app.kubernetes.io/name: pico
      app.kubernetes.io/instance: pico
---
# Source: pico/templates/serviceaccount.yaml
apiVersion: v1
kind: ServiceAccount
metadata:
  name: pico
  namespace: tunnels
  labels:
    app.kubernetes.io/name: pico
    app.kubernetes.io/instance: pico
    app.kubernetes.io/version: "0.5.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: pico-0.5.0
automountServiceAccountToken: false
---
# Source: pico/templates/secret.yaml
apiVersion: v1
kind: Secret
metadata:
  name: pico-cluster
  namespace: tunnels
  labels:
    app.kubernetes.io/name: pico
    app.kubernetes.io/instance: pico
    app.kubernetes.io/version: "0.5.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: pico-0.5.0
  annotations:
    # After a reinstallation, nodes that are still running need the same key.
    helm.sh/resource-policy: keep
type: Opaque
data:
  cluster-keys: MDEyMzQ1Njc4OWFiY2RlZjAxMjM0NTY3ODlhYmNkZWYwMTIzNDU2Nzg5YWJjZGVmMDEyMzQ1Njc4OWFiY2RlZg==
---
# Source: pico/templates/configmap.yaml
apiVersion: v1
kind: ConfigMap
metadata:
  name: pico-c4baaa7cda
  namespace: tunnels
  labels:
    app.kubernetes.io/name: pico
    app.kubernetes.io/instance: pico
    app.kubernetes.io/version: "0.5.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: pico-0.5.0
data:
  pico.yaml: |
    log:
      format: json
---
# Source: pico/templates/services.yaml
# Headless service by which nodes find each other and Prometheus finds all nodes, including those that are not ready.
apiVersion: v1
kind: Service
metadata:
  name: pico-cluster
  namespace: tunnels
  labels:
    app.kubernetes.io/name: pico
    app.kubernetes.io/instance: pico
    app.kubernetes.io/version: "0.5.0"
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
  name: pico-proxy
  namespace: tunnels
  labels:
    app.kubernetes.io/name: pico
    app.kubernetes.io/instance: pico
    app.kubernetes.io/version: "0.5.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: pico-0.5.0
    app.kubernetes.io/component: proxy
spec:
  type: ClusterIP
  selector:
    app.kubernetes.io/name: pico
    app.kubernetes.io/instance: pico
  ports:
    - name: http
      port: 8000
      targetPort: proxy
      protocol: TCP
---
# Source: pico/templates/services.yaml
apiVersion: v1
kind: Service
metadata:
  name: pico-upstream
  namespace: tunnels
  labels:
    app.kubernetes.io/name: pico
    app.kubernetes.io/instance: pico
    app.kubernetes.io/version: "0.5.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: pico-0.5.0
    app.kubernetes.io/component: upstream
spec:
  type: ClusterIP
  selector:
    app.kubernetes.io/name: pico
    app.kubernetes.io/instance: pico
  ports:
    - name: http
      port: 8001
      targetPort: upstream
      protocol: TCP
---
# Source: pico/templates/services.yaml
apiVersion: v1
kind: Service
metadata:
  name: pico-admin
  namespace: tunnels
  labels:
    app.kubernetes.io/name: pico
    app.kubernetes.io/instance: pico
    app.kubernetes.io/version: "0.5.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: pico-0.5.0
    app.kubernetes.io/component: admin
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
  name: pico
  namespace: tunnels
  labels:
    app.kubernetes.io/name: pico
    app.kubernetes.io/instance: pico
    app.kubernetes.io/version: "0.5.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: pico-0.5.0
spec:
  replicas: 3
  serviceName: pico-cluster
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
        app.kubernetes.io/version: "0.5.0"
        app.kubernetes.io/managed-by: Helm
        helm.sh/chart: pico-0.5.0
    spec:
      serviceAccountName: pico
      automountServiceAccountToken: false
      # A service named pico would set PICO_PORT and similar variables, which look like settings.
      enableServiceLinks: false
      terminationGracePeriodSeconds: 80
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
      containers:
        - name: pico
          image: "pico:0.5.0"
          imagePullPolicy: IfNotPresent
          args: [server, --config.path=/etc/pico/pico.yaml]
          env:
            - name: POD_NAME
              valueFrom:
                fieldRef:
                  fieldPath: metadata.name
            - name: PICO_CLUSTER__NODE_ID_PREFIX
              value: $(POD_NAME)-
            - name: PICO_CLUSTER__JOIN
              value: pico-cluster.tunnels.svc:8003
            - name: PICO_CLUSTER__JOIN_TIMEOUT
              value: "1m"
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
              value: 10s
            - name: PICO_GRACE_PERIOD
              value: 60s
          ports:
            - {name: proxy, containerPort: 8000}
            - {name: upstream, containerPort: 8001}
            - {name: admin, containerPort: 8002}
            - {name: link, containerPort: 8003}
            - {name: gossip, containerPort: 8003, protocol: UDP}
          startupProbe:
            httpGet: {path: /health, port: admin, scheme: HTTP}
            failureThreshold: 60
            periodSeconds: 1
            timeoutSeconds: 2
          livenessProbe:
            httpGet: {path: /health, port: admin, scheme: HTTP}
            failureThreshold: 4
            periodSeconds: 5
            terminationGracePeriodSeconds: 5
            timeoutSeconds: 5
          readinessProbe:
            httpGet: {path: /ready, port: admin, scheme: HTTP}
            failureThreshold: 1
            periodSeconds: 2
            timeoutSeconds: 2
          resources:
            limits:
              memory: 1Gi
            requests:
              cpu: 250m
              memory: 128Mi
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
          volumeMounts:
            - {name: config, mountPath: /etc/pico/pico.yaml, subPath: pico.yaml, readOnly: true}
            - {name: cluster-secret, mountPath: /etc/pico/cluster, readOnly: true}
            - {name: state, mountPath: /var/lib/pico}
      volumes:
        - name: config
          configMap:
            name: pico-c4baaa7cda
        - name: state
          emptyDir: {}
        - name: cluster-secret
          secret:
            secretName: pico-cluster
            defaultMode: 0440
            items:
              - {key: cluster-keys, path: keys}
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
---
# Source: pico/templates/check.yaml
apiVersion: v1
kind: Secret
metadata:
  name: pico-check
  namespace: tunnels
  labels:
    app.kubernetes.io/name: pico
    app.kubernetes.io/instance: pico
    app.kubernetes.io/version: "0.5.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: pico-0.5.0
  annotations:
    helm.sh/hook: pre-install,pre-upgrade
    helm.sh/hook-weight: "-1"
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
type: Opaque
data:
  pico.yaml: bG9nOgogIGZvcm1hdDoganNvbg==
  cluster-keys: MDEyMzQ1Njc4OWFiY2RlZjAxMjM0NTY3ODlhYmNkZWYwMTIzNDU2Nzg5YWJjZGVmMDEyMzQ1Njc4OWFiY2RlZg==
---
# Source: pico/templates/check.yaml
apiVersion: batch/v1
kind: Job
metadata:
  name: pico-check
  namespace: tunnels
  labels:
    app.kubernetes.io/name: pico
    app.kubernetes.io/instance: pico
    app.kubernetes.io/version: "0.5.0"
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
  activeDeadlineSeconds: 240
  ttlSecondsAfterFinished: 86400
  template:
    metadata:
      labels:
        # The name differs, so that the release's selectors do not match this pod.
        app.kubernetes.io/name: pico-check
        app.kubernetes.io/instance: pico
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
          args: [config, check, server, --config.path=/etc/pico/pico.yaml]
          env:
            - name: POD_NAME
              valueFrom:
                fieldRef:
                  fieldPath: metadata.name
            - name: PICO_CLUSTER__NODE_ID_PREFIX
              value: $(POD_NAME)-
            - name: PICO_CLUSTER__JOIN
              value: pico-cluster.tunnels.svc:8003
            - name: PICO_CLUSTER__JOIN_TIMEOUT
              value: "1m"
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
              value: 10s
            - name: PICO_GRACE_PERIOD
              value: 60s
          terminationMessagePolicy: FallbackToLogsOnError
          resources:
            limits:
              memory: 1Gi
            requests:
              cpu: 250m
              memory: 128Mi
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
          volumeMounts:
            - {name: config, mountPath: /etc/pico/pico.yaml, subPath: pico.yaml, readOnly: true}
            - {name: cluster-secret, mountPath: /etc/pico/cluster, readOnly: true}
            - {name: state, mountPath: /var/lib/pico}
      volumes:
        - name: config
          secret:
            secretName: pico-check
            defaultMode: 0440
        - name: state
          emptyDir: {}
        - name: cluster-secret
          secret:
            secretName: pico-check
            defaultMode: 0440
            items:
              - {key: cluster-keys, path: keys}
