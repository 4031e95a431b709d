{{- include "mailraft.validate" . }}
{{- /*
A webhook's URL may contain a token, and anyone with the "view" role can read a ConfigMap. So if there are webhooks,
the pods get mailraft.toml from a Secret. The ConfigMap keeps a copy without them, for pods that haven't restarted yet.
*/}}
{{- $public := include "mailraft.config" . | fromToml }}
{{- $_ := unset ($public.deliver | default dict) "webhook" -}}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ .Release.Name }}
  {{- include "mailraft.metadata" . | nindent 2 }}
data:
  mailraft.toml: |
    {{- toToml $public | trim | nindent 4 }}
  settings.json: |
    {{- include "mailraft.settings" . | nindent 4 }}
{{- if include "mailraft.webhooks" . | fromJson }}
---
apiVersion: v1
kind: Secret
metadata:
  name: {{ .Release.Name }}-config
  {{- include "mailraft.metadata" . | nindent 2 }}
stringData:
  mailraft.toml: |
    {{- include "mailraft.config" . | trim | nindent 4 }}
{{- end }}
