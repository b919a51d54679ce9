{{- $name := include "kvorum.fullname" . -}}
{{- if .Values.monitoring.enabled }}
{{- $labels := merge (include "kvorum.labels" . | fromJson) .Values.monitoring.labels }}
{{- $job := print .Release.Namespace "/" $name }}
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: {{ $name }}
  labels: {{ toJson $labels }}
spec:
  selector:
    matchLabels: {{ include "kvorum.selector" . }}
  podMetricsEndpoints:
    - port: http
      interval: 15s
      # The operator would otherwise replace Kvorum's label `namespace` with that of Kubernetes.
      honorLabels: true
      relabelings:
        - { targetLabel: job, replacement: {{ $job }} }
        - { targetLabel: instance, sourceLabels: [__meta_kubernetes_pod_name] }
      authorization:
        credentials: { name: {{ include "kvorum.secret" . }}, key: password }
      {{- with .Values.tls.secret }}
      scheme: https
      tlsConfig:
        serverName: {{ $name }}.{{ $.Release.Namespace }}.svc
        ca:
          secret: { name: {{ . }}, key: ca.crt }
      {{- end }}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: {{ $name }}
  labels: {{ toJson $labels }}
spec:
  {{- $rules := .Files.Get "alerts.yml" | fromYaml }}
  {{- range $rules.groups }}
  {{- range .rules }}
  {{- /* Each metric gets a selector, and each selector the job, so that the rules ignore other releases. */}}
  {{- $expression := regexReplaceAll `(kvorum_[a-z_]+)([^a-z_{]|$)` .expr "${1}{}${2}" }}
  {{- $expression = regexReplaceAll `(kvorum_[a-z_]+)\{` $expression `${1}{job="kvorum", ` | replace ", }" "}" }}
  {{- $_ := set . "expr" (replace `job="kvorum"` (printf "job=%q" $job) $expression) }}
  {{- end }}
  {{- end }}
  {{- toYaml $rules | nindent 2 }}
{{- end }}
