{{- /*
Takes the root context, a suffix for the name, the data, and whether it is immutable.

The Secrets outlive the release, as its volumes do. Generated ones are immutable: `helm template`
cannot look them up, and applying its output again must fail rather than replace them.
*/}}
{{- define "quorate.secret" }}
---
apiVersion: v1
kind: Secret
metadata:
  {{- include "quorate.metadata" (slice . 0 2) | nindent 2 }}
  annotations:
    helm.sh/resource-policy: keep
type: Opaque
data: {{- index . 2 | toYaml | nindent 2 }}
{{- if last . }}
immutable: true
{{- end }}
{{- end }}

{{- $name := include "quorate.fullname" . }}
{{- $namespace := .Release.Namespace }}
{{- $auth := .Values.auth }}

{{- if and $auth.enabled (not $auth.existingSecret) }}
  {{- $live := lookup "v1" "Secret" $namespace $name }}
  {{- $stored := dig "data" $auth.passwordKey "" $live }}
  {{- /* --set-file includes the line ending. */}}
  {{- $given := regexReplaceAll "[\r\n]+$" (default "" $auth.rootPassword | toString) "" | b64enc }}
  {{- $known := or $given $stored }}
  {{- if and $given $stored (ne $given $stored) }}
    {{- fail (print "auth.rootPassword differs from the Secret " $name ". To change the password, "
      "run `etcdctl user passwd root`, delete that Secret, and repeat this command") }}
  {{- else if and (not $known)
    (or .Values.backup.restore (lookup "v1" "PersistentVolumeClaim" $namespace (print "data-" $name "-0"))) }}
    {{- fail (print "existing volumes and backups keep their root password, but the Secret " $name
      " has no " $auth.passwordKey "; set auth.rootPassword or auth.existingSecret") }}
  {{- end }}
  {{- $data := dict $auth.passwordKey ($known | default (randAlphaNum 32 | b64enc)) }}
  {{- include "quorate.secret" (list . "" $data (or $live.immutable (not $known))) }}
{{- end }}

{{- if and $auth.jwt.enabled (not $auth.jwt.existingSecret) }}
  {{- $live := lookup "v1" "Secret" $namespace (print $name "-jwt-token") }}
  {{- $data := $live.data }}
  {{- if not $live }}
    {{- $data = dict "jwt-token.pem" (genPrivateKey "rsa" | b64enc) }}
  {{- end }}
  {{- include "quorate.secret" (list . "-jwt-token" $data (or $live.immutable (not $live))) }}
{{- end }}

{{- range $side, $tls := .Values.tls }}
  {{- if and $tls.enabled (not (or $tls.existingSecret $tls.certManager.enabled $tls.autoTLS)) }}
    {{- $suffix := printf "-%s-tls" $side }}
    {{- $data := (lookup "v1" "Secret" $namespace (print $name $suffix)).data }}
    {{- if not $data }}
      {{- /* The CA's key is discarded, so it never signs another certificate. */}}
      {{- $ca := genCAWithKey (printf "%s-%s-ca" $name $side) 3650 (genPrivateKey "ecdsa") }}
      {{- $names := include "quorate.dnsNames" (list $ $side) | fromJsonArray }}
      {{- $leaf := genSignedCertWithKey (print $name "-" $side) nil $names 3650 $ca (genPrivateKey "ecdsa") }}
      {{- $data = dict "ca.crt" (b64enc $ca.Cert) "tls.crt" (b64enc $leaf.Cert) "tls.key" (b64enc $leaf.Key) }}
    {{- end }}
    {{- include "quorate.secret" (list $ $suffix $data true) }}
  {{- end }}
{{- end }}
