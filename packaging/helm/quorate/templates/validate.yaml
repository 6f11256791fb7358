{{- /*
Renders nothing. Helm takes the last file name first, so the other templates see these defaults, and
these errors precede theirs.
*/}}
{{- $open := include "quorate.resolveAccess" . }}
{{- include "quorate.checkValues" . }}
{{- include "quorate.checkUpgrade" . }}
{{- with $open }}
  {{- fail (print "a default could expose the password or cut off clients, so set these values, as "
    "\"Client access\" in docs/deploy/helm.md describes:" .) }}
{{- end }}
