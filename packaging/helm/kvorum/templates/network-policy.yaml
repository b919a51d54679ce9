{{- if (.Values.networkPolicy).enabled -}}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ include "kvorum.fullname" . }}
  labels: {{ include "kvorum.labels" . }}
spec:
  podSelector:
    matchLabels: {{ include "kvorum.selector" . }}
  policyTypes: [Ingress]
  ingress:
    - from:
        - podSelector:
            matchLabels: {{ include "kvorum.selector" . }}
    - ports:
        - port: resp
        - port: http
        {{- if .Values.sentinel.enabled }}
        - port: sentinel
        {{- end }}
      {{- with .Values.networkPolicy.clients }}
      from: {{ toJson . }}
      {{- end }}
{{- end }}
