{{- if .Values.prometheusRule.enabled }}
{{- $base := required "prometheusRule.runbookBaseURL is required: the address of your copy of the manual" .Values.prometheusRule.runbookBaseURL }}
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: {{ .Release.Name | quote }}
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- merge (include "penstock.labels" . | fromYaml) .Values.prometheusRule.labels | toYaml | nindent 4 }}
spec: {{- .Files.Get "files/alerts.yml" | replace "https://penstock.example" (trimSuffix "/" $base) | fromYaml | toYaml | nindent 2 }}
{{- end }}
