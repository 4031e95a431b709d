# Dovecot's configuration is a single file that every update overwrites. The control
# panel's per-user Sieve script runs before the user's own.
add_virtual_users ", 2000 as uid, 2000 as gid, 'maildir:/var/vmail/%d/%n/Maildir' as mail, '/var/vmail/%d/%n/.sieve' as sieve"
add_quota_policy 'permit_mynetworks, reject_unauth_destination'
postconf -e 'transport_maps = inline:{lists.example.org=outside:}' \
	'smtpd_data_restrictions = reject_unauth_pipelining, reject_multi_recipient_bounce' smtpd_helo_required=yes
configure <<'END'
lmtp_rcpt_check_quota = yes
service auth {
  unix_listener auth-userdb {
    mode = 0600
    user = vmail
  }
}
service stats {
  unix_listener stats-writer {
    user = vmail
  }
}
plugin {
  quota = dict:user::file:/var/vmail/%d/%n/.quota
  sieve_before = /var/vmail/%d/%n/.panel.sieve
}
END
mkdir -p /var/vmail/example.org/anna
write_spam_rule /var/vmail/example.org/anna/.panel.sieve
chown -R vmail: /var/vmail
doveconf -nP >/root/dovecot.conf

cat >/root/update <<'END'
cp /root/dovecot.conf /etc/dovecot/dovecot.conf
postconf -e virtual_transport=lmtp:unix:private/dovecot-lmtp
systemctl restart postfix dovecot || true
END
sh /root/update
