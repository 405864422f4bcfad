{{- if include "pico-agent.keepsIdentity" . }}
{{- if gt (int .Values.replicas) 1 }}
{{- fail "an agent with an invitation keeps its identity on one volume: set replicas to 1, or use an invitation made with --ephemeral and --uses, and set persistence.enabled to false" }}
{{- end }}
{{- $persistence := .Values.persistence | default dict }}
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: {{ include "pico-agent.fullname" . }}
  namespace: {{ .Release.Namespace }}
  labels: {{- include "pico-agent.labels" . | nindent 4 }}
  annotations:
    # The invitation is used up, so a new installation needs this identity.
    helm.sh/resource-policy: keep
spec:
  accessModes: [ReadWriteOnce]
  {{- with $persistence.storageClassName }}
  storageClassName: {{ . | quote }}
  {{- end }}
  resources:
    requests:
      storage: {{ $persistence.size | default "1Gi" | quote }}
{{- end }}
