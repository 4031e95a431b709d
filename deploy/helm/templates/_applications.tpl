{{/* The webhooks by name, as JSON. extraConfig can define them too. */}}
{{- define "mailraft.webhooks" -}}
{{- include "mailraft.startupConfig" . | fromToml | dig "deliver" "webhook" dict | toJson }}
{{- end }}

{{/* A next hop's address in a form that can be compared: in lowercase, and without the default port. */}}
{{- define "mailraft.hopKey" -}}
{{- regexReplaceAll "^(?:(smtp://.*):25|(smtps://.*):465)(#|$)" (lower .) "${1}${2}${3}" }}
{{- end }}

{{/* The next hops in .hops as JSON, with the domains of .keys for each one that relays and has no dkim list of its own. */}}
{{- define "mailraft.signingHops" -}}
{{- $domains := list }}
{{- range .keys }}{{ $domains = append $domains .domain }}{{ end }}

{{- $hops := deepCopy .hops }}
{{- range $hops }}
  {{- if not (or (hasKey . "dkim") (hasPrefix "lmtp" (get . "address"))) }}{{ $_ := set . "dkim" $domains }}{{ end }}
{{- end }}
{{- toJson $hops }}
{{- end }}

{{/* Refuses applications that the members would reject, or whose events could never be posted. */}}
{{- define "mailraft.validateApplications" -}}
{{- $webhooks := include "mailraft.webhooks" . | fromJson }}
{{- $owners := dict }}
{{- range $a := .Values.settings.applications }}
  {{- $prefix := print "settings.applications: " $a.name }}
  {{- if regexMatch "[^A-Za-z0-9._-]" ($a.webhook | default "") }}{{/* Don't print it, since it may be a secret URL. */}}
    {{- fail (print $prefix ": webhook must be a name from webhooks, which is where the URL goes") }}
  {{- end }}
  {{- if and $a.webhook (not (hasKey $webhooks $a.webhook)) }}
    {{- fail (print $prefix " uses the webhook " $a.webhook ", which isn't defined in webhooks") }}
  {{- end }}
  {{- if and $a.webhook_successes (not $a.webhook) }}
    {{- fail (print $prefix " has webhook_successes, which needs a webhook") }}
  {{- end }}

  {{- range $a.networks | default list | uniq }}
    {{- if hasKey $owners . }}
      {{- fail (print $prefix " lists the network " . ", which already belongs to " (get $owners .)) }}
    {{- end }}
    {{- $_ := set $owners . $a.name }}
  {{- end }}
{{- end }}
{{- end }}

{{/* Refuses values with which mail would leave unsigned, or wait for a key that no member has. */}}
{{- define "mailraft.validateDKIM" -}}
{{- $config := include "mailraft.startupConfig" . | fromToml }}
{{- $settings := include "mailraft.settings" . | fromJson }}

{{- $keys := list }}
{{- range dig "deliver" "dkim" list $config }}
  {{- $domain := get . "domain" | lower | trimSuffix "." }}
  {{- if has $domain $keys }}{{ fail (print "dkim repeats " $domain ", but a domain can only have one key") }}{{ end }}
  {{- $keys = append $keys $domain }}
{{- end }}

{{- $listed := list }}
{{- range $settings.next_hops }}
  {{- $listed = append $listed (include "mailraft.hopKey" (get . "address")) }}
  {{- range .dkim }}
    {{- if not (has (lower . | trimSuffix ".") $keys) }}
      {{- fail (print "a next hop signs for " . ", which has no key: add it to dkim, and don't replace that list in extraConfig") }}
    {{- end }}
  {{- end }}
{{- end }}

{{- if .Values.dkim }}
  {{- $isGranted := false }}
  {{- range $settings.applications }}{{ $isGranted = or $isGranted .senders }}{{ end }}
  {{- range $config.smtp.listener }}
    {{- $isGranted = or $isGranted (get . "rewrite-sender") (dig "sender-login-check" (hasPrefix "submission" (get . "role")) .) }}
  {{- end }}
  {{- if not $isGranted }}
    {{- fail (print "dkim would sign nothing, because mail is only signed if its client was granted the From address: "
      "give an application senders in settings.applications, or set rewriteSender") }}
  {{- end }}

  {{- $used := list }}
  {{- range $settings.next_hops }}{{ $used = append $used (get . "fallback") }}{{ end }}
  {{- range $domain := $settings.domains }}
    {{- range append ($domain.sender_routes | default list) $domain }}{{ $used = append $used (get . "next_hop") }}{{ end }}
  {{- end }}
  {{- range compact $used }}
    {{- $key := include "mailraft.hopKey" . }}
    {{- $isShared := and (hasPrefix "mx:" $key) (has "mx:" $listed) }}
    {{- if and (not (has $key $listed)) (not $isShared) }}
      {{- fail (print "dkim can't sign the mail for " (regexReplaceAll "//.*@" . "//") " until it's listed in settings.next_hops") }}
    {{- end }}
  {{- end }}
{{- end }}
{{- end }}
