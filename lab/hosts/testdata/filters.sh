#!/bin/sh
# Adds file-based configuration to a server from site.sh: an alias map, a password
# file, a global Sieve script, and Rspamd and OpenDKIM as milters for local mail.
set -eu
mkdir /srv/mail
: >/etc/postfix/virtual
postmap /etc/postfix/virtual
postconf -e virtual_alias_maps=hash:/etc/postfix/virtual,sqlite:/etc/postfix/aliases.cf \
	non_smtpd_milters=inet:127.0.0.1:11332,inet:127.0.0.1:8891

echo 'guest:{PLAIN}old-password' >/etc/dovecot/users
echo 'keep;' >/srv/mail/after.sieve
if dovecot --version | grep -q '^2\.3'; then
	printf 'passdb {\ndriver = passwd-file\nargs = /etc/dovecot/users\n}\nplugin {\nsieve_after = /srv/mail/after.sieve\n}\n'
else
	printf 'passdb passwd-file {\npasswd_file_path = /etc/dovecot/users\n}\n'
	printf 'sieve_script after {\ntype = after\npath = /srv/mail/after.sieve\n}\n'
fi >>/etc/dovecot/local.conf
sievec /srv/mail/after.sieve

# There is no DNS here, and compiling Rspamd's rules would take minutes.
printf 'org\nexample\n' >/etc/rspamd/tlds
cat >/etc/rspamd/override.d/options.inc <<'END'
disable_hyperscan = true;
url_tld = "/etc/rspamd/tlds";
filters = "dkim";
dns { nameserver = ["127.0.0.1"]; timeout = 0.1s; retransmits = 1; }
END
printf 'reject = null;\ngreylist = null;\n' >/etc/rspamd/local.d/actions.conf

openssl genrsa | install -o opendkim -m 600 /dev/stdin /etc/dkimkeys/mail.private
cat >/etc/opendkim.conf <<'END'
UserID opendkim
PidFile /run/opendkim/opendkim.pid
Socket inet:8891@127.0.0.1
Mode s
Domain example.org
Selector opendkim
KeyFile /etc/dkimkeys/mail.private
END
systemctl kill --signal KILL rspamd || true # it ignores SIGTERM while compiling its default rules
systemctl reset-failed
systemctl restart dovecot postfix rspamd opendkim
