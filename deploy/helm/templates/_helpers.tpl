{{- define "mailraft.selector" -}}
app.kubernetes.io/name: mailraft
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end }}

{{/* The metadata of every object, apart from its name. */}}
{{- define "mailraft.metadata" -}}
namespace: {{ .Release.Namespace | quote }}
labels:
  {{- include "mailraft.selector" . | nindent 2 }}
  app.kubernetes.io/managed-by: {{ .Release.Service }}
{{- end }}

{{/* The DNS domain in which each pod has its name. */}}
{{- define "mailraft.domain" -}}
{{ .Release.Name }}-members.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}
{{- end }}

{{/* A valid volume name for a list of a kind and a name. The digest keeps names such as a.b and a-b apart. */}}
{{- define "mailraft.volumeName" -}}
{{ first . }}-{{ regexReplaceAll "[^a-z0-9]" (last . | lower) "-" | trunc 40 }}-{{ last . | sha256sum | trunc 8 }}
{{- end }}

{{/* The members aren't root, so a port below 1024 needs this sysctl. It only affects the pod, and is allowed by default. */}}
{{- define "mailraft.podSecurityContext" -}}
{{- $context := deepCopy (.Values.podSecurityContext | default dict) }}
{{- $sysctl := "net.ipv4.ip_unprivileged_port_start" }}
{{- $lowest := min .Values.containerPorts.smtp .Values.containerPorts.submission }}
{{- if and (lt $lowest 1024) (not (contains $sysctl (toJson $context))) }}
  {{- $_ := set $context "sysctls" (append ($context.sysctls | default list) (dict "name" $sysctl "value" (toString $lowest))) }}
{{- end }}
{{- toJson $context }}
{{- end }}

{{/* What the members and the test pod have in common: the first part for the pod, the second for its container. */}}
{{- define "mailraft.pod" -}}
automountServiceAccountToken: false
enableServiceLinks: false
securityContext: {{ include "mailraft.podSecurityContext" . }}
imagePullSecrets: {{ toJson .Values.imagePullSecrets }}
nodeSelector: {{ toJson .Values.nodeSelector }}
tolerations: {{ toJson .Values.tolerations }}
{{- end }}

{{- define "mailraft.container" -}}
image: {{ printf "%s:%s" .Values.image.repository (.Values.image.tag | default .Chart.AppVersion) | quote }}
imagePullPolicy: {{ .Values.image.pullPolicy }}
resources: {{ toJson .Values.resources }}
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: {drop: [ALL]}
{{- end }}
