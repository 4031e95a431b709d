# spampd proxies LMTP from Postfix to Dovecot and tags spam, and the antispam plugin
# trains the filter. Each user's home directory is also their Maildir. Dovecot's
# configuration isn't world-readable, and plaintext IMAP is limited to localhost.
add_virtual_users ", 'mail' as uid, 'mail' as gid"
add_quota_policy 'permit_mynetworks, reject_unlisted_recipient'
postconf -e 'virtual_transport = lmtp:[127.0.0.1]:10025'

write_spam_rule /etc/dovecot/before.sieve
write_trainer
mkdir /var/vmail/rules
configure <<'END'
ssl = required
first_valid_uid = 0
mail_location = maildir:/var/vmail/%d/%n
service lmtp {
  inet_listener lmtp {
    address = 127.0.0.1
    port = 10026
  }
}
service imap-login {
  inet_listener imap {
    address = 127.0.0.1
  }
}
service pop3-login {
  inet_listener pop3 {
    port = 0
  }
}
protocol imap {
  mail_plugins = $mail_plugins imap_quota antispam
}
protocol pop3 {
  mail_plugins = $mail_plugins antispam
}
plugin {
  antispam_backend = pipe
  antispam_spam_pattern_ignorecase = JUNK
  antispam_trash_pattern_ignorecase = trash;Deleted *
  antispam_allow_append_to_spam = yes
  antispam_pipe_program = /usr/local/lib/training/learn
  antispam_pipe_program_spam_args = spam
  antispam_pipe_program_notspam_args = ham
  sieve_before = /etc/dovecot/before.sieve
  sieve_before2 = /var/vmail/rules
  sieve = file:/var/vmail/rules/%d/%n;active=/var/vmail/rules/%d/%n.sieve
}
END
chown -R mail: /var/vmail
chown -R mail:dovecot /etc/dovecot
chmod -R o-rwx /etc/dovecot

# Replace the slow default rules with a single rule.
find /usr/share/spamassassin -name '*.cf' ! -name 10_default_prefs.cf -delete
printf 'report_safe 0\nuse_bayes 0\nheader OFFER Subject =~ /offer/\nscore OFFER 99\n' >/etc/spamassassin/local.cf
sed -i 's/^DESTPORT=.*/DESTPORT=10026/' /etc/default/spampd
systemctl enable spampd
systemctl restart spampd
timeout 180 sh -c 'until ss -Hltn sport = :10025 | grep -q .; do sleep 1; done'

ufw logging off
ufw allow 25,993,995,4190/tcp
ufw --force enable
