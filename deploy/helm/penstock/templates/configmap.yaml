apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ .Release.Name | quote }}
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "penstock.labels" . | nindent 4 }}
data:
  penstock.yaml: |
    {{- include "penstock.config" . | nindent 4 }}
