{{/* The chart's part of mailraft.toml. mailraft expands the variables, which the StatefulSet defines. */}}
{{- define "mailraft.baseConfig" -}}
name = "${POD_NAME}"
site = "${ZONE}"
hostname = "${POD_NAME}.{{ include "mailraft.domain" . }}"
dir = "/var/lib/mailraft"
settings-file = "/etc/mailraft/settings.json"

[cluster]
name = {{ .Release.Name | quote }}
join-secret-file = "/secrets/join/secret"
listen = ":8025"
# With its DNS name, a restarted pod would be unreachable until the cached record expired.
advertise = "[${POD_IP}]:8025"

[http]
listen = ":8125"

[smtp]
{{- if .Values.tlsSecret }}
tls-cert = "/secrets/tls/tls.crt"
tls-key = "/secrets/tls/tls.key"
{{- end }}

[[smtp.listener]]
listen = ":{{ .Values.containerPorts.smtp }}"
role = "mx"
relay-networks = {{ toJson .Values.relayNetworks }}
{{- with .Values.rewriteSender }}
rewrite-sender = {{ toJson . }}
{{- end }}

{{- if .Values.usersSecret }}
[[smtp.listener]]
listen = ":{{ .Values.containerPorts.submission }}"
role = "submission"
# Logins aren't addresses here. An application's senders restrict it instead.
sender-login-check = false
{{- with .Values.rewriteSender }}
rewrite-sender = {{ toJson . }}
{{- end }}

[smtp.auth]
passwords-dir = "/secrets/users"
{{- end }}

{{- with .Values.smarthost }}{{ if or .user .clientCertSecret }}
[deliver.credential.smarthost]
hosts = [{{ (urlParse .address).hostname | toJson }}]
check-host-file = true
{{- if .user }}
user = {{ toJson .user }}
{{- with .mechanism }}
mechanism = {{ toJson . }}
{{- end }}
{{- end }}
{{- if .oauth.tokenURL }}
token-url = {{ toJson .oauth.tokenURL }}
client-id = {{ toJson .oauth.clientID }}
client-secret-file = "/secrets/smarthost/client-secret"
scope = {{ toJson .oauth.scope }}
{{- else if .user }}
password-file = "/secrets/smarthost/password"
{{- end }}
{{- if .clientCertSecret }}
tls-cert = "/secrets/client-cert/tls.crt"
tls-key = "/secrets/client-cert/tls.key"
{{- end }}
{{- end }}{{ end }}

{{- range .Values.dkim }}
[[deliver.dkim]]
domain = {{ toJson .domain }}
selector = {{ toJson .selector }}
key-file = "/secrets/{{ include "mailraft.volumeName" (list "dkim" (print .selector "._domainkey." .domain)) }}/key"
{{- end }}

{{- range $name, $webhook := .Values.webhooks }}
{{- /* The schema's error would print the URL. */}}
{{- if not (regexMatch "^https?://[^[:space:][:cntrl:]/?#:][^[:space:][:cntrl:]]*$" $webhook.url) }}
  {{- fail (print "webhooks." $name ".url must be an https:// or http:// URL") }}
{{- end }}
[deliver.webhook.{{ toJson $name }}]
url = {{ toJson $webhook.url }}
secret-file = "/secrets/{{ include "mailraft.volumeName" (list "webhook" $name) }}/secret"
{{- end }}
{{- end }}

{{/* The settings that members only read at startup, so a change must restart the pods. */}}
{{- define "mailraft.startupConfig" -}}
{{- $extra := fromToml .Values.extraConfig }}
{{- with $extra.Error }}{{ fail (print "extraConfig is not valid TOML: " .) }}{{ end }}
{{- mergeOverwrite (include "mailraft.baseConfig" . | fromToml) $extra | toToml }}
{{- end }}

{{/*
All of mailraft.toml. Running members reread the keys that are added here. A restart for
them would deadlock when scaling up, since new pods aren't ready until the old ones list them.
*/}}
{{- define "mailraft.config" -}}
{{- $config := include "mailraft.startupConfig" . | fromToml }}
{{- $members := dict }}
{{- range until (int .Values.replicas) }}
  {{- $name := printf "%s-%d" $.Release.Name . }}
  {{- $_ := set $members $name (printf "%s.%s:8025" $name (include "mailraft.domain" $)) }}
{{- end }}
{{- $_ := set $config.cluster "members" $members }}
{{- $_ := set $config.cluster "forbid-formation" (or (get $config.cluster "forbid-formation") .Values.forbidFormation) }}
{{- toToml $config }}
{{- end }}

{{/* The routes, applications and parameters. */}}
{{- define "mailraft.settings" -}}
{{- $s := mergeOverwrite (dict "parameters" dict "databases" list "domains" list "next_hops" list) (deepCopy .Values.settings) }}

{{- with .Values.lmtp }}{{ if .address }}
  {{- $database := dict "name" "DB1" "copies" (list (dict "name" "a" "address" .address)) }}
  {{- $_ := set $s "databases" (append $s.databases $database) }}
  {{- $policy := ternary "verify" "any_mailbox" .verify }}
  {{- range .domains }}
    {{- $_ := set $s "domains" (append $s.domains (dict "name" . "kind" "accepted" "database" "DB1" $policy true)) }}
  {{- end }}
{{- end }}{{ end }}

{{- with .Values.smarthost }}{{ if .address }}
  {{- $hop := dict "address" .address "tls" .tls "ca" .ca "credential" (ternary "" "smarthost" (empty (or .user .clientCertSecret))) }}
  {{- $_ := set $s "next_hops" (append $s.next_hops (merge $hop .settings)) }}
  {{- $_ := set $s "domains" (append $s.domains (dict "name" "*" "kind" "relay" "next_hop" .address)) }}
{{- end }}{{ end }}

{{- if .Values.dkim }}
  {{- $_ := set $s "next_hops" (include "mailraft.signingHops" (dict "hops" $s.next_hops "keys" .Values.dkim) | fromJsonArray) }}
{{- end }}

{{- /* Version 0.9.0 rejects this key, and its pods read the file during an upgrade. */}}
{{- if not $s.applications }}{{ $_ := unset $s "applications" }}{{ end }}

{{- /* A longer time would let operators resubmit older relayed mail, but could fill volumes that were sized for a queue. */}}
{{- $_ := merge $s.parameters (dict "safety-net-hold-time" (ternary "1h" "2d" (empty $s.databases))) }}
{{- toPrettyJson $s }}
{{- end }}

{{/* "true" or "false". extraConfig can add relay networks too, and mailraft ignores the case of keys. */}}
{{- define "mailraft.hasRelayNetworks" -}}
{{- regexMatch "(?i)relay-networks = \\[\"" (include "mailraft.startupConfig" .) }}
{{- end }}

{{/* Refuses the combinations of values that the schema can't explain. */}}
{{- define "mailraft.validate" -}}
{{- $config := include "mailraft.startupConfig" . | fromToml }}
{{- if not (include "mailraft.settings" . | fromJson).domains }}
  {{- fail "there is nowhere to deliver mail: set smarthost.address, or lmtp.address and lmtp.domains" }}
{{- end }}
{{- /* The members would reject the file, but only after the pods had restarted. */}}
{{- $settings := include "mailraft.settings" . | fromJson }}
{{- range $list, $key := dict "databases" "name" "domains" "name" "next_hops" "address" "applications" "name" }}
  {{- $seen := dict }}
  {{- range get $settings $list | default list }}
    {{- $name := get . $key | lower }}
    {{- if hasKey $seen $name }}
      {{- $hint := ternary "" ", or comes from smarthost or lmtp" (eq $list "applications") }}
      {{- fail (print "settings." $list " repeats " (regexReplaceAll "//.*@" $name "//") ", which is already in that list" $hint) }}
    {{- end }}
    {{- $_ := set $seen $name true }}
  {{- end }}
{{- end }}
{{- include "mailraft.validateApplications" . }}
{{- include "mailraft.validateDKIM" . }}
{{- if ne (empty .Values.lmtp.address) (empty .Values.lmtp.domains) }}
  {{- fail "lmtp.address and lmtp.domains must be set together" }}
{{- end }}
{{- if and .Values.usersSecret (not .Values.tlsSecret) }}
  {{- fail "usersSecret needs tlsSecret, because passwords are only accepted over TLS" }}
{{- end }}
{{- with .Values.smarthost }}
  {{- if and (or .oauth.tokenURL .oauth.clientID .oauth.scope) (not (and .oauth.tokenURL .oauth.clientID .user)) }}
    {{- fail "smarthost.oauth needs tokenURL, clientID and smarthost.user" }}
  {{- end }}

  {{- /* If the members rejected these, the pods would still restart with the new credential, which the old route can't use. */}}
  {{- if and (has .tls (list "off" "may")) (or .user .clientCertSecret (hasPrefix "smtps:" .address)) }}
    {{- fail "smarthost.tls must be required or verified to use a login or an smtps:// address" }}
  {{- end }}
  {{- if and (ne .tls "verified") (or .ca .settings.tls_name) }}
    {{- fail "smarthost.tls must be verified to use smarthost.ca or tls_name" }}
  {{- end }}
  {{- if and .settings.connections_max (lt (int .settings.connections_max) (int $.Values.replicas)) (not $.Values.maintenance) }}
    {{- fail "smarthost.settings.connections_max must be at least replicas, because each member needs a connection" }}
  {{- end }}
  {{- range concat (.settings.remove_headers | default list) (.settings.add_headers | default list) }}
    {{- with regexFind "(?i)^(from|mime-version|content-[^:]*)(:|$)|^received:" . }}
      {{- fail (print "smarthost.settings can't change the header field " (trimSuffix ":" .) ", because the message depends on it") }}
    {{- end }}
  {{- end }}
  {{- if and .address (eq .address (.settings.fallback | default "")) }}
    {{- fail "smarthost.settings.fallback must differ from smarthost.address" }}
  {{- end }}
{{- end }}
{{- with .Values.containerPorts }}
  {{- if ne (list (int .smtp) (int .submission) 8025 8125 | uniq | len) 4 }}
    {{- fail "containerPorts must differ from each other, and from 8025 and 8125" }}
  {{- end }}
{{- end }}
{{- range .Values.extraEnv }}
  {{- if has .name (list "POD_NAME" "POD_IP" "ZONE") }}
    {{- fail (print "extraEnv can't set " .name ", because the chart does") }}
  {{- end }}
{{- end }}
{{- range list "app.kubernetes.io/name" "app.kubernetes.io/instance" "mailraft/relay-networks" }}
  {{- if hasKey ($.Values.podLabels | default dict) . }}
    {{- fail (print "podLabels can't set " . ", because the Service selects pods by it") }}
  {{- end }}
{{- end }}
{{- if $config.cluster.witness }}
  {{- fail "the chart doesn't support a witness, because the Service would send mail to it" }}
{{- end }}

{{- /* Kubernetes appends to the name in labels, which are limited to 63 characters. */}}
{{- if not (regexMatch "^[a-z][a-z0-9-]{0,51}$" .Release.Name) }}
  {{- fail "the release name must start with a letter, and have at most 52 letters, digits and hyphens" }}
{{- end }}

{{- $relays := eq (include "mailraft.hasRelayNetworks" .) "true" }}
{{- with .Values.service }}
  {{- $isPreserved := and .preservesClientAddresses (eq .externalTrafficPolicy "Local") }}
  {{- if and $relays (ne .type "ClusterIP") (not $isPreserved) }}
    {{- fail (print "relay networks on a " .type " Service could make an open relay, because NAT gives outside clients an inside address. "
      "Use SMTP AUTH instead. If your load balancer preserves clients' addresses, "
      "set service.externalTrafficPolicy=Local and service.preservesClientAddresses=true") }}
  {{- end }}
{{- end }}
{{- end }}
