{{/* Objects are named after the release alone, because the pods' names are node ids and appear in certificates. */}}

{{- define "penstock.labels" -}}
app.kubernetes.io/name: penstock
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end }}

{{/* The component keeps the pods of helm test out of the Services and the disruption budget. */}}
{{- define "penstock.nodeLabels" -}}
{{ include "penstock.labels" . }}
app.kubernetes.io/component: node
{{- end }}

{{- define "penstock.domain" -}}
{{ .Release.Name }}-nodes.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}
{{- end }}

{{/* Takes (list ROOT PORT). Returns the addresses of all pods, separated by commas. */}}
{{- define "penstock.addresses" -}}
{{- $root := first . }}
{{- range $i := until (int $root.Values.replicas) }}
{{- if $i }},{{ end }}{{ $root.Release.Name }}-{{ $i }}.{{ include "penstock.domain" $root }}:{{ last $ }}
{{- end }}
{{- end }}

{{/* Takes (list ROOT COMPONENT). Returns all labels of a pod. */}}
{{- define "penstock.podLabels" -}}
{{- $own := set (include "penstock.labels" (first .) | fromYaml) "app.kubernetes.io/component" (last .) }}
{{- range $key, $value := (first .).Values.podLabels }}
{{- if hasKey $own $key }}
{{- fail (printf "podLabels: %s is rejected, because the chart selects its pods by it" $key) }}
{{- end }}
{{- $_ := set $own $key $value }}
{{- end }}
{{- toYaml $own }}
{{- end }}

{{/* Returns "" for the namespace's default account. */}}
{{- define "penstock.serviceAccount" -}}
{{ (.Values.serviceAccount).name | default ((.Values.serviceAccount).create | default false | ternary .Release.Name "") }}
{{- end }}
