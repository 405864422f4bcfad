{{- range $name := list "proxy" "upstream" }}
{{- $route := dig $name (dict) ($.Values.httpRoute | default dict) }}
{{- if $route.enabled }}
{{- if not $route.parentRefs }}
{{- fail (printf "httpRoute.%s.parentRefs is empty; name a Gateway, as in [{name: my-gateway, namespace: gateways}]" $name) }}
{{- end }}
{{- if not $route.hostnames }}
{{- fail (printf "httpRoute.%s.hostnames is empty, so the route would get all requests of the Gateway; name at least one host" $name) }}
{{- end }}
---
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata:
  name: {{ include "pico.fullname" $ }}-{{ $name }}
  namespace: {{ $.Release.Namespace }}
  labels: {{- include "pico.labels" $ | nindent 4 }}
  {{- with $route.annotations }}
  annotations: {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  parentRefs: {{- toYaml $route.parentRefs | nindent 4 }}
  hostnames: {{- toYaml $route.hostnames | nindent 4 }}
  rules:
    - backendRefs:
        - name: {{ include "pico.fullname" $ }}-{{ $name }}
          port: {{ (index $.Values.service $name).port }}
      {{- with dig "requestTimeout" "0s" $route }}
      timeouts:
        request: {{ . | quote }}
      {{- end }}
{{- $check := dig "gkeHealthCheck" "auto" $route | toString }}
{{- if or (eq $check "true") (and (eq $check "auto") ($.Capabilities.APIVersions.Has "networking.gke.io/v1/HealthCheckPolicy")) }}
---
# A TCP check needs no access to the admin port. The readiness probe still decides which nodes get traffic.
apiVersion: networking.gke.io/v1
kind: HealthCheckPolicy
metadata:
  name: {{ include "pico.fullname" $ }}-{{ $name }}
  namespace: {{ $.Release.Namespace }}
  labels: {{- include "pico.labels" $ | nindent 4 }}
spec:
  targetRef: {group: "", kind: Service, name: {{ include "pico.fullname" $ }}-{{ $name }}}
  default:
    config:
      type: TCP
      tcpHealthCheck: {portSpecification: USE_SERVING_PORT}
{{- end }}
{{- end }}
{{- end }}
