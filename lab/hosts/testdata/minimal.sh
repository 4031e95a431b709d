#!/bin/bash
# Sets up a small Dovecot 2.3 site without mailraft: a password file, its own
# certificate, separate indexes, public folders and 80 MB of mail.
set -eu
groupadd --gid 5000 vmail
useradd --uid 5000 --gid vmail --create-home --home-dir /srv/mail vmail
install -d -o vmail -g vmail -m 700 /var/indexes

install -d -m 700 /etc/ssl/mail
openssl req -x509 -nodes -newkey ec -pkeyopt ec_paramgen_curve:P-256 -days 89 -subj /CN=mail.example.org \
	-addext subjectAltName=DNS:mail.example.org -keyout /etc/ssl/mail/key.pem -out /etc/ssl/mail/cert.pem

printf '%s@example.org:{PLAIN}secret::::::\n' anna bert | install -m 640 -g dovecot /dev/stdin /etc/dovecot/users
sed -i 's/^!include auth-system/#&/' /etc/dovecot/conf.d/10-auth.conf
cat >/etc/dovecot/local.conf <<'END'
ssl_cert = </etc/ssl/mail/cert.pem
ssl_key = </etc/ssl/mail/key.pem
mail_location = maildir:~/Maildir:INDEX=/var/indexes/%u
passdb {
  driver = passwd-file
  args = /etc/dovecot/users
}
userdb {
  driver = passwd-file
  args = /etc/dovecot/users
  default_fields = uid=5000 gid=5000 home=/srv/mail/%u
}
namespace inbox {
  separator = /
}
namespace public {
  type = public
  prefix = Public/
  separator = /
  location = maildir:/srv/mail/public
  subscriptions = no
}
service lmtp {
  unix_listener /var/spool/postfix/private/dovecot-lmtp {
    user = postfix
  }
}
END

printf '%s@example.org ok\n' anna bert >/etc/postfix/mailboxes
postmap /etc/postfix/mailboxes
postconf -e myhostname=mbx1.example.org myorigin=example.org mydestination=localhost smtpd_peername_lookup=no \
	virtual_mailbox_domains=example.org virtual_mailbox_maps=hash:/etc/postfix/mailboxes \
	virtual_transport=lmtp:unix:private/dovecot-lmtp smtpd_tls_cert_file=/etc/ssl/mail/cert.pem smtpd_tls_key_file=/etc/ssl/mail/key.pem

for maildir in /srv/mail/{anna,bert}@example.org/Maildir; do
	mkdir -p "$maildir"/{cur,new,tmp}
	for n in {1..200}; do
		{ printf 'Subject: old %d\n\n' "$n"; openssl rand -base64 150000; } >"$maildir/cur/1700000000.$n.mbx1:2,S"
	done
done
chown -R vmail: /srv/mail

# The playbook doesn't know how to copy this service.
printf '[Service]\nExecStart=sleep infinity\n' >/etc/systemd/system/unknown.service
systemctl restart dovecot postfix
