{{- /*
Renders nothing. Helm takes the last file name first, so the other templates see this default, and
these errors precede theirs.
*/}}
{{- if kindIs "invalid" .Values.tls.client.enabled }}
  {{- $_ := set .Values.tls.client "enabled" (include "quorate.clientTLSDefault" . | eq "true") }}
{{- end }}
{{- include "quorate.checkValues" . }}
{{- include "quorate.checkUpgrade" . }}
