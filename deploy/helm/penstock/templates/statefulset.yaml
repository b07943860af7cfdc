{{- if not (regexMatch "^[a-z][-a-z0-9]{0,49}$" .Release.Name) }}
{{- fail "release name: want at most 50 of a-z, 0-9 and -, starting with a letter" }}
{{- end -}}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ .Release.Name | quote }}
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "penstock.labels" . | nindent 4 }}
spec:
  replicas: {{ .Values.replicas }}
  serviceName: {{ .Release.Name }}-nodes
  # No node becomes ready alone, so the pods must start together. Upgrades still take one pod at a time.
  podManagementPolicy: Parallel
  updateStrategy:
    type: RollingUpdate
    # Without this field, a pod that is deleted during an upgrade may return in its old version.
    rollingUpdate: {partition: 0}
  minReadySeconds: {{ .Values.minReadySeconds }}
  persistentVolumeClaimRetentionPolicy: {whenDeleted: Retain, whenScaled: Retain}
  selector:
    matchLabels: {{- include "penstock.nodeLabels" . | nindent 6 }}
  template:
    metadata:
      labels: {{- include "penstock.nodeLabels" . | nindent 8 }}
      annotations:
        checksum/config: {{ include "penstock.config" . | sha256sum | quote }}
        {{- with .Values.podAnnotations }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
    spec:
      {{- include "penstock.pod" . | nindent 6 }}
      terminationGracePeriodSeconds: {{ add .Values.drainDelaySeconds .Values.drainSeconds 10 }}
      {{- if eq .Values.spreadOverHosts "required" }}
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: {{- include "penstock.nodeLabels" . | nindent 18 }}
      {{- else }}
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels: {{- include "penstock.nodeLabels" . | nindent 20 }}
      {{- end }}
      topologySpreadConstraints:
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {{- include "penstock.nodeLabels" . | nindent 14 }}
      containers:
        - name: penstock
          {{- include "penstock.container" . | nindent 10 }}
          args: [{{ if .Values.maintenance }}idle{{ else }}server{{ end }}]
          # These are variables instead of flags, so that commands run by kubectl exec see them too.
          env:
            - name: PENSTOCK_NODE_ID
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            # The kubelet writes this full name into /etc/hosts, so the node can start before DNS knows it.
            - {name: PENSTOCK_NODE_ADVERTISE, value: "$(PENSTOCK_NODE_ID).{{ include "penstock.domain" . }}:7071"}
            - {name: PENSTOCK_TLS_CERT, value: "/etc/penstock/tls/$(PENSTOCK_NODE_ID).pem"}
            - {name: PENSTOCK_TLS_KEY, value: "/etc/penstock/tls/$(PENSTOCK_NODE_ID).key"}
            - {name: PENSTOCK_CONFIG, value: /etc/penstock/config/penstock.yaml}
            - {name: PENSTOCK_CA, value: /etc/penstock/tls/ca.pem}
            # Not in the ConfigMap, which pods of version 0.1.0 read too. They would refuse the key.
            - {name: PENSTOCK_DRAIN_DELAY, value: "{{ int .Values.drainDelaySeconds }}s"}
          ports:
            - {name: https, containerPort: 7070}
            - {name: raft, containerPort: 7071}
            - {name: gossip, containerPort: 7072}
            - {name: gossip-udp, containerPort: 7072, protocol: UDP}
          readinessProbe:
            httpGet: {path: /readyz, port: https, scheme: HTTPS}
            periodSeconds: 2
            timeoutSeconds: 2
          {{- if not .Values.maintenance }}
          startupProbe:
            httpGet: {path: /healthz, port: https, scheme: HTTPS}
            periodSeconds: 2
            timeoutSeconds: 2
            failureThreshold: {{ div .Values.startupSeconds 2 }}
          # A node without a majority passes this probe, because a restart would not help it.
          livenessProbe:
            httpGet: {path: /healthz, port: https, scheme: HTTPS}
            timeoutSeconds: 5
            failureThreshold: 6
          {{- end }}
          resources: {{- toYaml .Values.resources | nindent 12 }}
          # No mount has a subPath, because the kubelet would never update its files.
          volumeMounts:
            - {name: data, mountPath: /var/lib/penstock}
            - {name: dead-letters, mountPath: /var/lib/penstock-dlq}
            - {name: config, mountPath: /etc/penstock/config, readOnly: true}
            - {name: tls, mountPath: /etc/penstock/tls, readOnly: true}
            - {name: tokens, mountPath: /etc/penstock/tokens, readOnly: true}
            {{- if .Values.secrets.channels }}
            - {name: channels, mountPath: /etc/penstock/secrets, readOnly: true}
            {{- end }}
      volumes:
        - name: config
          configMap: {name: {{ .Release.Name | quote }}}
        - name: tls
          secret: {secretName: {{ .Values.secrets.tls | quote }}}
        - name: tokens
          secret:
            secretName: {{ .Values.secrets.tokens | quote }}
            items: [{key: tokens.yaml, path: tokens.yaml}]
        {{- with .Values.secrets.channels }}
        - name: channels
          secret: {secretName: {{ quote . }}}
        {{- end }}
  volumeClaimTemplates:
    - metadata: {name: data}
      spec: {{- include "penstock.claim" .Values.storage.data | nindent 8 }}
    - metadata: {name: dead-letters}
      spec: {{- include "penstock.claim" .Values.storage.deadLetters | nindent 8 }}
