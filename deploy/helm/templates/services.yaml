apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}
  {{- include "mailraft.metadata" . | nindent 2 }}
  annotations: {{ toJson .Values.service.annotations }}
spec:
  type: {{ .Values.service.type }}
  {{- if ne .Values.service.type "ClusterIP" }}
  externalTrafficPolicy: {{ .Values.service.externalTrafficPolicy }}
  {{- end }}
  {{- with .Values.service.loadBalancerSourceRanges }}
  loadBalancerSourceRanges: {{ toJson . }}
  {{- end }}
  selector:
    {{- include "mailraft.selector" . | nindent 4 }}
    {{- if and (ne .Values.service.type "ClusterIP") (not .Values.service.preservesClientAddresses) }}
    # A Service changes at once, but pods keep their old relay networks until they restart.
    mailraft/relay-networks: "false"
    {{- end }}
  # Without appProtocol, Istio would wait for the client to speak first, while the client waits for our greeting.
  ports:
    - {name: smtp, port: 25, targetPort: smtp, appProtocol: tcp}
    {{- if .Values.usersSecret }}
    - {name: submission, port: 587, targetPort: submission, appProtocol: tcp}
    {{- end }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}-members
  {{- include "mailraft.metadata" . | nindent 2 }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true # members need each other to become ready
  selector:
    {{- include "mailraft.selector" . | nindent 4 }}
  ports:
    - {name: cluster, port: 8025, appProtocol: tcp}
    - {name: http, port: 8125}
