{{- /* `helm test` logs in through the Service, and then makes a linearizable read on every member. */}}
{{- $secrets := pick (include "quorate.secretVolumes" . | fromYaml) "client" }}
apiVersion: v1
kind: Pod
metadata:
  name: {{ include "quorate.fullname" . }}-test
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "quorate.testLabels" . | nindent 4 }}
  annotations:
    helm.sh/hook: test
spec:
  restartPolicy: Never
  automountServiceAccountToken: false
  enableServiceLinks: false
  {{- pick (include "quorate.pod" . | fromYaml).spec "serviceAccountName" "securityContext"
    "imagePullSecrets" "nodeSelector" "tolerations" | toYaml | nindent 2 }}
  containers:
    - name: test
      image: {{ include "quorate.image" . | quote }}
      command: [etcdctl, endpoint, health, --cluster, --dial-timeout=30s, --command-timeout=30s]
      {{- pick (include "quorate.container" . | fromYaml) "imagePullPolicy" "securityContext"
        | toYaml | nindent 6 }}
      resources:
        requests: {cpu: 10m, memory: 32Mi}
        limits: {cpu: 500m, memory: 128Mi}
      env:
        - name: ETCDCTL_ENDPOINTS
          value: {{ include "quorate.scheme" .Values.tls.client }}://{{ include "quorate.serviceHost" . }}:{{ .Values.service.port }}
        {{- include "quorate.clientEnv" . | nindent 8 }}
  {{- with $secrets.client }}
      volumeMounts:
        - {name: client, mountPath: /etc/quorate/client, readOnly: true}
  volumes:
    - name: client
      secret: {secretName: {{ quote . }}, defaultMode: 288} # 0440
  {{- end }}
