# A post-login script records each login, running as the control panel's user. Postfix
# has no recipient map, and verifies recipients over LMTP instead.
add_virtual_users ', 2000 as uid, 2000 as gid'
postconf -X virtual_mailbox_maps
postconf -e 'smtpd_recipient_restrictions = permit_mynetworks, reject_unverified_recipient, reject_unauth_destination' \
	unverified_recipient_reject_code=550 address_verify_poll_count=20 address_verify_poll_delay=1s

useradd --system panel
install -o panel -m 600 /dev/null /var/log/logins
printf '#!/bin/sh\necho "$USER $(id -un) $(id -Gn)" >>/var/log/logins\nexec "$@"\n' | install /dev/stdin /usr/local/bin/record-login
write_spam_rule /etc/dovecot/after.sieve
configure <<'END'
service imap {
  executable = imap postlogin
}
service pop3 {
  executable = pop3 postlogin
}
service postlogin {
  executable = script-login /usr/local/bin/record-login
  user = panel
  unix_listener postlogin {
  }
}
service auth {
  unix_listener auth-userdb {
    user = vmail
  }
}
plugin {
  sieve_after = /etc/dovecot/after.sieve
}
END
