{{- /* Renders nothing. Helm takes the last file name first, so these errors precede all others. */}}
{{- include "quorate.checkValues" . }}
{{- include "quorate.checkUpgrade" . }}
