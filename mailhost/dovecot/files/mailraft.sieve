# Written by "mailraft dovecot setup". Discards a repeated delivery if the mailbox has the message.
# Only the topmost X-Mailraft-Id counts, because mailraft has written it for this delivery.
# Sieve gives a socket only 5 ms to connect, so each call has three attempts. If all fail, the message is stored.
require ["index", "variables", "vnd.dovecot.execute"{{if .PipeDir}}, "vnd.dovecot.pipe"{{end}}];

if header :index 1 :matches "X-Mailraft-Id" "*; activation=*; repeated" {
  {{- $ask := printf `execute :output "found" "mailraft-hook" ["%s", "has-message", "${1}"]` .SieveKey}}
  if anyof ({{$ask}},
            {{$ask}},
            {{$ask}}) {
    if string :is "${found}" "yes" {
      {{- if .PipeDir}}
      pipe "mailraft-hook" ["{{.SieveKey}}", "drop", "-"]; # "discard" would run your script for discarded mail
      {{- else}}
      discard;
      {{- end}}
      stop;
    }
  }
}
{{- if .DoveadmPort}}

# Raise the UIDs of the mailbox before its first use after a failover.
# This comes last, because it also tells the service that a message is about to be stored, and the check can take long.
set "activation" "0";
if header :index 1 :matches "X-Mailraft-Id" "*; activation=*" {
  set "activation" "${2}";
}
{{- $tell := printf `execute "mailraft-hook" ["%s", "deliver", "${activation}"]` .SieveKey}}
if anyof ({{$tell}},
          {{$tell}},
          {{$tell}}) {}
{{- end}}
