{{- if .Values.monitoring.enabled }}
{{- $labels := merge (include "kvorum.labels" . | fromYaml) .Values.monitoring.labels }}
{{- $job := print .Release.Namespace "/" .Release.Name }}
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: {{ .Release.Name }}
  labels: {{ toJson $labels }}
spec:
  selector:
    matchLabels: {{ include "kvorum.labels" . }}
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
        serverName: {{ $.Release.Name }}.{{ $.Release.Namespace }}.svc
        ca:
          secret: { name: {{ . }}, key: ca.crt }
      {{- end }}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: {{ .Release.Name }}
  labels: {{ toJson $labels }}
spec:
  {{- .Files.Get "alerts.yml" | replace `job=\"kvorum\"` (printf `job=\"%s\"` $job) | nindent 2 }}
{{- end }}
