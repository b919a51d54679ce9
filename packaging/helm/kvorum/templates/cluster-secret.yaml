{{- with include "kvorum.generatedSecret" . }}
# The secret by which the nodes recognize each other. An upgrade keeps it.
apiVersion: v1
kind: Secret
metadata:
  name: {{ . }}
  labels: {{ include "kvorum.labels" $ }}
data:
  cluster-secret: {{ lookup "v1" "Secret" $.Release.Namespace . | dig "data" "cluster-secret" (randAlphaNum 64 | b64enc) | quote }}
{{- end }}
