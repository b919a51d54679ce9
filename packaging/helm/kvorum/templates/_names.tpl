{{/* Helm's usual name. The label with the revision of a pod has room for 52 characters of it. */}}
{{- define "kvorum.standardName" -}}
{{- $name := .Values.nameOverride | default .Chart.Name }}
{{- if .Values.fullnameOverride }}
{{- .Values.fullnameOverride }}
{{- else if and (contains $name .Release.Name) (not (contains "/charts/" .Template.BasePath)) }}
{{- .Release.Name }}
{{- else }}
{{- printf "%s-%s" (.Release.Name | trunc (sub 51 (len $name) | int) | trimSuffix "-") $name }}
{{- end }}
{{- end }}

{{/* Is not empty if the release has its data under its own name. `helm template` cannot see that. */}}
{{- define "kvorum.existsUnderReleaseName" -}}
{{- $claim := lookup "v1" "PersistentVolumeClaim" .Release.Namespace (printf "data-%s-0" .Release.Name) }}
{{- $service := lookup "v1" "Service" .Release.Namespace (printf "%s-nodes" .Release.Name) }}
{{- $selectors := list (dig "metadata" "labels" dict $claim) (dig "spec" "selector" dict $service) }}
{{- $standard := lookup "v1" "Service" .Release.Namespace (printf "%s-nodes" (include "kvorum.standardName" .)) }}
{{- if and (has (dict "app.kubernetes.io/name" .Release.Name) $selectors) (not $standard) }}yes{{ end }}
{{- end }}

{{/* Is not empty if the objects have Helm's usual names and selectors. Neither can be changed after the installation. */}}
{{- define "kvorum.hasStandardNames" -}}
{{- $naming := .Values.naming | default "auto" }}
{{- if eq $naming "release" }}
{{- else if or (eq $naming "standard") .Values.nameOverride .Values.fullnameOverride }}yes
{{- else if and (contains "/charts/" .Template.BasePath) (not (include "kvorum.existsUnderReleaseName" .)) }}yes
{{- end }}
{{- end }}

{{- define "kvorum.fullname" -}}
{{ if include "kvorum.hasStandardNames" . }}{{ include "kvorum.standardName" . }}{{ else }}{{ .Release.Name }}{{ end }}
{{- end }}

{{/* The label has the full name instead of `kvorum`, because a release of that name selects its pods by this label alone. */}}
{{- define "kvorum.selector" -}}
{{- $selector := dict "app.kubernetes.io/name" (include "kvorum.fullname" .) }}
{{- if include "kvorum.hasStandardNames" . }}
{{- $_ := set $selector "app.kubernetes.io/instance" .Release.Name }}
{{- end }}
{{- toJson $selector }}
{{- end }}

{{- define "kvorum.labels" -}}
{{- $labels := include "kvorum.selector" . | fromJson }}
{{- $_ := set $labels "app.kubernetes.io/instance" .Release.Name }}
{{- $_ = set $labels "app.kubernetes.io/version" .Chart.AppVersion }}
{{- $_ = set $labels "app.kubernetes.io/managed-by" .Release.Service }}
{{- $_ = set $labels "helm.sh/chart" (printf "%s-%s" .Chart.Name .Chart.Version | replace "+" "_") }}
{{- toJson $labels }}
{{- end }}
