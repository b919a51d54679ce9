{{- if dig "create" true .Values.serviceAccount -}}
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ include "kvorum.serviceAccount" . }}
  labels: {{ include "kvorum.labels" . }}
  annotations: {{ toJson .Values.serviceAccount.annotations }}
{{- end }}
