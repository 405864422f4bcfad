{{/* Name of the release's objects, short enough for suffixes of pod names. */}}
{{- define "pico-agent.fullname" -}}
{{- if .Values.fullnameOverride -}}
{{- .Values.fullnameOverride | trunc 50 | trimSuffix "-" -}}
{{- else -}}
{{- $name := default .Chart.Name .Values.nameOverride -}}
{{- ternary .Release.Name (printf "%s-%s" .Release.Name $name) (contains $name .Release.Name) | trunc 50 | trimSuffix "-" -}}
{{- end -}}
{{- end -}}

{{/* Labels that select the pods. They must never change. */}}
{{- define "pico-agent.selector" -}}
app.kubernetes.io/name: {{ default .Chart.Name .Values.nameOverride }}
app.kubernetes.io/instance: {{ .Release.Name }}
{{- end -}}

{{- define "pico-agent.labels" -}}
{{ include "pico-agent.selector" . }}
app.kubernetes.io/version: {{ .Values.image.tag | default .Chart.AppVersion | quote }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
helm.sh/chart: {{ printf "%s-%s" .Chart.Name .Chart.Version }}
{{- end -}}

{{- define "pico-agent.serviceAccount" -}}
{{- if .Values.serviceAccount.create -}}
{{- default (include "pico-agent.fullname" .) .Values.serviceAccount.name -}}
{{- else -}}
{{- default "default" .Values.serviceAccount.name -}}
{{- end -}}
{{- end -}}

{{/* Name of the Secret with the invitation; empty if there is none. The defaults are for --reuse-values. */}}
{{- define "pico-agent.invitation" -}}
{{- dig "invitationSecret" "name" "" .Values.connect -}}
{{- end -}}

{{/* Not empty if the agent's identity is on a persistent volume. */}}
{{- define "pico-agent.keepsIdentity" -}}
{{- if and (include "pico-agent.invitation" .) (dig "enabled" true (.Values.persistence | default dict)) -}}true{{- end -}}
{{- end -}}

{{/* The mounts and the Secret's volume for an agent with an invitation. Each pod defines the volume "state" itself. */}}
{{- define "pico-agent.invitationMounts" -}}
- {name: invitation, mountPath: /etc/pico/invitation, readOnly: true}
- {name: state, mountPath: /var/lib/pico}
{{- end -}}

{{- define "pico-agent.invitationVolume" -}}
- name: invitation
  secret:
    secretName: {{ include "pico-agent.invitation" . }}
    defaultMode: 0440
    items:
      - {key: {{ dig "invitationSecret" "key" "invitation" .Values.connect }}, path: invitation}
{{- end -}}

{{/* The agent's configuration. Dedicated values override `config`. */}}
{{- define "pico-agent.config" -}}
{{- $url := .Values.connect.url | default (ternary "http://pico-upstream:8001" "" (empty (include "pico-agent.invitation" .))) -}}
{{- $ours := dict
  "connections" (int .Values.connections)
  "listeners" .Values.listeners
  "server" (dict "enabled" true "bind_addr" ":5000")
  "grace_period" (printf "%ds" (int .Values.gracePeriod))
-}}
{{- if $url -}}
{{- $_ := set $ours "connect" (dict "url" $url) -}}
{{- end -}}
{{- mergeOverwrite (deepCopy .Values.config) $ours | toYaml -}}
{{- end -}}

{{/*
Name of the ConfigMap. Each configuration has its own, so that a change restarts the pods, and so that a pod never reads
the configuration of another revision.
*/}}
{{- define "pico-agent.configMap" -}}
{{- printf "%s-%s" (include "pico-agent.fullname" .) (include "pico-agent.config" . | sha256sum | trunc 10) -}}
{{- end -}}

{{/* Environment variables of an agent, and of the job that checks its configuration. */}}
{{- define "pico-agent.environment" -}}
{{- if .Values.connect.tokenSecret.name }}
- name: PICO_CONNECT__TOKEN_FILE
  value: /etc/pico/token/token
{{- end }}
{{- if include "pico-agent.invitation" . }}
- name: PICO_CONNECT__INVITATION_FILE
  value: /etc/pico/invitation/invitation
- name: STATE_DIRECTORY
  value: /var/lib/pico
{{- end }}
{{- with .Values.extraEnv }}
{{ toYaml . }}
{{- end }}
{{- end -}}
