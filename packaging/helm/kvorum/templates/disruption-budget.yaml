{{- $name := include "kvorum.fullname" . -}}
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ $name }}
  labels: {{ include "kvorum.labels" . }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {{ include "kvorum.selector" . }}
