{{- $fullname := include "pico.fullname" . -}}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $fullname }}
  namespace: {{ .Release.Namespace }}
  labels: {{- include "pico.labels" . | nindent 4 }}
spec:
  replicas: {{ .Values.replicas }}
  serviceName: {{ $fullname }}-cluster
  # Nodes can start in any order, and a node that cannot start does not block the others.
  podManagementPolicy: Parallel
  updateStrategy:
    type: RollingUpdate
  # Gives a new node time to join and to receive tunnels before the next one stops.
  minReadySeconds: 10
  selector:
    matchLabels: {{- include "pico.selector" . | nindent 6 }}
  {{- if .Values.persistence.enabled }}
  volumeClaimTemplates:
    - metadata:
        name: state
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.persistence.storageClassName }}
        storageClassName: {{ . | quote }}
        {{- end }}
        resources:
          requests:
            storage: {{ .Values.persistence.size | quote }}
  {{- end }}
  template:
    metadata:
      labels:
        {{- include "pico.labels" . | nindent 8 }}
        {{- with .Values.podLabels }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
      {{- with .Values.podAnnotations }}
      annotations: {{- toYaml . | nindent 8 }}
      {{- end }}
    spec:
      serviceAccountName: {{ include "pico.serviceAccount" . }}
      automountServiceAccountToken: false
      # A service named pico would set PICO_PORT and similar variables, which look like settings.
      enableServiceLinks: false
      terminationGracePeriodSeconds: {{ add .Values.drain.preStopSeconds .Values.drain.delay .Values.drain.gracePeriod 10 }}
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
      {{- with .Values.imagePullSecrets }}
      imagePullSecrets: {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- with .Values.priorityClassName }}
      priorityClassName: {{ . }}
      {{- end }}
      containers:
        - name: pico
          image: "{{ .Values.image.repository }}:{{ .Values.image.tag | default .Chart.AppVersion }}"
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          args: [server, --config.path=/etc/pico/pico.yaml]
          env: {{- include "pico.environment" . | nindent 12 }}
          ports:
            - {name: proxy, containerPort: 8000}
            - {name: upstream, containerPort: 8001}
            - {name: admin, containerPort: 8002}
            - {name: link, containerPort: 8003}
            - {name: gossip, containerPort: 8003, protocol: UDP}
          startupProbe:
            httpGet: {path: /health, port: admin, scheme: {{ include "pico.adminScheme" . }}}
            {{- toYaml .Values.probes.startup | nindent 12 }}
          livenessProbe:
            httpGet: {path: /health, port: admin, scheme: {{ include "pico.adminScheme" . }}}
            {{- toYaml .Values.probes.liveness | nindent 12 }}
          readinessProbe:
            httpGet: {path: /ready, port: admin, scheme: {{ include "pico.adminScheme" . }}}
            {{- toYaml .Values.probes.readiness | nindent 12 }}
          {{- with .Values.drain.preStop }}
          lifecycle:
            preStop: {{- toYaml . | nindent 14 }}
          {{- end }}
          resources: {{- toYaml .Values.resources | nindent 12 }}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
          volumeMounts:
            - {name: config, mountPath: /etc/pico/pico.yaml, subPath: pico.yaml, readOnly: true}
            - {name: cluster-secret, mountPath: /etc/pico/cluster, readOnly: true}
            - {name: state, mountPath: /var/lib/pico}
            {{- if include "pico.databaseSecret" . }}
            - {name: database, mountPath: /etc/pico/database, readOnly: true}
            {{- end }}
            {{- range .Values.secretFiles }}
            - {name: secret-{{ .name }}, mountPath: /etc/pico/secrets/{{ .name }}, readOnly: true}
            {{- end }}
      volumes:
        - name: config
          configMap:
            name: {{ include "pico.configMap" . }}
        {{- if not .Values.persistence.enabled }}
        - name: state
          emptyDir: {}
        {{- end }}
        - name: cluster-secret
          secret:
            secretName: {{ include "pico.secret" . }}
            defaultMode: 0440
            items:
              - {key: {{ .Values.cluster.secret.key }}, path: keys}
        {{- if include "pico.databaseSecret" . }}
        {{- include "pico.databaseVolume" . | nindent 8 }}
        {{- end }}
        {{- range .Values.secretFiles }}
        - name: secret-{{ .name }}
          secret:
            secretName: {{ .secretName }}
            defaultMode: 0440
        {{- end }}
      {{- with .Values.topologySpreadConstraints }}
      topologySpreadConstraints:
        {{- range . }}
        - {{- toYaml . | nindent 10 }}
          labelSelector:
            matchLabels: {{- include "pico.selector" $ | nindent 14 }}
        {{- end }}
      {{- end }}
      {{- with .Values.affinity }}
      affinity: {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- with .Values.nodeSelector }}
      nodeSelector: {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- with .Values.tolerations }}
      tolerations: {{- toYaml . | nindent 8 }}
      {{- end }}
