# Before an upgrade stops any node, the new image checks the new settings and the Secrets.
apiVersion: v1
kind: Pod
metadata:
  name: {{ .Release.Name }}-check
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "penstock.podLabels" (list . "check") | nindent 4 }}
  annotations:
    {{- include "penstock.configAnnotation" . | nindent 4 }}
    helm.sh/hook: pre-upgrade
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
    helm.sh/hook-output-log-policy: hook-failed
spec:
  {{- include "penstock.pod" . | nindent 2 }}
  restartPolicy: Never
  activeDeadlineSeconds: 240
  containers:
    - name: check
      {{- include "penstock.container" . | nindent 6 }}
      args: [config, check, /etc/penstock/config/penstock.yaml]
      env:
        - {name: PENSTOCK_NODE_ID, value: {{ .Release.Name }}-0}
        # The first node's own name does not resolve while its pod is missing.
        - name: POD_IP
          valueFrom: {fieldRef: {fieldPath: status.podIP}}
        - {name: PENSTOCK_NODE_ADVERTISE, value: "[$(POD_IP)]:7071"}
        {{- include "penstock.env" . | nindent 8 }}
      resources:
        requests: {cpu: 100m, memory: 128Mi}
        limits: {cpu: "1", memory: 128Mi}
      volumeMounts: {{- include "penstock.mounts" . | nindent 8 }}
  volumes: {{- include "penstock.volumes" . | nindent 4 }}
