{{- include "quorate.checkValues" . }}
{{- include "quorate.checkUpgrade" . }}
{{- $selector := include "quorate.selectorLabels" . | fromYaml }}
{{- $etcd := .Values.rollbackToEtcd }}
apiVersion: apps/v1
kind: StatefulSet
metadata: {{- include "quorate.metadata" (list . "") | nindent 2 }}
spec:
  replicas: {{ .Values.replicaCount }}
  serviceName: {{ include "quorate.headless" . }}
  # No member is ready without a quorum, so pods must not wait for each other.
  podManagementPolicy: Parallel
  updateStrategy:
    type: RollingUpdate
    # Without this, a pod that is deleted during a stalled rollout returns with its old template.
    rollingUpdate: {partition: 0}
  selector:
    matchLabels: {{- toYaml $selector | nindent 6 }}
  template:
    metadata:
      labels: {{- merge dict $selector (.Values.podLabels | default dict) | toYaml | nindent 8 }}
      {{- with .Values.podAnnotations }}
      annotations: {{- toYaml . | nindent 8 }}
      {{- end }}
    spec:
      serviceAccountName: {{ include "quorate.serviceAccount" . | quote }}
      automountServiceAccountToken: true
      # A Service named etcd would add variables such as ETCD_PORT, which look like options.
      enableServiceLinks: false
      terminationGracePeriodSeconds: {{ .Values.terminationGracePeriodSeconds }}
      securityContext: {{- toYaml .Values.podSecurityContext | nindent 8 }}
      {{- with concat (.Values.imagePullSecrets | default list) ((.Values.global).imagePullSecrets | default list) }}
      imagePullSecrets:
        {{- range uniq . }}
        - {{ kindIs "string" . | ternary (dict "name" .) . | toJson }}
        {{- end }}
      {{- end }}
      {{- range $field := list "nodeSelector" "tolerations" "topologySpreadConstraints" "priorityClassName" }}
      {{- with get $.Values $field }}
      {{ $field }}: {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- end }}
      affinity:
        {{- with .Values.affinity }}{{ toYaml . | nindent 8 }}{{ end }}
        {{- if not (hasKey (.Values.affinity | default dict) "podAntiAffinity") }}
        podAntiAffinity:
          {{- if eq .Values.podAntiAffinity "hard" }}
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: {{- toYaml $selector | nindent 18 }}
          {{- end }}
          preferredDuringSchedulingIgnoredDuringExecution:
            {{- range list "kubernetes.io/hostname" "topology.kubernetes.io/zone" }}
            - weight: 100
              podAffinityTerm:
                topologyKey: {{ . }}
                labelSelector:
                  matchLabels: {{- toYaml $selector | nindent 20 }}
            {{- end }}
        {{- end }}
      {{- if $etcd.image }}
      initContainers:
        - name: migrate-back
          image: {{ include "quorate.image" . | quote }}
          command: [quorate, migrate, back, --data-dir=$(ETCD_DATA_DIR), --to={{ $etcd.version }}]
          {{- include "quorate.container" . | nindent 10 }}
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
            {{- with .Values.recovery.extraArgs }}{{ toYaml . | nindent 12 }}{{ end }}
          {{- include "quorate.container" . | nindent 10 }}
      {{- end }}
      containers:
        - name: etcd
          image: {{ $etcd.image | default (include "quorate.image" .) | quote }}
          command: [etcd]
          {{- include "quorate.container" . | nindent 10 }}
          ports:
            - {name: client, containerPort: 2379, protocol: TCP}
            - {name: peer, containerPort: 2380, protocol: TCP}
            - {name: metrics, containerPort: 2381, protocol: TCP}
          {{- $probes := dict "startupProbe" "/livez" "livenessProbe" "/livez" "readinessProbe" "/readyz" }}
          {{- /* Older etcd releases have only /health, which needs a quorum. */}}
          {{- if $etcd.image }}{{ $probes = dict "readinessProbe" "/health" }}{{ end }}
          {{- range $probe, $path := $probes }}
          {{ $probe }}:
            httpGet: {path: {{ $path }}, port: metrics}
            {{- with get $.Values $probe }}{{ toYaml . | nindent 12 }}{{ end }}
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
        {{- with .Values.extraVolumes }}{{ toYaml . | nindent 8 }}{{ end }}
  volumeClaimTemplates:
    - metadata:
        name: data
        {{- with .Values.persistence.labels }}
        labels: {{- toYaml . | nindent 10 }}
        {{- end }}
        {{- with .Values.persistence.annotations }}
        annotations: {{- toYaml . | nindent 10 }}
        {{- end }}
      spec:
        accessModes: {{ toJson .Values.persistence.accessModes }}
        resources:
          requests:
            storage: {{ .Values.persistence.size | quote }}
        {{- with include "quorate.storageClass" . }}
        storageClassName: {{ eq . "-" | ternary "" . | quote }}
        {{- end }}
        {{- with .Values.persistence.selector }}
        selector: {{- toYaml . | nindent 10 }}
        {{- end }}
