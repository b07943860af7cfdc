{{/* The settings that all pods share. */}}
{{- define "penstock.pod" -}}
automountServiceAccountToken: false
{{- /* A Service named penstock would add PENSTOCK_* variables, which a node reads as settings. */}}
enableServiceLinks: false
securityContext: {{- toYaml .Values.podSecurityContext | nindent 2 }}
{{- range $key, $value := pick .Values "imagePullSecrets" "nodeSelector" "tolerations" "priorityClassName" }}
{{- if $value }}
{{ $key }}: {{ toJson $value }}
{{- end }}
{{- end }}
{{- end }}

{{- define "penstock.container" -}}
image: {{ .Values.image | quote }}
imagePullPolicy: {{ .Values.imagePullPolicy }}
terminationMessagePolicy: FallbackToLogsOnError
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: {drop: [ALL]}
{{- end }}

{{/* Takes one entry of the value "storage". Returns the spec of its claim. */}}
{{- define "penstock.claim" -}}
{{- if hasKey . "existingClaim" }}
{{- fail "storage: existingClaim is rejected, because all replicas would share that claim" }}
{{- end }}
{{- if not (has .accessMode (list "ReadWriteOnce" "ReadWriteOncePod")) }}
{{- fail (printf "storage: accessMode %s: want ReadWriteOnce or ReadWriteOncePod, because nodes must not share a volume" .accessMode) }}
{{- end -}}
accessModes: [{{ .accessMode }}]
{{- with .className }}
storageClassName: {{ quote . }}
{{- end }}
resources:
  requests: {storage: {{ .size }}}
{{- end }}
