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
      labels: {{- include "penstock.podLabels" (list . "node") | nindent 8 }}
      annotations:
        {{- include "penstock.configAnnotation" . | nindent 8 }}
        {{- with omit (.Values.podAnnotations | default dict) "penstock/config" }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
    spec:
      {{- include "penstock.pod" . | nindent 6 }}
      {{- with include "penstock.serviceAccount" . }}
      serviceAccountName: {{ quote . }}
      {{- end }}
      terminationGracePeriodSeconds: {{ add (include "penstock.drainDelay" .) .Values.drainSeconds 10 }}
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
            - {name: PENSTOCK_DRAIN_DELAY, value: "{{ include "penstock.drainDelay" . }}s"}
            {{- include "penstock.env" . | nindent 12 }}
          ports:
            - {name: https, containerPort: 7070}
            {{- if (.Values.queues).enabled }}
            - {name: sqs, containerPort: 7075}
            {{- end }}
            - {name: raft, containerPort: 7071}
            - {name: gossip, containerPort: 7072}
            - {name: gossip-udp, containerPort: 7072, protocol: UDP}
          readinessProbe:
            httpGet:
              path: /readyz
              port: https
              scheme: HTTPS
              # While this pod copies history that only one other pod has, the disruption budget must protect that pod.
              httpHeaders: [{name: Penstock-Await, value: history}]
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
          volumeMounts:
            - {name: data, mountPath: /var/lib/penstock}
            - {name: dead-letters, mountPath: /var/lib/penstock-dlq}
            {{- include "penstock.mounts" . | nindent 12 }}
      volumes: {{- include "penstock.volumes" . | nindent 8 }}
  volumeClaimTemplates:
    - metadata: {name: data}
      spec: {{- include "penstock.claim" .Values.storage.data | nindent 8 }}
    - metadata: {name: dead-letters}
      spec: {{- include "penstock.claim" .Values.storage.deadLetters | nindent 8 }}
