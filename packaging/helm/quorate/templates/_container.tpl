{{/*
Server options that the chart manages, by flag name. None depends on replicaCount, so scaling
restarts no pod.
*/}}
{{- define "quorate.options" -}}
{{- $client := .Values.tls.client -}}
{{- $peer := .Values.tls.peer -}}
{{- $domain := include "quorate.domain" . -}}
name: $(POD_NAME)
{{- /* Below the volume's root, which may hold lost+found. Bitnami's volumes have this layout. */}}
data-dir: /var/lib/etcd/data
listen-client-urls: {{ include "quorate.scheme" $client }}://0.0.0.0:2379
listen-peer-urls: {{ include "quorate.scheme" $peer }}://0.0.0.0:2380
listen-metrics-urls: http://0.0.0.0:2381
advertise-client-urls: {{ include "quorate.scheme" $client }}://$(POD_NAME).{{ $domain }}:2379
initial-advertise-peer-urls: {{ include "quorate.peerURL" . }}
{{- if .Values.rollbackToEtcd.image }}
initial-cluster-state: existing
{{- else }}
initial-cluster-state: auto
kubernetes-statefulset: {{ include "quorate.fullname" . | quote }}
{{- end }}
{{- if .Values.auth.enabled }}
{{- /* An empty file stops the member, whereas an empty variable would leave it open. */}}
root-password-file: /etc/quorate/auth/{{ .Values.auth.passwordKey }}
{{- end }}
{{- if .Values.auth.jwt.enabled }}
auth-token: jwt,priv-key=/etc/quorate/jwt/jwt-token.pem,sign-method=RS256,ttl={{ .Values.auth.jwt.ttl }}
{{- end }}
{{- if $client.enabled }}
cert-file: /etc/quorate/client/{{ $client.keys.cert }}
key-file: /etc/quorate/client/{{ $client.keys.key }}
{{- end }}
{{- if $client.requireCertificate }}
client-cert-auth: "true"
trusted-ca-file: /etc/quorate/client/{{ $client.keys.ca }}
{{- end }}
{{- if $peer.autoTLS }}
peer-auto-tls: "true"
{{- else if $peer.enabled }}
peer-cert-file: /etc/quorate/peer/{{ $peer.keys.cert }}
peer-key-file: /etc/quorate/peer/{{ $peer.keys.key }}
peer-trusted-ca-file: /etc/quorate/peer/{{ $peer.keys.ca }}
peer-client-cert-auth: "true"
{{- /*
Matching a peer's address against a wildcard needs reverse DNS, which lags behind new pods.
Require a member's name in the certificate instead; all pods share that certificate.
*/}}
peer-skip-client-san-verification: "true"
peer-cert-allowed-hostname: {{ include "quorate.fullname" . }}-0.{{ $domain }}
{{- end }}
{{- with include "quorate.backupURL" . }}
backup-url: {{ replace "$" "$$" . | quote }}
{{- end }}
{{- with .Values.backup.recipients }}
backup-recipients: {{ join "," . | quote }}
{{- end }}
{{- if .Values.backup.restore }}
auto-restore: "true"
{{- if .Values.backup.identitySecret }}
auto-restore-identity-file: /etc/quorate/identity/key.txt
{{- end }}
{{- end }}
{{- end }}

{{/* The Secrets to mount, by directory name below /etc/quorate. */}}
{{- define "quorate.secretVolumes" -}}
{{- if .Values.auth.enabled }}
auth: {{ include "quorate.passwordSecret" . | quote }}
{{- end }}
{{- range $side := list "client" "peer" }}
{{- with include "quorate.tlsSecret" (list $ $side) }}
{{ $side }}: {{ quote . }}
{{- end }}
{{- end }}
{{- if .Values.auth.jwt.enabled }}
{{- $generated := print (include "quorate.fullname" .) "-jwt-token" }}
jwt: {{ .Values.auth.jwt.existingSecret | default $generated | quote }}
{{- end }}
{{- with .Values.backup.identitySecret }}
identity: {{ quote . }}
{{- end }}
{{- end }}

{{/* The credentials of etcdctl. */}}
{{- define "quorate.clientEnv" -}}
{{- if .Values.auth.enabled }}
- name: CLI_PASSWORD
  valueFrom:
    secretKeyRef:
      name: {{ include "quorate.passwordSecret" . | quote }}
      key: {{ .Values.auth.passwordKey | quote }}
- name: ETCDCTL_USER
  value: root:$(CLI_PASSWORD)
{{- end }}
{{- $client := .Values.tls.client }}
{{- if $client.enabled }}
{{- with $client.keys.ca }}
- name: ETCDCTL_CACERT
  value: /etc/quorate/client/{{ . }}
{{- end }}
{{- end }}
{{- if $client.requireCertificate }}
- name: ETCDCTL_CERT
  value: /etc/quorate/client/{{ $client.keys.cert }}
- name: ETCDCTL_KEY
  value: /etc/quorate/client/{{ $client.keys.key }}
{{- end }}
{{- end }}

{{/*
The fields that all containers share. Options are environment variables, so that commands under
`kubectl exec` see them too.
*/}}
{{- define "quorate.container" -}}
{{- $options := include "quorate.options" . | fromYaml -}}
{{- range $name, $value := .Values.config }}
  {{- if hasKey $options $name }}
    {{- fail (printf "config.%s conflicts with an option that the chart sets; remove it" $name) }}
  {{- else if kindIs "string" $value }}
    {{- $_ := set $options $name (replace "$" "$$" $value) }}
  {{- else if not (kindIs "invalid" $value) }}
    {{- /* toString would print large numbers with an exponent. */}}
    {{- $_ := set $options $name (toJson $value) }}
  {{- end }}
{{- end }}
{{- /* With --reuse-values, Helm 4 keeps a null, which Kubernetes reads as a quantity of 0. */}}
{{- range $quantities := pick (.Values.resources | default dict) "requests" "limits" }}
  {{- range $name, $quantity := $quantities }}
    {{- if kindIs "invalid" $quantity }}{{ $_ := unset $quantities $name }}{{ end }}
  {{- end }}
{{- end -}}
imagePullPolicy: {{ .Values.image.pullPolicy }}
securityContext: {{- toYaml .Values.securityContext | nindent 2 }}
resources: {{- toYaml .Values.resources | nindent 2 }}
terminationMessagePolicy: FallbackToLogsOnError
env:
  - name: POD_NAME
    valueFrom:
      fieldRef: {fieldPath: metadata.name}
  {{- range $name, $value := $options }}
  - name: ETCD_{{ $name | upper | replace "-" "_" }}
    value: {{ quote $value }}
  {{- end }}
  {{- if .Values.tls.client.enabled }}
  - name: ETCDCTL_ENDPOINTS
    value: $(ETCD_ADVERTISE_CLIENT_URLS)
  {{- end }}
  {{- include "quorate.clientEnv" . | nindent 2 }}
  - name: TMPDIR
    value: /tmp
  {{- with .Values.extraEnv }}{{ toYaml . | nindent 2 }}{{ end }}
{{- with .Values.backup.credentialsSecret }}
envFrom:
  - secretRef: {name: {{ quote . }}}
{{- end }}
volumeMounts:
  - {name: data, mountPath: /var/lib/etcd}
  - {name: tmp, mountPath: /tmp}
  {{- range $name, $_ := include "quorate.secretVolumes" . | fromYaml }}
  - {name: {{ $name }}, mountPath: /etc/quorate/{{ $name }}, readOnly: true}
  {{- end }}
  {{- if .Values.backup.existingClaim }}
  - {name: backups, mountPath: /backups}
  {{- end }}
  {{- with .Values.extraVolumeMounts }}{{ toYaml . | nindent 2 }}{{ end }}
{{- end }}
