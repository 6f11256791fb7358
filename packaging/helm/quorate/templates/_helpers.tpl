{{- define "quorate.name" -}}
{{- .Values.nameOverride | default .Chart.Name -}}
{{- end }}

{{/* At most 52 characters, because the pods' revision label adds 11. */}}
{{- define "quorate.fullname" -}}
{{- $name := include "quorate.name" . -}}
{{- $joined := printf "%s-%s" .Release.Name $name -}}
{{- $default := contains $name .Release.Name | ternary .Release.Name $joined -}}
{{- .Values.fullnameOverride | default $default | trunc 52 | trimSuffix "-" -}}
{{- end }}

{{- define "quorate.headless" -}}
{{ include "quorate.fullname" . }}-headless
{{- end }}

{{/* The DNS domain of the pods. */}}
{{- define "quorate.domain" -}}
{{ include "quorate.headless" . }}.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}
{{- end }}

{{- define "quorate.serviceHost" -}}
{{ include "quorate.fullname" . }}.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}
{{- end }}

{{/* Takes tls.client or tls.peer. */}}
{{- define "quorate.scheme" -}}
{{ ternary "https" "http" .enabled }}
{{- end }}

{{- define "quorate.peerURL" -}}
{{ include "quorate.scheme" .Values.tls.peer }}://$(POD_NAME).{{ include "quorate.domain" . }}:2380
{{- end }}

{{- define "quorate.selectorLabels" -}}
app.kubernetes.io/name: {{ include "quorate.name" . | quote }}
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- range $key, $value := .Values.extraSelectorLabels }}
{{ $key }}: {{ quote $value }}
{{- end }}
{{- end }}

{{/* The pod of `helm test`, which the members' selector must not match. */}}
{{- define "quorate.testLabels" -}}
app.kubernetes.io/name: {{ include "quorate.name" . | trunc 58 }}-test
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end }}

{{/* Takes a size. The API server rewrites sizes, for example 1024Mi as 1Gi. */}}
{{- define "quorate.bytes" -}}
{{- $units := dict "" 1 "m" 0.001 "k" 1e3 "M" 1e6 "G" 1e9 "T" 1e12
  "Ki" 1024 "Mi" 1048576 "Gi" 1073741824 "Ti" 1099511627776 -}}
{{ mulf (regexFind "^[0-9.]+" .) (regexFind "[a-zA-Z]*$" . | get $units) | ceil | int64 }}
{{- end }}

{{/* Takes the root context, a suffix for the name, and optionally a map of further labels. */}}
{{- define "quorate.metadata" -}}
{{- $root := first . -}}
{{- $labels := dict
  "app.kubernetes.io/version" ($root.Chart.AppVersion | replace "+" "_")
  "app.kubernetes.io/managed-by" $root.Release.Service
  "helm.sh/chart" (printf "%s-%s" $root.Chart.Name $root.Chart.Version | replace "+" "_") -}}
{{- $_ := merge $labels (include "quorate.selectorLabels" $root | fromYaml) -}}
{{- range slice . 2 }}{{ $_ = merge $labels (default dict .) }}{{ end -}}
name: {{ print (include "quorate.fullname" $root) (index . 1) | quote }}
namespace: {{ $root.Release.Namespace | quote }}
labels: {{- toYaml $labels | nindent 2 }}
{{- end }}

{{- define "quorate.image" -}}
{{- with (.Values.global).imageRegistry }}{{ trimSuffix "/" . }}/{{ end -}}
{{ .Values.image.repository }}:{{ .Values.image.tag | default .Chart.AppVersion }}
{{- with .Values.image.digest }}@{{ . }}{{ end -}}
{{- end }}

{{- define "quorate.serviceAccount" -}}
{{ .Values.serviceAccount.name | default (include "quorate.fullname" .) }}
{{- end }}

{{- define "quorate.passwordSecret" -}}
{{ .Values.auth.existingSecret | default (include "quorate.fullname" .) }}
{{- end }}

{{- define "quorate.storageClass" -}}
{{- $global := (.Values.global).storageClass | default (.Values.global).defaultStorageClass -}}
{{ .Values.persistence.storageClass | default $global | default "" }}
{{- end }}

{{- define "quorate.backupURL" -}}
{{- if .Values.backup.url }}{{ .Values.backup.url }}
{{- else if .Values.backup.existingClaim }}file:///backups/{{ include "quorate.fullname" . }}
{{- end }}
{{- end }}

{{/* Takes the root context and "client" or "peer". Empty if that side needs no Secret. */}}
{{- define "quorate.tlsSecret" -}}
{{- $root := first . -}}
{{- $tls := get $root.Values.tls (last .) -}}
{{- if and $tls.enabled (not $tls.autoTLS) -}}
{{- $suffix := ternary "cert" "tls" $tls.certManager.enabled -}}
{{ $tls.existingSecret | default (list (include "quorate.fullname" $root) (last .) $suffix | join "-") }}
{{- end }}
{{- end }}

{{/* Takes the same arguments. Returns the certificate's names as a JSON array. */}}
{{- define "quorate.dnsNames" -}}
{{- $root := first . -}}
{{- $names := list (print "*." (include "quorate.domain" $root)) -}}
{{- if eq (last .) "client" -}}
  {{- $service := include "quorate.fullname" $root -}}
  {{- $qualified := printf "%s.%s" $service $root.Release.Namespace -}}
  {{- $names = concat $names ($root.Values.tls.client.extraDnsNames | default list) (list
    $service $qualified (print $qualified ".svc") (include "quorate.serviceHost" $root)
    "localhost") -}}
{{- end -}}
{{ toJson $names }}
{{- end }}
