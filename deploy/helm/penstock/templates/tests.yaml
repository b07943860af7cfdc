{{- /*
The pods of helm test. The image has no shell, so each pod runs one command. They cannot change the cluster: they
have only a viewer's token, and mount no claim of a node.
*/}}
{{- $tests := list
  (dict "name" "ready" "args" (list "health" "--ready" "--wait" "1m"))
  (dict "name" "ledger" "args" (list "ledger"))
  (dict "name" "fsync" "args" (list "drill" "fsync" "/var/lib/penstock" "--limit" .Values.test.fsyncLimit))
}}
{{- range $order, $test := $tests }}
---
apiVersion: v1
kind: Pod
metadata:
  name: {{ $.Release.Name }}-test-{{ $test.name }}
  namespace: {{ $.Release.Namespace | quote }}
  labels: {{- include "penstock.podLabels" (list $ "test") | nindent 4 }}
  annotations:
    helm.sh/hook: test
    helm.sh/hook-weight: {{ quote $order }}
    # The pod stays until the next run, so that helm test --logs can read its output.
    helm.sh/hook-delete-policy: before-hook-creation
spec:
  {{- include "penstock.pod" $ | nindent 2 }}
  restartPolicy: Never
  activeDeadlineSeconds: 300
  containers:
    - name: test
      {{- include "penstock.container" $ | nindent 6 }}
      args: {{ toJson $test.args }}
      resources:
        requests: {cpu: 100m, memory: 128Mi}
        limits: {cpu: "1", memory: 128Mi}
  {{- if eq $test.name "fsync" }}
      volumeMounts:
        - {name: probe, mountPath: /var/lib/penstock}
  volumes:
    # Kubernetes creates this claim with the pod, and deletes it with the pod.
    - name: probe
      ephemeral:
        volumeClaimTemplate:
          spec: {{- include "penstock.claim" (merge (dict "size" $.Values.test.claimSize) $.Values.storage.data) | nindent 12 }}
  {{- else }}
      env:
        - {name: PENSTOCK_ADDR, value: {{ include "penstock.addresses" (list $ 7070) | quote }}}
        - {name: PENSTOCK_CA, value: /etc/penstock/tls/ca.pem}
        - {name: PENSTOCK_TOKEN_FILE, value: /etc/penstock/tokens/viewer.token}
      volumeMounts:
        - {name: tls, mountPath: /etc/penstock/tls, readOnly: true}
        - {name: tokens, mountPath: /etc/penstock/tokens, readOnly: true}
  volumes:
    - name: tls
      secret:
        secretName: {{ $.Values.secrets.tls | quote }}
        items: [{key: ca.pem, path: ca.pem}]
    - name: tokens
      secret:
        secretName: {{ $.Values.secrets.tokens | quote }}
        items: [{key: viewer.token, path: viewer.token}]
  {{- end }}
{{- end }}
