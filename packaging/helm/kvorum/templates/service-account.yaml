apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ .Release.Name }}
  labels: {{ include "kvorum.labels" . }}
  annotations: {{ toJson .Values.serviceAccount.annotations }}
