{{/* With `helm upgrade --reuse-values`, the values that an earlier chart lacked are missing, so each use of one has a default. */}}

{{- define "kvorum.secret" -}}
{{ .Values.secret | default (include "kvorum.fullname" .) }}
{{- end }}

{{/*
The name of the Secret in which the chart keeps a cluster secret, if the user's Secret has none. Is empty otherwise, and
if the chart is only rendered: each rendering would produce another secret, and split the cluster.
*/}}
{{- define "kvorum.generatedSecret" -}}
{{- $name := print (include "kvorum.fullname" .) "-generated" }}
{{- $given := lookup "v1" "Secret" .Release.Namespace (include "kvorum.secret" .) }}
{{- $isNeeded := and $given (not (dig "data" "cluster-secret" "" $given)) }}
{{- $isInUse := lookup "v1" "Secret" .Release.Namespace $name | dig "metadata" "annotations" "meta.helm.sh/release-name" "" | eq .Release.Name }}
{{- if or $isNeeded $isInUse }}{{ $name }}{{ end }}
{{- end }}

{{- define "kvorum.serviceAccount" -}}
{{ .Values.serviceAccount.name | default (include "kvorum.fullname" .) }}
{{- end }}

{{- define "kvorum.tag" -}}
{{ .Values.image.tag | default .Chart.AppVersion }}
{{- end }}

{{/* The command that delays the end of a pod until the cluster can do without it. */}}
{{- define "kvorum.preStop" -}}
{{- $command := list "request-stop" "--terminating" }}
{{- if .Values.tls.secret }}
{{- /* The connection does not leave the pod, and public authorities do not certify localhost. */}}
{{- $command = append $command "--insecure" }}
{{- end }}
{{- if regexMatch `^v?0\.[0-4]\.` (include "kvorum.tag" .) }}
{{- $command = list "may-stop" }}
{{- end }}
{{- concat (list "kvorum" "cluster") $command (list "--http" "localhost:8379" "--wait" (toString (int .Values.stopWaitSeconds))) | toJson }}
{{- end }}

{{- define "kvorum.podSecurityContext" -}}
runAsNonRoot: true
{{- $id := .Values.userId | default 65532 }}
{{- if not (kindIs "string" $id) }}
runAsUser: {{ int $id }}
runAsGroup: {{ int $id }}
fsGroup: {{ int $id }}
{{- end }}
fsGroupChangePolicy: OnRootMismatch
seccompProfile: { type: RuntimeDefault }
{{- end }}

{{- define "kvorum.affinity" -}}
podAntiAffinity:
  requiredDuringSchedulingIgnoredDuringExecution:
    - topologyKey: kubernetes.io/hostname
      labelSelector:
        matchLabels: {{ include "kvorum.selector" . }}
{{- end }}

{{- define "kvorum.podLabels" -}}
{{- $labels := merge (include "kvorum.selector" . | fromJson) (.Values.podLabels | default dict) (include "kvorum.labels" . | fromJson) }}
{{- if and .Values.backup.role (or (hasPrefix "az://" .Values.backup.to) (hasPrefix "az://" .Values.restore.from)) }}
{{- $labels = merge $labels (dict "azure.workload.identity/use" "true") }}
{{- end }}
{{- toJson $labels }}
{{- end }}

{{- define "kvorum.scheme" -}}
{{ if .Values.tls.secret }}HTTPS{{ else }}HTTP{{ end }}
{{- end }}

{{/* The settings of a node that follow from the values. */}}
{{- define "kvorum.settings" -}}
{{- $name := include "kvorum.fullname" . }}
{{- $domain := printf "%s-nodes.$(POD_NAMESPACE).svc" $name }}
{{- $peers := list }}
{{- /* If the listed pods were a minority, they would found a second cluster after losing their volumes. */}}
{{- range until (int (max .Values.founders (min .Values.replicas (add1 (div .Values.replicas 2))))) }}
{{- $peers = append $peers (printf "%s-%d=%s-%d.%s:7379" $name . $name . $domain) }}
{{- end }}
peers: {{ join "," $peers | quote }}
advertise: $(KVORUM_NAME).{{ $domain }}
# The pod's own name may not resolve yet when it starts, so it listens on all addresses.
{{- $any := ternary "[::]" "0.0.0.0" .Values.ipv6 }}
peer: "{{ $any }}:7379"
resp: "{{ $any }}:6379"
http: "{{ $any }}:8379"
# The root of a volume belongs to root and may contain lost+found.
data: /data/store
memory: {{ .Values.memory | quote }}
log_format: json
# The Services need a moment to stop sending connections.
shutdown_delay: "5"
requirepass_file: /secrets/password
cluster_secret_file: /{{ if include "kvorum.generatedSecret" . }}generated{{ else }}secrets{{ end }}/cluster-secret
{{- if .Values.sentinel.enabled }}
sentinel: "{{ $any }}:26379"
{{- end }}
{{- if .Values.tls.secret }}
tls_certificate: /tls/tls.crt
tls_key: /tls/tls.key
tls_authority: /tls/ca.crt
tls_clients: optional
cluster_tls_certificate: /tls/tls.crt
cluster_tls_key: /tls/tls.key
cluster_tls_authority: /tls/ca.crt
{{- end }}
{{- with .Values.backup }}
{{- if .to }}
backup_to: {{ .to | quote }}
backup_every: {{ .every | quote }}
backup_keep: {{ .keep | quote }}
{{- end }}
{{- if .recipients }}
backup_recipients: {{ join "," .recipients | quote }}
{{- end }}
{{- if .role }}
backup_role: "yes"
{{- end }}
{{- end }}
{{- with .Values.restore }}
{{- if .from }}
restore_from: {{ .from | quote }}
restore_to: {{ .to | quote }}
{{- end }}
{{- if .damaged }}
restore_damaged: {{ .damaged | quote }}
{{- end }}
{{- if .identitySecret }}
backup_identity_file: /identity/identity
{{- end }}
{{- end }}
{{- end }}
