# Gives each pod a stable name.
apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}-nodes
  labels: {{ include "kvorum.labels" . }}
spec:
  clusterIP: None
  # A node becomes ready only after it has found the others.
  publishNotReadyAddresses: true
  selector: {{ include "kvorum.labels" . }}
  ports:
    - { name: peer, port: 7379, targetPort: peer }
    - { name: resp, port: 6379, targetPort: resp }
    - { name: http, port: 8379, targetPort: http }
---
# The address for clients. Every ready node accepts every command.
apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}
  labels: {{ include "kvorum.labels" . }}
spec:
  selector: {{ include "kvorum.labels" . }}
  ports:
    - { name: resp, port: 6379, targetPort: resp }
    - { name: http, port: 8379, targetPort: http }
{{- if .Values.sentinel.enabled }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}-sentinel
  labels: {{ include "kvorum.labels" . }}
spec:
  selector: {{ include "kvorum.labels" . }}
  ports:
    - { name: sentinel, port: 26379, targetPort: sentinel }
{{- end }}
