{{/*
Sets the values that decide how clients reach the members, where the user has left them unset.

A new release gets TLS for its password, and admits only its namespace. An existing one keeps its
TLS and its sources. If a default might expose a password or cut off clients, the user must choose:
the result has one line for each such value. Where Helm cannot read the cluster, the release may have
clients anywhere, so it admits them all.
*/}}
{{- define "quorate.resolveAccess" -}}
{{- $name := include "quorate.fullname" . }}
{{- $namespace := .Release.Namespace }}
{{- $live := lookup "apps/v1" "StatefulSet" $namespace $name }}
{{- $hasExisted := or $live (lookup "v1" "Service" $namespace $name)
  (lookup "v1" "PersistentVolumeClaim" $namespace (print "data-" $name "-0")) }}
{{- /* Even an empty list is an object, except where Helm cannot read the cluster. */}}
{{- $isVisible := or $hasExisted (lookup "v1" "Secret" $namespace "") | empty | not }}
{{- $isNew := and $isVisible (empty $hasExisted) }}

{{- $open := include "quorate.resolveClientTLS" (list . $live $isNew) }}
{{- $open }}
{{- if $isVisible }}
  {{- include "quorate.resolveSources" (list . $isNew) }}
{{- else if $open }}
`helm template` and --dry-run cannot tell a new release from an upgrade; --dry-run=server can.
{{- end }}
{{- end }}

{{/* Takes the root context, the running StatefulSet, and whether the release is known to be new. */}}
{{- define "quorate.resolveClientTLS" -}}
{{- $root := first . }}
{{- $live := index . 1 }}
{{- $values := $root.Values }}
{{- if kindIs "invalid" $values.tls.client.enabled }}
  {{- $hasPassword := or $values.auth.enabled (get (default dict $values.config) "root-password-file") }}
  {{- range $values.extraEnv }}
    {{- $hasPassword = or $hasPassword (toString .name | hasPrefix "ETCD_ROOT_PASSWORD") }}
  {{- end }}

  {{- $usesTLS := false }}
  {{- if $live }}
    {{- $env := include "quorate.effectiveEnv" (list $root (first $live.spec.template.spec.containers)) | fromJson }}
    {{- $usesTLS = get $env "ETCD_LISTEN_CLIENT_URLS" | toString | hasPrefix "https" }}
  {{- else if lookup "v1" "Secret" $root.Release.Namespace (print (include "quorate.fullname" $root) "-client-tls") }}
    {{- $usesTLS = true }}
  {{- /* A parent chart configures its own clients, which may not expect TLS. */}}
  {{- else if and $hasPassword (last .) $root.Chart.IsRoot }}
    {{- $usesTLS = true }}
  {{- end }}
  {{- $_ := set $values.tls.client "enabled" $usesTLS }}

  {{- if and $hasPassword (not $usesTLS) }}
  tls.client.enabled: true encrypts the password, and cuts off http:// clients; false sends it in plaintext
  {{- end }}
{{- end }}
{{- end }}

{{/* Takes the root context, and whether the release is known to be new. */}}
{{- define "quorate.resolveSources" -}}
{{- $root := first . }}
{{- $values := $root.Values }}
{{- $policy := $values.networkPolicy }}
{{- if $policy.enabled }}
  {{- $live := lookup "networking.k8s.io/v1" "NetworkPolicy" $root.Release.Namespace (include "quorate.fullname" $root) }}
  {{- $sources := include "quorate.policySources" (list $root (default dict $live.spec)) | fromJson }}
  {{- $ownNamespace := list (dict "podSelector" dict) }}

  {{- /* Each row has a value, its port, and the setting that invites connections from elsewhere. */}}
  {{- $isExposed := or (ne (default "ClusterIP" $values.service.type) "ClusterIP") $values.service.externalIPs }}
  {{- range list
    (list "clientsFrom" "2379" (and $isExposed "the Service is for clients outside the cluster"))
    (list "metricsFrom" "2381" (and (($values.metrics).serviceMonitor).enabled "Prometheus may run in another namespace")) }}
    {{- $value := first . }}
    {{- if not (kindIs "invalid" (index $policy $value)) }}{{ continue }}{{ end }}

    {{- /* Bitnami's chart serves metrics on the client port. */}}
    {{- $peers := get $sources (index . 1) | default (get $sources "2379") | default $ownNamespace }}
    {{- $_ := set $policy $value (has dict $peers | ternary list $peers) }}

    {{- $advice := print $value ": [{podSelector: {}}] admits only the release's namespace; [] admits everything" }}
    {{- if not (or $live (last $)) }}
  networkPolicy.{{ $advice }}
    {{- else if and (last .) (deepEqual $peers $ownNamespace) }}
  networkPolicy.{{ $advice }} ({{ last . }})
    {{- end }}
  {{- end }}
{{- end }}
{{- end }}

{{/*
Takes the root context and a NetworkPolicy's spec. Returns a JSON object with the peers that may reach
the ports 2379 and 2381, apart from the release's own pods. The empty peer stands for all sources.
*/}}
{{- define "quorate.policySources" -}}
{{- $root := first . }}
{{- $names := list (include "quorate.name" $root) (print (include "quorate.name" $root | trunc 58) "-test") }}
{{- $sources := dict "2379" list "2381" list }}
{{- range $rule := (last .).ingress }}
  {{- range .ports | default (list (dict "port" 2379)) }}
    {{- $port := toString .port | replace "client" "2379" }}
    {{- range $rule.from | default (list dict) }}
      {{- $labels := dig "podSelector" "matchLabels" dict . }}
      {{- $isOwn := and (not (hasKey . "namespaceSelector")) (has (get $labels "app.kubernetes.io/name") $names)
        (eq (get $labels "app.kubernetes.io/instance") $root.Release.Name) }}
      {{- if and (hasKey $sources $port) (not $isOwn) }}
        {{- $_ := set $sources $port (append (get $sources $port) . | uniq) }}
      {{- end }}
    {{- end }}
  {{- end }}
{{- end }}
{{- toJson $sources }}
{{- end }}
