# Written by "mailraft dovecot setup". Discards a repeated delivery if the mailbox has the message.
# Only the topmost X-Mailraft-Id counts, because mailraft has written it for this delivery.
require ["index", "variables", "vnd.dovecot.execute"];

if header :index 1 :matches "X-Mailraft-Id" "*; activation=*; repeated" {
  if execute "mailraft-has-message" "${1}" {
    discard;
    stop;
  }
}
