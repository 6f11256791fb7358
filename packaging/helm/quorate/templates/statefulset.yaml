apiVersion: apps/v1
kind: StatefulSet
metadata:
  {{- include "quorate.metadata" (list . "") | nindent 2 }}
  annotations:
    checksum/pod: {{ include "quorate.pod" . | sha256sum | quote }}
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
    matchLabels: {{- include "quorate.selectorLabels" . | nindent 6 }}
  template: {{- include "quorate.pod" . | nindent 4 }}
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
