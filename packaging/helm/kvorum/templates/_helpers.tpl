{{- define "kvorum.labels" -}}
{ app.kubernetes.io/name: {{ .Release.Name }} }
{{- end }}

{{- define "kvorum.secret" -}}
{{ .Values.secret | default .Release.Name }}
{{- end }}

{{- define "kvorum.scheme" -}}
{{ if .Values.tls.secret }}HTTPS{{ else }}HTTP{{ end }}
{{- end }}

{{/* The settings of a node that follow from the values. */}}
{{- define "kvorum.settings" -}}
{{- $domain := printf "%s-nodes.$(POD_NAMESPACE).svc" .Release.Name }}
{{- $peers := list }}
{{- range until (int .Values.founders) }}
{{- $peers = append $peers (printf "%s-%d=%s-%d.%s:7379" $.Release.Name . $.Release.Name . $domain) }}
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
cluster_secret_file: /secrets/cluster-secret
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
{{- if .identitySecret }}
backup_identity_file: /identity/identity
{{- end }}
{{- end }}
{{- end }}
