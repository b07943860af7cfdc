{{- if and (.Values.channels).enabled (not .Values.maintenance) }}
{{- $channels := .Values.channels }}
{{- if eq (empty $channels.files) (empty $channels.configMap) }}
{{- fail "channels: set either files or configMap" }}
{{- end }}
{{- if not $channels.tokenSecret }}
{{- fail "channels.tokenSecret: name a Secret that has an admin's token as admin.token" }}
{{- end }}
{{- $args := list "channel" "apply" "-f" "/etc/penstock/channels" "--reason" (printf "helm release %s, revision %d" .Release.Name .Release.Revision) }}
{{- range $channels.scope }}
{{- $args = concat $args (list "--scope" .) }}
{{- end }}
{{- range $name, $value := $channels.variables }}
{{- /* Kubernetes expands $(NAME) in arguments, unless the $ is doubled. */}}
{{- $args = concat $args (list "--var" (printf "%s=%s" $name (replace "$" "$$" $value))) }}
{{- end }}
{{- if $channels.prune }}
{{- if not $channels.scope }}
{{- fail "channels.prune requires channels.scope, which lists the channels that the files are responsible for" }}
{{- end }}
{{- $args = concat $args (list "--prune" "--yes") }}
{{- end }}
{{- if $channels.removeSources }}
{{- $args = append $args "--remove-sources" }}
{{- end }}
{{- $args = concat $args $channels.extraArgs }}
{{- with $channels.files }}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $.Release.Name }}-channels
  namespace: {{ $.Release.Namespace | quote }}
  labels: {{- include "penstock.labels" $ | nindent 4 }}
data: {{ toJson . }}
---
{{- end }}
# Applies the channels after each installation and upgrade. If it fails, so does helm.
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ .Release.Name }}-channels
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "penstock.labels" . | nindent 4 }}
  annotations:
    helm.sh/hook: post-install,post-upgrade
    # The Job stays until the next run, so that its log can be read.
    helm.sh/hook-delete-policy: before-hook-creation
    helm.sh/hook-output-log-policy: hook-failed
spec:
  backoffLimit: 1
  activeDeadlineSeconds: 900
  template:
    metadata:
      labels: {{- include "penstock.podLabels" (list . "channels") | nindent 8 }}
    spec:
      {{- include "penstock.pod" . | nindent 6 }}
      restartPolicy: Never
      {{- /* Without --wait, helm starts the hook before the nodes are ready. */}}
      {{- range $step := list
        (dict "list" "initContainers" "name" "wait" "args" (list "health" "--ready" "--wait" "5m"))
        (dict "list" "containers" "name" "apply" "args" $args)
      }}
      {{ $step.list }}:
        - name: {{ $step.name }}
          {{- include "penstock.container" $ | nindent 10 }}
          args: {{ toJson $step.args }}
          env:
            - {name: PENSTOCK_ADDR, value: {{ include "penstock.addresses" (list $ 7070) | quote }}}
            - {name: PENSTOCK_CA, value: /etc/penstock/tls/ca.pem}
            - {name: PENSTOCK_TOKEN_FILE, value: /etc/penstock/token/admin.token}
          resources:
            requests: {cpu: 100m, memory: 128Mi}
            limits: {cpu: "1", memory: 512Mi}
          volumeMounts:
            - {name: tls, mountPath: /etc/penstock/tls, readOnly: true}
            - {name: token, mountPath: /etc/penstock/token, readOnly: true}
            - {name: channels, mountPath: /etc/penstock/channels, readOnly: true}
      {{- end }}
      volumes:
        - name: tls
          secret:
            secretName: {{ .Values.secrets.tls | quote }}
            items: [{key: ca.pem, path: ca.pem}]
        - name: token
          secret:
            secretName: {{ $channels.tokenSecret | quote }}
            items: [{key: admin.token, path: admin.token}]
        - name: channels
          configMap: {name: {{ $channels.configMap | default (printf "%s-channels" .Release.Name) | quote }}}
{{- end }}
