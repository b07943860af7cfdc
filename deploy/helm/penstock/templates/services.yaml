# For clients. It leads only to nodes that are ready.
apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name | quote }}
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "penstock.labels" . | nindent 4 }}
  annotations: {{ toJson .Values.service.annotations }}
spec:
  type: {{ .Values.service.type }}
  selector: {{- include "penstock.nodeLabels" . | nindent 4 }}
  ports:
    - {name: https, port: 7070, targetPort: https}
    {{- if (.Values.queues).enabled }}
    - {name: sqs, port: 7075, targetPort: sqs}
    {{- end }}
---
# Gives each pod its DNS name. Nodes must find each other before they can become ready.
apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}-nodes
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "penstock.nodeLabels" . | nindent 4 }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {{- include "penstock.nodeLabels" . | nindent 4 }}
  ports:
    - {name: https, port: 7070, targetPort: https}
    - {name: raft, port: 7071, targetPort: raft}
    - {name: gossip, port: 7072, targetPort: gossip}
    - {name: gossip-udp, port: 7072, targetPort: gossip-udp, protocol: UDP}
