{{- /* The Prometheus Operator names the job after the Service. */}}
{{- $members := printf "namespace='%s',job='%s'" .Release.Namespace (include "quorate.headless" .) }}
{{- /* The rules and the dashboard in files/ also work without Helm, with this matcher. */}}
{{- $plain := "job='quorate'" }}
{{- $title := printf "%s/%s" .Release.Namespace (include "quorate.fullname" .) }}
{{- $metrics := .Values.metrics }}

{{- if $metrics.serviceMonitor.enabled }}
---
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata: {{- include "quorate.metadata" (list . "" $metrics.serviceMonitor.labels) | nindent 2 }}
spec:
  selector:
    matchLabels:
      {{- include "quorate.selectorLabels" . | nindent 6 }}
      headless: "true"
  endpoints:
    - {port: metrics, interval: {{ $metrics.serviceMonitor.interval }}}
{{- end }}

{{- if $metrics.prometheusRule.enabled }}
{{- $rules := (first (.Files.Get "files/alerts.yaml" | fromYaml).groups).rules }}
{{- if include "quorate.backupURL" . }}
  {{- $rules = concat $rules (first (.Files.Get "files/backup-alerts.yaml" | fromYaml).groups).rules }}
{{- end }}
{{- /* Unlike `up == 0`, this includes pods that are pending, or waiting to join. */}}
{{- $down := printf "(count(etcd_server_is_learner{%s} == 0) or vector(0)) < %v" $plain .Values.replicaCount }}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata: {{- include "quorate.metadata" (list . "" $metrics.prometheusRule.labels) | nindent 2 }}
spec:
  groups:
    - name: {{ quote $title }}
      rules:
        {{- range $rules }}
        {{- if not (has .alert $metrics.prometheusRule.disabled) }}
        - alert: {{ .alert }}
          expr: {{ eq .alert "QuorateMemberDown" | ternary $down .expr | replace $plain $members | quote }}
          for: {{ .for }}
          labels:
            severity: {{ .labels.severity }}
            namespace: {{ quote $.Release.Namespace }}
            job: {{ include "quorate.headless" $ }}
          annotations:
            summary: {{ quote .annotations.summary }}
        {{- end }}
        {{- end }}
{{- end }}

{{- if $metrics.dashboard.enabled }}
{{- $dashboard := .Files.Get "files/dashboard.json" | replace $plain $members | replace "{{instance}}" "{{pod}}" | fromJson }}
{{- $uid := print "quorate-" (sha256sum $title | trunc 16) }}
---
apiVersion: v1
kind: ConfigMap
metadata: {{- include "quorate.metadata" (list . "-dashboard" $metrics.dashboard.labels) | nindent 2 }}
data:
  {{ $uid }}.json: |
    {{- mergeOverwrite $dashboard (dict "uid" $uid "title" (print "Quorate " $title)) | toPrettyJson | nindent 4 }}
{{- end }}
