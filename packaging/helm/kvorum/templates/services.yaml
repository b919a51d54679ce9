{{- $name := include "kvorum.fullname" . -}}
# Gives each pod a stable name.
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}-nodes
  labels: {{ include "kvorum.labels" . }}
spec:
  clusterIP: None
  # A node becomes ready only after it has found the others.
  publishNotReadyAddresses: true
  selector: {{ include "kvorum.selector" . }}
  ports:
    - { name: peer, port: 7379, targetPort: peer }
    - { name: resp, port: 6379, targetPort: resp }
    - { name: http, port: 8379, targetPort: http }
---
# The address for clients. Every ready node accepts every command.
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}
  labels: {{ include "kvorum.labels" . }}
  {{- with (.Values.service).annotations }}
  annotations: {{ toJson . }}
  {{- end }}
spec:
  {{- /* The default is left out, so that an upgrade keeps a type that was set by hand. */}}
  {{- with (.Values.service).type }}{{ if ne . "ClusterIP" }}
  type: {{ . }}
  {{- end }}{{ end }}
  selector: {{ include "kvorum.selector" . }}
  ports:
    - { name: resp, port: 6379, targetPort: resp }
    - { name: http, port: 8379, targetPort: http }
{{- if .Values.sentinel.enabled }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}-sentinel
  labels: {{ include "kvorum.labels" . }}
spec:
  selector: {{ include "kvorum.selector" . }}
  ports:
    - { name: sentinel, port: 26379, targetPort: sentinel }
{{- end }}
