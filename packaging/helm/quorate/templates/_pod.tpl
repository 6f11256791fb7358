{{/* The pod template. It does not depend on replicaCount. */}}
{{- define "quorate.pod" -}}
{{- $selector := include "quorate.selectorLabels" . | fromYaml }}
{{- $etcd := .Values.rollbackToEtcd -}}
metadata:
  labels: {{- merge dict $selector (.Values.podLabels | default dict) | toYaml | nindent 4 }}
  {{- with .Values.podAnnotations }}
  annotations: {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  serviceAccountName: {{ include "quorate.serviceAccount" . | quote }}
  automountServiceAccountToken: true
  # A Service named etcd would add variables such as ETCD_PORT, which look like options.
  enableServiceLinks: false
  terminationGracePeriodSeconds: {{ .Values.terminationGracePeriodSeconds }}
  securityContext: {{- toYaml .Values.podSecurityContext | nindent 4 }}
  {{- with concat (.Values.imagePullSecrets | default list) ((.Values.global).imagePullSecrets | default list) }}
  imagePullSecrets:
    {{- range uniq . }}
    - {{ kindIs "string" . | ternary (dict "name" .) . | toJson }}
    {{- end }}
  {{- end }}
  {{- range $field := list "nodeSelector" "tolerations" "topologySpreadConstraints" "priorityClassName" }}
  {{- with get $.Values $field }}
  {{ $field }}: {{- toYaml . | nindent 4 }}
  {{- end }}
  {{- end }}
  affinity:
    {{- with .Values.affinity }}{{ toYaml . | nindent 4 }}{{ end }}
    {{- if not (hasKey (.Values.affinity | default dict) "podAntiAffinity") }}
    podAntiAffinity:
      {{- if eq .Values.podAntiAffinity "hard" }}
      requiredDuringSchedulingIgnoredDuringExecution:
        - topologyKey: kubernetes.io/hostname
          labelSelector:
            matchLabels: {{- toYaml $selector | nindent 14 }}
      {{- end }}
      preferredDuringSchedulingIgnoredDuringExecution:
        {{- range list "kubernetes.io/hostname" "topology.kubernetes.io/zone" }}
        - weight: 100
          podAffinityTerm:
            topologyKey: {{ . }}
            labelSelector:
              matchLabels: {{- toYaml $selector | nindent 16 }}
        {{- end }}
    {{- end }}
  {{- if $etcd.image }}
  initContainers:
    - name: migrate-back
      image: {{ include "quorate.image" . | quote }}
      command: [quorate, migrate, back, --data-dir=$(ETCD_DATA_DIR), --to={{ $etcd.version }}]
      {{- include "quorate.container" . | nindent 6 }}
  {{- else if .Values.recovery.state }}
  initContainers:
    - name: recover
      image: {{ include "quorate.image" . | quote }}
      command:
        - quorate
        - recover
        - --yes
        - --if-state={{ .Values.recovery.state }}
        {{- if .Values.backup.identitySecret }}
        - --identity=/etc/quorate/identity/key.txt
        {{- end }}
        {{- with .Values.recovery.extraArgs }}{{ toYaml . | nindent 8 }}{{ end }}
      {{- include "quorate.container" . | nindent 6 }}
  {{- end }}
  containers:
    - name: etcd
      image: {{ $etcd.image | default (include "quorate.image" .) | quote }}
      command: [etcd]
      {{- include "quorate.container" . | nindent 6 }}
      ports:
        - {name: client, containerPort: 2379, protocol: TCP}
        - {name: peer, containerPort: 2380, protocol: TCP}
        - {name: metrics, containerPort: 2381, protocol: TCP}
      {{- $probes := dict "startupProbe" "/livez" "livenessProbe" "/livez" "readinessProbe" "/readyz" }}
      {{- /* Older etcd releases have only /health, which needs a quorum. */}}
      {{- if $etcd.image }}{{ $probes = dict "readinessProbe" "/health" }}{{ end }}
      {{- range $probe, $path := $probes }}
      {{- $settings := get $.Values $probe | default dict }}
      {{- if eq $path "/readyz" }}
        {{- /* The member applies the delay, and skips it if the quorum needs this pod. */}}
        {{- $path = printf "/readyz?delay=%d" (int $settings.initialDelaySeconds) }}
        {{- $settings = set (deepCopy $settings) "initialDelaySeconds" 0 }}
      {{- end }}
      {{ $probe }}:
        httpGet: {path: {{ quote $path }}, port: metrics}
        {{- with $settings }}{{ toYaml . | nindent 8 }}{{ end }}
      {{- end }}
  volumes:
    - name: tmp
      emptyDir: {}
    {{- range $name, $secret := include "quorate.secretVolumes" . | fromYaml }}
    - name: {{ $name }}
      secret: {secretName: {{ quote $secret }}, defaultMode: 288} # 0440
    {{- end }}
    {{- with .Values.backup.existingClaim }}
    - name: backups
      persistentVolumeClaim: {claimName: {{ quote . }}}
    {{- end }}
    {{- with .Values.extraVolumes }}{{ toYaml . | nindent 4 }}{{ end }}
{{- end }}
