{{/* Refuses the values that Kubernetes would refuse without advice, or that would have no effect. */}}
{{- define "kvorum.check" -}}
{{- if and .Values.replicas (lt (int .Values.replicas) (int .Values.founders)) }}
{{- fail "replicas is less than founders: lower founders too" }}
{{- end }}

{{- $name := include "kvorum.fullname" . }}
{{- range (lookup "v1" "Service" .Release.Namespace "").items }}
{{- $isOfRelease := eq (dig "annotations" "meta.helm.sh/release-name" "" .metadata) $.Release.Name }}
{{- /* The chart of 0.4.0 set no such label. */}}
{{- $isOfChart := regexMatch (printf "^(%s-[0-9].*)?$" $.Chart.Name) (dig "labels" "helm.sh/chart" "" .metadata) }}
{{- $isForNodes := and (hasSuffix "-nodes" .metadata.name) (contains `"port":7379` (toJson .spec.ports)) }}
{{- if and $isOfRelease $isOfChart $isForNodes (ne .metadata.name (print $name "-nodes")) }}
{{- fail (printf "the cluster of this release is named %s, and the name %s would start an empty cluster: restore the former values of naming, nameOverride and fullnameOverride" (trimSuffix "-nodes" .metadata.name) $name) }}
{{- end }}
{{- end }}

{{- with (lookup "apps/v1" "StatefulSet" .Release.Namespace $name).spec }}
{{- $size := (first .volumeClaimTemplates).spec.resources.requests.storage }}
{{- if ne (include "kvorum.bytes" $size) (include "kvorum.bytes" $.Values.storage.size) }}
{{- fail (printf "storage.size is %s in the StatefulSet, which cannot be changed. Enlarge each claim data-%s-N, run `kubectl delete statefulset %s --cascade=orphan`, which keeps the pods, and repeat this command" $size $name $name) }}
{{- end }}

{{- $isRestoring := false }}
{{- range (first .template.spec.containers).env }}
{{- $isRestoring = or $isRestoring (eq .name "KVORUM_RESTORE_FROM") }}
{{- end }}
{{- if and $.Values.restore.from (not $isRestoring) }}
{{- fail "restore.from fills only a new cluster: install another release with it, or uninstall this one and delete its claims" }}
{{- end }}
{{- end }}
{{- end }}

{{/* Converts a quantity to a number, because Kubernetes stores 2048Mi as 2Gi. */}}
{{- define "kvorum.bytes" -}}
{{- $factors := dict "" 1 "k" 1e3 "M" 1e6 "G" 1e9 "T" 1e12 "P" 1e15 "Ki" 1024 "Mi" 1048576 "Gi" 1073741824 "Ti" 1099511627776 "Pi" 1125899906842624 }}
{{- $unit := regexFind "[A-Za-z]*$" (toString .) }}
{{- mulf (toString . | trimSuffix $unit | float64) (get $factors $unit) | int64 }}
{{- end }}
