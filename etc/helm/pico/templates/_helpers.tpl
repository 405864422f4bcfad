{{/* Name of the release's objects, short enough for suffixes of pod names. */}}
{{- define "pico.fullname" -}}
{{- if .Values.fullnameOverride -}}
{{- .Values.fullnameOverride | trunc 50 | trimSuffix "-" -}}
{{- else -}}
{{- $name := default .Chart.Name .Values.nameOverride -}}
{{- ternary .Release.Name (printf "%s-%s" .Release.Name $name) (contains $name .Release.Name) | trunc 50 | trimSuffix "-" -}}
{{- end -}}
{{- end -}}

{{/* Labels that select the pods. They must never change. */}}
{{- define "pico.selector" -}}
app.kubernetes.io/name: {{ default .Chart.Name .Values.nameOverride }}
app.kubernetes.io/instance: {{ .Release.Name }}
{{- end -}}

{{- define "pico.labels" -}}
{{ include "pico.selector" . }}
app.kubernetes.io/version: {{ .Values.image.tag | default .Chart.AppVersion | quote }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
helm.sh/chart: {{ printf "%s-%s" .Chart.Name .Chart.Version }}
{{- end -}}

{{- define "pico.serviceAccount" -}}
{{- if .Values.serviceAccount.create -}}
{{- default (include "pico.fullname" .) .Values.serviceAccount.name -}}
{{- else -}}
{{- default "default" .Values.serviceAccount.name -}}
{{- end -}}
{{- end -}}

{{- define "pico.secret" -}}
{{- default (printf "%s-cluster" (include "pico.fullname" .)) .Values.cluster.secret.existingSecret -}}
{{- end -}}

{{/* Name of the Secret with the database's address; empty if there is none. The defaults are for --reuse-values. */}}
{{- define "pico.databaseSecret" -}}
{{- dig "urlSecret" "name" "" (.Values.database | default dict) -}}
{{- end -}}

{{- define "pico.databaseVolume" -}}
- name: database
  secret:
    secretName: {{ include "pico.databaseSecret" . }}
    defaultMode: 0440
    items:
      - {key: {{ dig "urlSecret" "key" "url" .Values.database }}, path: url}
{{- end -}}

{{/* The variable that selects the database. An SQLite file must not be on a volume that is lost with the pod. */}}
{{- define "pico.databaseVariable" -}}
{{- $url := dig "database" "url" "" .Values.config | toString -}}
{{- $isSet := or $url (dig "database" "url_file" "" .Values.config) -}}
{{- range .Values.extraEnv -}}
{{- if hasPrefix "PICO_DATABASE__URL" .name -}}
{{- $isSet = true -}}
{{- $url = .value | default "" -}}
{{- end -}}
{{- end -}}
{{- if include "pico.databaseSecret" . -}}
- name: PICO_DATABASE__URL_FILE
  value: /etc/pico/database/url
{{- else if .Values.persistence.enabled -}}
{{- else if hasPrefix "sqlite:" $url -}}
{{- fail "an SQLite database would be lost with the pod: set persistence.enabled, or database.urlSecret for PostgreSQL" -}}
{{- else if not $isSet -}}
- name: PICO_DATABASE__URL
  value: none
{{- end -}}
{{- end -}}

{{/* HTTPS if the admin port has a certificate, for probes and Prometheus. */}}
{{- define "pico.adminScheme" -}}
{{- ternary "HTTPS" "HTTP" (not (empty (dig "admin" "tls" "cert" "" .Values.config))) -}}
{{- end -}}

{{/*
Name of the ConfigMap. Each configuration has its own, so that a change restarts the pods, and so that a pod never reads
the configuration of another revision.
*/}}
{{- define "pico.configMap" -}}
{{- printf "%s-%s" (include "pico.fullname" .) (toYaml .Values.config | sha256sum | trunc 10) -}}
{{- end -}}

{{/* Environment variables of a node, and of the job that checks its configuration. */}}
{{- define "pico.environment" -}}
- name: POD_NAME
  valueFrom:
    fieldRef:
      fieldPath: metadata.name
- name: PICO_CLUSTER__NODE_ID_PREFIX
  value: $(POD_NAME)-
- name: PICO_CLUSTER__JOIN
  value: {{ include "pico.fullname" . }}-cluster.{{ .Release.Namespace }}.svc:8003
- name: PICO_CLUSTER__JOIN_TIMEOUT
  value: {{ .Values.cluster.joinTimeout | quote }}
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
{{- with include "pico.databaseVariable" . }}
{{ . }}
{{- end }}
- name: PICO_DRAIN_DELAY
  value: {{ .Values.drain.delay }}s
- name: PICO_GRACE_PERIOD
  value: {{ .Values.drain.gracePeriod }}s
{{- with .Values.extraEnv }}
{{- toYaml . | nindent 0 }}
{{- end }}
{{- end -}}
