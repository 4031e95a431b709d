# Written by "mailraft dovecot setup". Discards a repeated delivery if the mailbox has the message.
# Only the topmost X-Mailraft-Id counts, because mailraft has written it for this delivery.
require ["index", "variables", "vnd.dovecot.execute"{{if .PipeDir}}, "vnd.dovecot.pipe"{{end}}];

if header :index 1 :matches "X-Mailraft-Id" "*; activation=*; repeated" {
  if execute "mailraft-sieve" ["{{.SieveKey}}", "has-message", "${1}"] {
    {{- if .PipeDir}}
    pipe "mailraft-sieve" ["{{.SieveKey}}", "drop"]; # "discard" would run your script for discarded mail
    {{- else}}
    discard;
    {{- end}}
    stop;
  }
}
{{- if .DoveadmPort}}

# Raise the UIDs of the mailbox before its first use after a failover. The message is stored even if that fails.
# This comes last, because it also tells the service that a message is about to be stored, and the check can take long.
set "activation" "0";
if header :index 1 :matches "X-Mailraft-Id" "*; activation=*" {
  set "activation" "${2}";
}
if execute "mailraft-sieve" ["{{.SieveKey}}", "deliver", "${activation}"] {}
{{- end}}
