{{/* Rejects combinations of values that the schema accepts. */}}
{{- define "quorate.checkValues" -}}
{{- $auth := .Values.auth }}
{{- if not (has (kindOf $auth.rootPassword) (list "string" "invalid")) }}
  {{- fail "auth.rootPassword was not read as text; quote it, or use --set-string" }}
{{- else if gt (len (default "" $auth.rootPassword)) 72 }}
  {{- fail "auth.rootPassword must have at most 72 bytes" }}
{{- else if and $auth.rootPassword $auth.existingSecret }}
  {{- fail "set only one of auth.rootPassword and auth.existingSecret" }}
{{- else if and (or $auth.rootPassword $auth.existingSecret) (not $auth.enabled) }}
  {{- fail "a root password needs auth.enabled=true" }}
{{- end }}
{{- /* The templates of a parent chart may read these values. They must not contradict ours. */}}
{{- $foreign := keys (pick .Values "name" "prefix" "timeout") (pick $auth "rbac" "tls") }}
{{- if and .Chart.IsRoot $foreign }}
  {{- fail (print "only a parent chart may set " (sortAlpha $foreign | join ", ") "; see docs/deploy/helm.md") }}
{{- else if ne (dig "rbac" "create" $auth.enabled $auth) $auth.enabled }}
  {{- fail "auth.enabled must equal the parent chart's auth.rbac.create" }}
{{- else if ne (dig "tls" "enabled" .Values.tls.client.enabled $auth) .Values.tls.client.enabled }}
  {{- fail "tls.client.enabled must equal the parent chart's auth.tls.enabled" }}
{{- end }}
{{- if eq (toString .Values.persistence.enabled) "false" }}
  {{- fail "persistence.enabled must be true: a restart of all pods would lose the data" }}
{{- end }}
{{- range $side, $tls := .Values.tls }}
  {{- $sources := compact (list $tls.existingSecret $tls.certManager.enabled $tls.autoTLS) }}
  {{- $hasDefaultKeys := deepEqual $tls.keys (dict "cert" "tls.crt" "key" "tls.key" "ca" "ca.crt") }}
  {{- if gt (len $sources) 1 }}
    {{- fail (printf "tls.%s has several certificate sources; choose one" $side) }}
  {{- else if and (or $sources $tls.requireCertificate) (not $tls.enabled) }}
    {{- fail (printf "the certificate settings need tls.%s.enabled=true" $side) }}
  {{- else if and $tls.certManager.issuerRef (not $tls.certManager.enabled) }}
    {{- fail (printf "an issuerRef needs tls.%s.certManager.enabled=true" $side) }}
  {{- else if not (or $sources $hasDefaultKeys) }}
    {{- fail (printf "other key names need tls.%s.existingSecret" $side) }}
  {{- else if and (or (eq $side "peer") $tls.requireCertificate) (not $tls.keys.ca) }}
    {{- fail (printf "verifying certificates needs tls.%s.keys.ca" $side) }}
  {{- end }}
{{- end }}
{{- with .Values.backup }}
  {{- $directory := print (default "" .url) "/" }}
  {{- $isMounted := and .existingClaim (hasPrefix "file:///backups/" $directory) }}
  {{- range $.Values.extraVolumeMounts }}
    {{- $prefix := print "file://" (trimSuffix "/" (toString .mountPath)) "/" }}
    {{- $isMounted = or $isMounted (hasPrefix $prefix $directory) }}
  {{- end }}
  {{- if and (or .restore .recipients .credentialsSecret) (not (or .url .existingClaim)) }}
    {{- fail "the backup settings need backup.url or backup.existingClaim" }}
  {{- else if and (hasPrefix "file:" $directory) (not $isMounted) }}
    {{- fail "backup.url is not on a shared volume; remove it, and set backup.existingClaim" }}
  {{- else if and .restore .recipients (not .identitySecret) }}
    {{- fail "restoring encrypted backups needs backup.identitySecret" }}
  {{- end }}
{{- end }}
{{- $config := .Values.config | default dict }}
{{- if and (eq (get $config "auto-compaction-mode" | toString) "revision")
  (get $config "auto-compaction-retention" | toString | regexMatch "[hms]$") }}
  {{- fail "compaction by revision needs a number in config.auto-compaction-retention" }}
{{- end }}
{{- $forbidden := dict
  "data-dir" "it would hide the data on the volume"
  "wal-dir" "the WAL must stay on the data volume"
  "initial-cluster-state" "the members manage their own membership"
  "config-file" "it would override all options of the chart"
  "force-new-cluster" "use `quorate recover` or recovery.state instead; see docs/deploy/helm.md"
  "read-replica" "every pod is a voting member" }}
{{- range $option, $reason := $forbidden }}
  {{- $variable := print "ETCD_" (upper $option | replace "-" "_") }}
  {{- if get $config $option }}
    {{- fail (printf "config.%s conflicts with the chart: %s" $option $reason) }}
  {{- end }}
  {{- range $.Values.extraEnv }}
    {{- if eq (toString .name) $variable }}
      {{- fail (printf "remove %s from extraEnv: %s" $variable $reason) }}
    {{- end }}
  {{- end }}
{{- end }}
{{- range .Values.extraEnv }}
  {{- if not (has (kindOf .value) (list "string" "invalid")) }}
    {{- fail (printf "the value of %s in extraEnv was not read as text; quote it" .name) }}
  {{- end }}
{{- end }}
{{- if ne (empty .Values.rollbackToEtcd.image) (empty .Values.rollbackToEtcd.version) }}
  {{- fail "set both rollbackToEtcd.image and rollbackToEtcd.version" }}
{{- end }}
{{- end }}

{{/*
Takes the root context and a container. Returns its variables as a JSON object, including those of
envFrom. A variable from a Secret has its reference as the value.
*/}}
{{- define "quorate.effectiveEnv" -}}
{{- $namespace := (first .).Release.Namespace }}
{{- $env := dict }}
{{- range $source := (last .).envFrom }}
  {{- $name := (or .secretRef .configMapRef).name }}
  {{- $found := lookup "v1" (empty .secretRef | ternary "ConfigMap" "Secret") $namespace $name }}
  {{- range $key, $value := $found.data }}
    {{- if $source.secretRef }}{{ $value = dict "secretKeyRef" (dict "name" $name "key" $key) }}{{ end }}
    {{- $_ := set $env (print (default "" $source.prefix) $key) $value }}
  {{- end }}
{{- end }}
{{- range (last .).env }}
  {{- $_ := set $env .name (or .valueFrom .value "") }}
{{- end }}
{{- toJson $env | replace "$(MY_POD_NAME)" "$(POD_NAME)" }}
{{- end }}

{{/*
Rejects an upgrade that does not fit the running StatefulSet. Kubernetes rejects only some of these,
and only after Helm has changed the Services and Secrets.
*/}}
{{- define "quorate.checkUpgrade" -}}
{{- $name := include "quorate.fullname" . }}
{{- $live := lookup "apps/v1" "StatefulSet" .Release.Namespace $name }}
{{- if $live }}
  {{- $env := include "quorate.effectiveEnv" (list . (first $live.spec.template.spec.containers)) | fromJson }}
  {{- $url := get $env "ETCD_INITIAL_ADVERTISE_PEER_URLS" }}
  {{- if ne $url (include "quorate.peerURL" .) }}
    {{- fail (printf "the peer URL must remain %s; check tls.peer.enabled and clusterDomain" $url) }}
  {{- end }}
  {{- $selector := $live.spec.selector.matchLabels }}
  {{- if not (include "quorate.selectorLabels" . | fromYaml | deepEqual $selector) }}
    {{- fail (print "the selector must remain " (toJson $selector)
      "; check nameOverride and extraSelectorLabels") }}
  {{- end }}
  {{- if hasKey $env "MY_STS_NAME" }}
    {{- include "quorate.checkAdoption" (list . $live.spec $env) }}
  {{- else }}
    {{- $size := (first $live.spec.volumeClaimTemplates).spec.resources.requests.storage }}
    {{- $count := int .Values.replicaCount }}
    {{- if ne (include "quorate.bytes" $size) (include "quorate.bytes" .Values.persistence.size) }}
      {{- fail (print "persistence.size must remain " $size
        " while the StatefulSet exists; see \"Grow the volumes\" in docs/deploy/helm.md") }}
    {{- else if and $count (lt $count (int $live.spec.replicas))
      (ne (dig "annotations" "checksum/pod" "" $live.metadata) (include "quorate.pod" . | sha256sum)) }}
      {{- fail (print "this would restart pods during a scale-down; first upgrade with replicaCount="
        $live.spec.replicas ", and lower it when all pods are ready") }}
    {{- end }}
  {{- end }}
{{- else if and .Release.IsUpgrade .Chart.IsRoot }}
  {{- range (lookup "apps/v1" "StatefulSet" .Release.Namespace "").items }}
    {{- if eq (dig "annotations" "meta.helm.sh/release-name" "" .metadata) $.Release.Name }}
      {{- fail (print "this would replace " .metadata.name " with the empty cluster " $name
        "; set fullnameOverride=" .metadata.name
        ", and use values-bitnami.yaml for a release that Bitnami's chart created") }}
    {{- end }}
  {{- end }}
{{- end }}
{{- end }}
