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
  {{- fail "adoption needs podManagementPolicy=Parallel; see docs/deploy/helm.md" }}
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
{{- /* The default limit must not apply to a member that had none. */}}
{{- if and (eq (toString (($values.resources).limits).memory) "1Gi")
  (not (($container.resources).limits).memory) }}
  {{- $changes = append $changes "resources.limits.memory=null" }}
{{- end }}
{{- $release := (first .).Release }}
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
{{- include "quorate.checkLosses" (first .) }}
{{- end }}

{{/* Names every object and field of the release that this chart would not keep. */}}
{{- define "quorate.checkLosses" -}}
{{- $rules := .Files.Get "files/adoption.yaml" | fromYaml }}
{{- $kept := dict }}
{{- range list "certificates" "monitoring" "networkpolicy" "pdb" "rbac" "secrets" "services" "statefulset" }}
  {{- range include (printf "%s/%s.yaml" $.Template.BasePath .) $ | splitList "\n---\n" }}
    {{- with fromYaml . }}{{ include "quorate.fields" (list $ $rules $kept .) }}{{ end }}
  {{- end }}
{{- end }}
{{- $live := dict }}
{{- range $api, $kinds := $rules.kinds }}
  {{- range $kind := $kinds }}
    {{- if not ($.Capabilities.APIVersions.Has (print $api "/" $kind)) }}{{ continue }}{{ end }}
    {{- range (lookup $api $kind $.Release.Namespace "").items }}
      {{- $id := print $kind "/" .metadata.name }}
      {{- if hasKey $kept $id }}
        {{- include "quorate.fields" (list $ $rules $live .) }}
      {{- else if and (eq (dig "annotations" "meta.helm.sh/release-name" "" .metadata) $.Release.Name)
        (ne (dig "annotations" "helm.sh/resource-policy" "" .metadata) "keep")
        (or $.Chart.IsRoot (eq (dig "labels" "app.kubernetes.io/name" "" .metadata) (include "quorate.name" $))) }}
        {{- $_ := set $live $id "(the whole object)" }}
      {{- end }}
    {{- end }}
  {{- end }}
{{- end }}
{{- $harmless := join "|" $rules.harmless }}
{{- range (.Values.adoption).discard }}
  {{- $harmless = printf "%s|(^|\\.)%s[.=]" $harmless (regexQuoteMeta .) }}
{{- end }}
{{- $losses := list }}
{{- range $path, $value := $live }}
  {{- if and (ne $value (get $kept $path)) (not (regexMatch $harmless (print $path "=" $value))) }}
    {{- $isSecret := regexMatch "\\.env\\.\\w*(PASSWORD|SECRET|USER)\\w*$" $path }}
    {{- $losses = append $losses (print $path ": " (ternary "(not shown)" $value $isSecret)) }}
  {{- end }}
{{- end }}
{{- with $losses }}
  {{- fail (print "the adoption would drop or change these settings. Keep each with a value (see "
    "docs/deploy/helm.md), or list its name in adoption.discard:\n  " (join "\n  " .)) }}
{{- end }}
{{- end }}

{{/*
Takes the root context, the rules, a map and an object. Adds the object's fields to the map, in a
form in which both charts agree if they mean the same.
*/}}
{{- define "quorate.fields" -}}
{{- $root := first . }}
{{- $volumes := (index . 1).volumes }}
{{- $object := last . }}
{{- $spec := $object.spec }}
{{- if eq $object.kind "StatefulSet" }}
  {{- $pod := $spec.template.spec }}
  {{- $container := first $pod.containers }}
  {{- $env := include "quorate.effectiveEnv" (list $root $container) }}
  {{- $env = regexReplaceAll `/(opt/bitnami/etcd/certs|etc/quorate)/\w+/` $env "" }}
  {{- $_ := set (unset $container "envFrom") "env" (fromJson $env) }}
  {{- $inherited := omit ($pod.securityContext | default dict) "fsGroup" "fsGroupChangePolicy" }}
  {{- $_ = set $container "securityContext" (mergeOverwrite (deepCopy $inherited) ($container.securityContext | default dict)) }}
  {{- range $pod.volumes }}{{ $_ = set . "name" (get $volumes .name | default .name) }}{{ end }}
  {{- range $spec.volumeClaimTemplates }}{{ $_ = set (unset (unset . "status") "kind") "name" .metadata.name }}{{ end }}
{{- else if eq $object.kind "NetworkPolicy" }}
  {{- $spec = include "quorate.policyEffect" (list $root $spec) | fromJson }}
{{- end }}
{{- $id := print $object.kind "/" $object.metadata.name }}
{{- $_ := set (index . 2) $id "(the whole object)" }}
{{- $fields := omit $object "apiVersion" "kind" "status" "data" "secrets" }}
{{- $_ = set (set $fields "spec" $spec) "metadata" (pick $object.metadata "labels" "annotations") }}
{{- include "quorate.flatten" (list (index . 2) $id $fields) }}
{{- end }}

{{/* Takes the root context and a NetworkPolicy's spec. Returns its effect, named like our values. */}}
{{- define "quorate.policyEffect" -}}
{{- $spec := last . }}
{{- $sources := include "quorate.policySources" . | fromJson }}
{{- $effect := dict "clientsFrom" "all" }}
{{- if not (get $sources "2379" | has dict) }}
  {{- $clients := list }}
  {{- range get $sources "2379" }}{{ $clients = append $clients (toJson .) }}{{ end }}
  {{- $_ := set $effect "clientsFrom" (sortAlpha $clients | join "," | printf "[%s]") }}
  {{- $_ = set $effect "metricsFrom" (get $sources "2381" | has dict | ternary "all" "restricted") }}
{{- end }}
{{- if has "Egress" $spec.policyTypes }}
  {{- $_ := set $effect "egress" ($spec.egress | default list | toJson | replace `,"protocol":"TCP"` "") }}
{{- end }}
{{- toJson $effect }}
{{- end }}

{{/* Takes a map, a path and a value. Adds the value's leaves. A list without names is one leaf. */}}
{{- define "quorate.flatten" -}}
{{- $leaves := first . }}
{{- $path := index . 1 }}
{{- $value := last . }}
{{- if kindIs "map" $value }}
  {{- range $key, $child := $value }}
    {{- include "quorate.flatten" (list $leaves (print $path "." $key) $child) }}
  {{- end }}
{{- else if and (kindIs "slice" $value) $value (kindIs "map" (first $value)) (first $value).name }}
  {{- range $value }}
    {{- include "quorate.flatten" (list $leaves (print $path "." (or .mountPath .name)) .) }}
  {{- end }}
{{- else if not (kindIs "invalid" $value) }}
  {{- $_ := set $leaves $path (kindIs "string" $value | ternary $value (toJson $value)) }}
{{- end }}
{{- end }}
