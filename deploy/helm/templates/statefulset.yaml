{{- $members := dict "matchLabels" (include "mailraft.selector" . | fromYaml) }}
{{- $smarthostSecret := ternary .Values.smarthost.passwordSecret "" (ne .Values.smarthost.user "") }}
{{- $secrets := dict "join" .Values.joinSecret "tls" .Values.tlsSecret "users" .Values.usersSecret "smarthost" $smarthostSecret }}
{{- $_ := set $secrets "client-cert" .Values.smarthost.clientCertSecret }}
{{- range .Values.dkim }}
  {{- $_ := set $secrets (include "mailraft.volumeName" (list "dkim" (print .selector "._domainkey." .domain))) .secret }}
{{- end }}
{{- range $name, $webhook := .Values.webhooks }}
  {{- $_ := set $secrets (include "mailraft.volumeName" (list "webhook" $name)) $webhook.secret }}
{{- end -}}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ .Release.Name }}
  {{- include "mailraft.metadata" . | nindent 2 }}
spec:
  replicas: {{ .Values.replicas }}
  serviceName: {{ .Release.Name }}-members
  podManagementPolicy: Parallel # no member is ready without a quorum, so OrderedReady would deadlock
  minReadySeconds: 10
  persistentVolumeClaimRetentionPolicy: {whenDeleted: Retain, whenScaled: Retain}
  selector: {{ toJson $members }}
  template:
    metadata:
      labels:
        {{- include "mailraft.selector" . | nindent 8 }}
        mailraft/relay-networks: {{ include "mailraft.hasRelayNetworks" . | quote }}
        {{- with .Values.podLabels }}{{ toYaml . | nindent 8 }}{{ end }}
      annotations:
        checksum/config: {{ include "mailraft.startupConfig" . | sha256sum }}
        {{- with .Values.podAnnotations }}{{ toYaml . | nindent 8 }}{{ end }}
    spec:
      {{- include "mailraft.pod" . | nindent 6 }}
      {{- with .Values.priorityClassName }}
      priorityClassName: {{ . }}
      {{- end }}
      terminationGracePeriodSeconds: {{ add .Values.shutdownDelay 85 }}
      affinity:
        podAntiAffinity:
          {{- $term := dict "topologyKey" "kubernetes.io/hostname" "labelSelector" $members }}
          {{- if eq .Values.antiAffinity "required" }}
          requiredDuringSchedulingIgnoredDuringExecution: [{{ toJson $term }}]
          {{- else }}
          preferredDuringSchedulingIgnoredDuringExecution: [{weight: 100, podAffinityTerm: {{ toJson $term }}}]
          {{- end }}
      topologySpreadConstraints:
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector: {{ toJson $members }}
      containers:
        - name: mailraft
          {{- include "mailraft.container" . | nindent 10 }}
          env:
            - {name: POD_NAME, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
            - {name: POD_IP, valueFrom: {fieldRef: {fieldPath: status.podIP}}}
            # This is empty unless Kubernetes copies the node's topology labels to the pod.
            - {name: ZONE, valueFrom: {fieldRef: {fieldPath: "metadata.labels['topology.kubernetes.io/zone']"}}}
            {{- with .Values.extraEnv }}{{ toYaml . | nindent 12 }}{{ end }}
          ports:
            - {name: smtp, containerPort: {{ .Values.containerPorts.smtp }}}
            - {name: submission, containerPort: {{ .Values.containerPorts.submission }}}
            - {name: cluster, containerPort: 8025}
            - {name: http, containerPort: 8125}
          {{- if .Values.maintenance }}
          args: [pause]
          {{- else }}
          # /livez doesn't depend on the quorum, so losing that never restarts a pod.
          startupProbe: {httpGet: {path: /livez, port: http}, periodSeconds: 2, failureThreshold: 900}
          livenessProbe: {httpGet: {path: /livez, port: http}, periodSeconds: 10, timeoutSeconds: 5, failureThreshold: 6}
          # A draining member only accepts mail for five more seconds, so the Service must drop it sooner.
          readinessProbe: {httpGet: {path: /readyz, port: http}, periodSeconds: 1, timeoutSeconds: 2, failureThreshold: 2}
          lifecycle:
            preStop: {sleep: {seconds: {{ .Values.shutdownDelay }}}} # keep accepting mail until the Service has dropped this pod
          {{- end }}
          # Files mounted with subPath would never be updated.
          volumeMounts:
            - {name: data, mountPath: /var/lib/mailraft}
            - {name: config, mountPath: /etc/mailraft}
            {{- range $name, $secret := $secrets }}{{ if $secret }}
            - {name: {{ $name }}, mountPath: /secrets/{{ $name }}}
            {{- end }}{{ end }}
            {{- with .Values.extraVolumeMounts }}{{ toYaml . | nindent 12 }}{{ end }}
      volumes:
        {{- if include "mailraft.webhooks" . | fromJson }}
        - name: config
          projected:
            sources:
              - configMap: {name: {{ .Release.Name }}, items: [{key: settings.json, path: settings.json}]}
              - secret: {name: {{ .Release.Name }}-config}
        {{- else }}
        - {name: config, configMap: {name: {{ .Release.Name }}}}
        {{- end }}
        {{- range $name, $secret := $secrets }}{{ if $secret }}
        - {name: {{ $name }}, secret: {secretName: {{ quote $secret }}, defaultMode: 288}} # 0440
        {{- end }}{{ end }}
        {{- with .Values.extraVolumes }}{{ toYaml . | nindent 8 }}{{ end }}
  volumeClaimTemplates:
    - apiVersion: v1
      kind: PersistentVolumeClaim
      metadata: {name: data}
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.storage.className }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources: {requests: {storage: {{ quote .Values.storage.size }}}}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ .Release.Name }}
  {{- include "mailraft.metadata" . | nindent 2 }}
spec:
  maxUnavailable: 1
  selector: {{ toJson $members }}
