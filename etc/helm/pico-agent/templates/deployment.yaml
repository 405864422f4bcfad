{{- $fullname := include "pico-agent.fullname" . -}}
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ $fullname }}
  namespace: {{ .Release.Namespace }}
  labels: {{- include "pico-agent.labels" . | nindent 4 }}
spec:
  replicas: {{ .Values.replicas }}
  selector:
    matchLabels: {{- include "pico-agent.selector" . | nindent 6 }}
  {{- if include "pico-agent.keepsIdentity" . }}
  # Only one machine at a time can mount the volume.
  strategy:
    type: Recreate
  {{- else }}
  # Start a new agent, and wait until its tunnels are connected, before stopping an old one.
  strategy:
    type: RollingUpdate
    rollingUpdate:
      maxSurge: 1
      maxUnavailable: 0
  {{- end }}
  template:
    metadata:
      labels:
        {{- include "pico-agent.labels" . | nindent 8 }}
        {{- with .Values.podLabels }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
      {{- with .Values.podAnnotations }}
      annotations: {{- toYaml . | nindent 8 }}
      {{- end }}
    spec:
      serviceAccountName: {{ include "pico-agent.serviceAccount" . }}
      automountServiceAccountToken: false
      # A service named pico would set PICO_PORT and similar variables, which look like settings.
      enableServiceLinks: false
      terminationGracePeriodSeconds: {{ add .Values.gracePeriod 10 }}
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        # Lets the process read secrets, whose mode is 0440.
        fsGroup: 10001
        {{- if include "pico-agent.keepsIdentity" . }}
        # Keeps the identity private when the volume is mounted again.
        fsGroupChangePolicy: OnRootMismatch
        {{- end }}
        seccompProfile:
          type: RuntimeDefault
      {{- with .Values.imagePullSecrets }}
      imagePullSecrets: {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- with .Values.priorityClassName }}
      priorityClassName: {{ . }}
      {{- end }}
      containers:
        - name: agent
          image: "{{ .Values.image.repository }}:{{ .Values.image.tag | default .Chart.AppVersion }}"
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          args: [agent, start, --config.path=/etc/pico/agent.yaml]
          {{- with include "pico-agent.environment" . | trim }}
          env: {{- . | nindent 12 }}
          {{- end }}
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
          resources: {{- toYaml .Values.resources | nindent 12 }}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
          volumeMounts:
            - {name: config, mountPath: /etc/pico/agent.yaml, subPath: agent.yaml, readOnly: true}
            {{- if include "pico-agent.invitation" . }}
            {{- include "pico-agent.invitationMounts" . | nindent 12 }}
            {{- end }}
            {{- if .Values.connect.tokenSecret.name }}
            - {name: token, mountPath: /etc/pico/token, readOnly: true}
            {{- end }}
            {{- range .Values.secretFiles }}
            - {name: secret-{{ .name }}, mountPath: /etc/pico/secrets/{{ .name }}, readOnly: true}
            {{- end }}
      volumes:
        - name: config
          configMap:
            name: {{ include "pico-agent.configMap" . }}
        {{- if include "pico-agent.invitation" . }}
        {{- include "pico-agent.invitationVolume" . | nindent 8 }}
        - name: state
          {{- if include "pico-agent.keepsIdentity" . }}
          persistentVolumeClaim:
            claimName: {{ $fullname }}
          {{- else }}
          emptyDir: {}
          {{- end }}
        {{- end }}
        {{- with .Values.connect.tokenSecret }}
        {{- if .name }}
        - name: token
          secret:
            secretName: {{ .name }}
            defaultMode: 0440
            items:
              - {key: {{ .key }}, path: token}
        {{- end }}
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
            matchLabels: {{- include "pico-agent.selector" $ | nindent 14 }}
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
