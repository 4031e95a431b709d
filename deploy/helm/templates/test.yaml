{{- $service := printf "%s.%s.svc.%s" .Release.Name .Release.Namespace .Values.clusterDomain }}
{{- /* Have the test wait for this revision's settings, unless extraConfig names another file. The ConfigMap adds a newline. */}}
{{- $query := "" }}
{{- if eq (get (include "mailraft.startupConfig" . | fromToml) "settings-file") "/etc/mailraft/settings.json" }}
  {{- $query = print "?settings=" (print (include "mailraft.settings" .) "\n" | sha256sum) }}
{{- end -}}
apiVersion: v1
kind: Pod
metadata:
  name: {{ .Release.Name }}-test
  namespace: {{ .Release.Namespace | quote }}
  # These must differ from the members' labels, or the Service would select this pod.
  labels:
    app.kubernetes.io/name: mailraft-test
    app.kubernetes.io/instance: {{ quote .Release.Name }}
    {{- with .Values.podLabels }}{{ toYaml . | nindent 4 }}{{ end }}
  annotations:
    helm.sh/hook: test
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  {{- include "mailraft.pod" . | nindent 2 }}
  restartPolicy: Never
  containers:
    - name: test
      {{- include "mailraft.container" . | nindent 6 }}
      args:
        - probe
        {{- range until (int .Values.replicas) }}
        - http://{{ $.Release.Name }}-{{ . }}.{{ include "mailraft.domain" $ }}:8125/readyz
        - http://{{ $.Release.Name }}-{{ . }}.{{ include "mailraft.domain" $ }}:8125/configz{{ $query }}
        {{- end }}
        - smtp://{{ $service }}:25
        {{- if .Values.usersSecret }}
        - smtp://{{ $service }}:587
        {{- end }}
