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
  "force-new-cluster" "use recovery.state instead; see docs/helm.md"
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

{{/* The variables of a StatefulSet's first container, as a JSON object. */}}
{{- define "quorate.liveEnv" -}}
{{- $env := dict -}}
{{- range (first .spec.template.spec.containers).env -}}
  {{- $_ := set $env .name (default "" .value) -}}
{{- end -}}
{{ toJson $env }}
{{- end }}

{{/*
Rejects an upgrade that does not fit the running StatefulSet. Kubernetes rejects only some of these,
and only after Helm has changed the Services and Secrets.
*/}}
{{- define "quorate.checkUpgrade" -}}
{{- $name := include "quorate.fullname" . }}
{{- $live := lookup "apps/v1" "StatefulSet" .Release.Namespace $name }}
{{- if $live }}
  {{- $env := include "quorate.liveEnv" $live | fromJson }}
  {{- $url := get $env "ETCD_INITIAL_ADVERTISE_PEER_URLS" | replace "MY_POD_NAME" "POD_NAME" }}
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

{{/* Takes the root context, and the spec and variables of Bitnami's StatefulSet. */}}
{{- define "quorate.checkAdoption" -}}
{{- $values := (first .).Values }}
{{- $spec := index . 1 }}
{{- $env := last . }}
{{- $container := first $spec.template.spec.containers }}
{{- if not $spec.volumeClaimTemplates }}
  {{- fail "this release has no persistent volumes; copy its data to a new release instead" }}
{{- else if ($container.lifecycle).preStop }}
  {{- fail (print "a preStop hook may remove each member as it stops; first upgrade with Bitnami's "
    "chart and removeMemberOnContainerTermination=false") }}
{{- else if or (ne (get $env "ETCD_DATA_DIR") "/bitnami/etcd/data") $env.ETCD_WAL_DIR }}
  {{- fail "adoption needs the data and the WAL in /bitnami/etcd/data" }}
{{- else if $env.ETCD_CONFIG_FILE }}
  {{- fail (print "a configuration file may override the data directory and URLs; first move its "
    "options to extraEnvVars with Bitnami's chart") }}
{{- else if ne $spec.podManagementPolicy "Parallel" }}
  {{- fail "adoption needs podManagementPolicy=Parallel; see docs/helm.md" }}
{{- end }}
{{- $claim := (first $spec.volumeClaimTemplates).spec }}
{{- $class := hasKey $claim "storageClassName" | ternary (default "-" $claim.storageClassName) "" }}
{{- $user := $values.podSecurityContext.runAsUser }}
{{- $hasPassword := or (hasKey $env "ETCD_ROOT_PASSWORD") (hasKey $env "ETCD_ROOT_PASSWORD_FILE") }}
{{- $changes := list }}
{{- /* Each row has the name of a value, its setting, and the setting that the release needs. */}}
{{- range list
  (list "replicaCount" (int $values.replicaCount) $spec.replicas)
  (list "persistence.size" $values.persistence.size $claim.resources.requests.storage)
  (list "persistence.storageClass" (include "quorate.storageClass" (first .)) $class)
  (list "podSecurityContext.runAsUser" (int $user)
    (($container.securityContext).runAsUser | default $user | int))
  (list "auth.enabled" $values.auth.enabled $hasPassword)
  (list "tls.client.enabled" $values.tls.client.enabled
    (get $env "ETCD_LISTEN_CLIENT_URLS" | hasPrefix "https"))
  (list "tls.client.requireCertificate" $values.tls.client.requireCertificate
    (hasKey $env "ETCD_TRUSTED_CA_FILE"))
  (list "tls.peer.autoTLS" $values.tls.peer.autoTLS (hasKey $env "ETCD_PEER_AUTO_TLS")) }}
  {{- if ne (toString (index . 1)) (toString (last .)) }}
    {{- $changes = append $changes (printf "%s=%v" (first .) (last .)) }}
  {{- end }}
{{- end }}
{{- range $side, $variable := dict "client" "ETCD_CERT_FILE" "peer" "ETCD_PEER_CERT_FILE" }}
  {{- if and (hasKey $env $variable) (not (get $values.tls $side).existingSecret) }}
    {{- $changes = append $changes (printf "tls.%s.existingSecret" $side) }}
  {{- end }}
{{- end }}
{{- range list "quota-backend-bytes" "auto-compaction-mode" "auto-compaction-retention" }}
  {{- $live := get $env (print "ETCD_" (upper . | replace "-" "_")) }}
  {{- if and $live (ne $live (get $values.config . | toJson | trimAll "\"")) }}
    {{- $changes = append $changes (printf "config.%s=%s" . $live) }}
  {{- end }}
{{- end }}
{{- /* The default limit must not replace a higher one. */}}
{{- $memory := dig "resources" "limits" "memory" "null" $container }}
{{- $isDefault := eq (toString (($values.resources).limits).memory) "1Gi" }}
{{- if and $isDefault (not (regexMatch "^([0-9]{1,3}Mi?|1Gi?)$" $memory)) }}
  {{- $changes = append $changes (print "resources.limits.memory=" $memory) }}
{{- end }}
{{- $release := (first .).Release }}
{{- $name := include "quorate.fullname" (first .) }}
{{- $policy := lookup "networking.k8s.io/v1" "NetworkPolicy" $release.Namespace $name }}
{{- /* Bitnami's first rule covers the client port. */}}
{{- with ($policy.spec).ingress }}
  {{- if and (first .).from $values.networkPolicy.enabled (not $values.networkPolicy.clientsFrom) }}
    {{- $changes = append $changes "networkPolicy.clientsFrom" }}
  {{- end }}
{{- end }}
{{- range $spec.template.spec.volumes }}
  {{- with (.persistentVolumeClaim).claimName }}
    {{- $found := lookup "v1" "PersistentVolumeClaim" $release.Namespace . }}
    {{- $annotations := dig "metadata" "annotations" dict $found }}
    {{- if and (eq (get $annotations "meta.helm.sh/release-name") $release.Name)
      (ne (get $annotations "helm.sh/resource-policy") "keep") }}
      {{- fail (print "Helm would delete a volume; first run `kubectl -n " $release.Namespace
        " annotate pvc " . " helm.sh/resource-policy=keep`") }}
    {{- end }}
  {{- end }}
{{- end }}
{{- with $changes }}
  {{- fail (print "to adopt this release, set " (join "," .)) }}
{{- end }}
{{- end }}
