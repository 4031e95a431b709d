#!/bin/sh
# Extends site.sh with DKIM signing, using the key in /etc/dkim.key, and a content
# filter for mail received on port 2526. The filter hangs while /run/slow-filter exists.
set -eu
chown opendkim /etc/dkim.key
chmod 600 /etc/dkim.key
cat >/etc/opendkim.conf <<'END'
UserID opendkim
PidFile /run/opendkim/opendkim.pid
Socket inet:8891@127.0.0.1
Mode s
Domain example.org
Selector mail
KeyFile /etc/dkim.key
Canonicalization relaxed/simple
InternalHosts 127.0.0.1,192.0.2.1
END
cat >/usr/local/bin/filter <<'END'
#!/bin/sh
while [ -e /run/slow-filter ]; do sleep 1; done
exec /usr/sbin/sendmail -G -i "$@"
END
chmod 755 /usr/local/bin/filter
postconf -e 'mynetworks = 127.0.0.0/8 192.0.2.1' smtpd_milters=inet:127.0.0.1:8891 non_smtpd_milters=inet:127.0.0.1:8891 \
	internal_mail_filter_classes=bounce smtpd_recipient_restrictions=permit_mynetworks,permit_sasl_authenticated,reject_unauth_destination
postconf -M 'filter/unix=filter unix - n n - - pipe user=nobody argv=/usr/local/bin/filter -f ${sender} -- ${recipient}' \
	'2526/inet=2526 inet n - n - - smtpd -o content_filter=filter: -o smtpd_milters=' \
	'2527/inet=2527 inet n - n - - smtpd -o smtpd_milters='
systemctl restart opendkim postfix
