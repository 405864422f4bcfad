{{- /*
Runs `pico config check` with the new image, configuration and secrets, before Helm changes anything else. The defaults
are for --reuse-values, which lacks the values that the installed chart did not have.
*/}}
{{- $check := .Values.configCheck | default dict }}
{{- if dig "enabled" true $check }}
{{- $name := printf "%s-check" (include "pico.fullname" .) }}
apiVersion: v1
kind: Secret
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace }}
  labels: {{- include "pico.labels" . | nindent 4 }}
  annotations:
    helm.sh/hook: pre-install,pre-upgrade
    helm.sh/hook-weight: "-1"
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
type: Opaque
data:
  pico.yaml: {{ toYaml .Values.config | b64enc }}
  {{- if not .Values.cluster.secret.existingSecret }}
  {{- /* A key that the chart generates is always valid, so any valid key can stand in for it. */}}
  {{ .Values.cluster.secret.key }}: {{ join "\n" .Values.cluster.secret.keys | default (sha256sum $name) | b64enc }}
  {{- end }}
---
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace }}
  labels: {{- include "pico.labels" . | nindent 4 }}
  annotations:
    helm.sh/hook: pre-install,pre-upgrade
    # A failed job stays until the next attempt, so that its log can be read.
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
    helm.sh/hook-output-log-policy: hook-failed
spec:
  backoffLimit: 0
  # Ends a check that cannot start, because the image or a secret is missing.
  activeDeadlineSeconds: {{ dig "timeout" 240 $check }}
  ttlSecondsAfterFinished: 86400
  template:
    metadata:
      labels:
        # The name differs, so that the release's selectors do not match this pod.
        app.kubernetes.io/name: {{ default .Chart.Name .Values.nameOverride | trunc 57 }}-check
        app.kubernetes.io/instance: {{ .Release.Name }}
        {{- with .Values.podLabels }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
      {{- with merge (dict) ($check.podAnnotations | default dict) (.Values.podAnnotations | default dict) }}
      annotations: {{- toYaml . | nindent 8 }}
      {{- end }}
    spec:
      restartPolicy: Never
      {{- /* The chart's own service account does not exist before the installation. */}}
      {{- $account := include "pico.serviceAccount" . }}
      {{- if or (not .Values.serviceAccount.create) (lookup "v1" "ServiceAccount" .Release.Namespace $account) }}
      serviceAccountName: {{ $account }}
      {{- end }}
      automountServiceAccountToken: false
      enableServiceLinks: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        seccompProfile:
          type: RuntimeDefault
      {{- with .Values.imagePullSecrets }}
      imagePullSecrets: {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- with .Values.priorityClassName }}
      priorityClassName: {{ . }}
      {{- end }}
      containers:
        - name: check
          image: "{{ .Values.image.repository }}:{{ .Values.image.tag | default .Chart.AppVersion }}"
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          args: [config, check, server, --config.path=/etc/pico/pico.yaml]
          {{- with include "pico.environment" . | trim }}
          env: {{- . | nindent 12 }}
          {{- end }}
          terminationMessagePolicy: FallbackToLogsOnError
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
          secret:
            secretName: {{ $name }}
            defaultMode: 0440
        - name: state
          emptyDir: {}
        - name: cluster-secret
          secret:
            secretName: {{ .Values.cluster.secret.existingSecret | default $name }}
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
      {{- with .Values.affinity }}
      {{- with .nodeAffinity }}
      affinity:
        nodeAffinity: {{- toYaml . | nindent 10 }}
      {{- end }}
      {{- end }}
      {{- with .Values.nodeSelector }}
      nodeSelector: {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- with .Values.tolerations }}
      tolerations: {{- toYaml . | nindent 8 }}
      {{- end }}
{{- end }}
