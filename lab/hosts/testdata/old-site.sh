#!/bin/sh
# Extends site.sh with the quirks of a long-running site: a weak password, a disabled
# account, an unlisted account, public folders and a custom Sieve script path. The
# Dovecot 2.4 configuration omits that path, as if it had been converted carelessly.
set -eu
sqlite3 /etc/mail.db <<END
insert into users values ('former@example.org', 'secret', '1G'), ('unlisted@example.org', 'secret', '1G');
update users set password = '{MD5-CRYPT}$(openssl passwd -1 secret)' where name = 'bert@example.org';
create table disabled (name);
create table unlisted (name);
insert into unlisted values ('unlisted@example.org');
END

if dovecot --version | grep -q '^2\.3'; then
	queries=/etc/dovecot/sql.conf
	location='location = maildir:/var/vmail/public'
	printf 'plugin {\n  sieve = file:~/rules;active=~/active.sieve\n}\n' >>/etc/dovecot/local.conf
else
	queries=/etc/dovecot/local.conf
	location='mail_path = /var/vmail/public'
fi
sed -i -e '/query = .* where /s/$/ and name not in disabled/' -e '/iterate_query/s/$/ where name not in unlisted/' $queries

cat >>/etc/dovecot/local.conf <<END
namespace inbox {
  separator = /
}
namespace public {
  type = public
  prefix = Public/
  separator = /
  $location
  subscriptions = no
}
END

echo 'require "imapsieve";' >/etc/dovecot/learn.sieve

# On Debian 13, restore the default LMTP settings, add a spam training script that
# runs at delivery, and make the SQL settings root-only, as ISPmail does.
if ! dovecot --version | grep -q '^2\.3'; then
	cd /etc/dovecot
	cp /usr/share/dovecot/conf.d/20-lmtp.conf conf.d/
	printf 'sieve_script learn {\n  type = before\n  path = /etc/dovecot/learn.sieve\n}\n' >conf.d/99-learn.conf
	echo 'log_debug = category=sieve' >conf.d/99-debug.conf
	(umask 077 && sed -n '/^sql_driver/,/iterate_query/p' local.conf >conf.d/99-ispmail-sql.conf && echo '}' >>conf.d/99-ispmail-sql.conf)
	sed -i '/^sql_driver/,/^protocol lmtp/{/^protocol lmtp/!d}' local.conf
fi
systemctl restart dovecot
