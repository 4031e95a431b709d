#!/bin/sh
# Sets up a typical mail server without mailraft: Postfix and Dovecot with users and
# aliases in SQLite, plus quotas, Sieve, POP3, ManageSieve and submission.
set -eu
useradd --system --user-group --create-home --home-dir /var/vmail vmail
sqlite3 /etc/mail.db <<'END'
create table domains (name);
create table users (name, password, quota);
create table aliases (source, target);
insert into domains values ('example.org'), ('example.com');
insert into users values ('anna@example.org', 'secret', '1G'), ('bert@example.org', 'secret', '1G'), ('carl@example.org', 'secret', '1G'),
	('dora@example.com', 'secret', '1G'), ('full@example.org', 'secret', '1K'), ('moved@example.org', 'secret', '1G'),
	('away@example.org', 'secret', '1G');
insert into aliases values ('a.smith@example.org', 'anna@example.org'), ('b.jones@example.org', 'bert@example.org'),
	('sales@example.org', 'anna@example.org'), ('sales@example.org', 'dora@example.com'), ('left@example.org', 'left@example.net'),
	('root@example.org', 'anna@example.org');
END
table() { printf 'dbpath = /etc/mail.db\nquery = %s\n' "$2" >/etc/postfix/$1.cf; }
table domains "select name from domains where name = '%s'"
table users "select name from users where name = '%s'"
table aliases "select target from aliases where source = '%s'"
table senders "select name from users where name = '%s' union select target from aliases where source = '%s'"
postconf -F '*/*/chroot = n'
postconf -e "myhostname = $(hostname).example.org" myorigin=example.org mydestination=localhost recipient_delimiter=+ \
	'relayhost = [192.0.2.1]' virtual_transport=lmtp:unix:private/dovecot-lmtp \
	virtual_mailbox_domains=sqlite:/etc/postfix/domains.cf virtual_mailbox_maps=sqlite:/etc/postfix/users.cf \
	virtual_alias_maps=sqlite:/etc/postfix/aliases.cf smtpd_sender_login_maps=sqlite:/etc/postfix/senders.cf \
	smtpd_sasl_type=dovecot smtpd_sasl_path=private/auth smtpd_peername_lookup=no smtp_tls_security_level=none \
	smtpd_recipient_restrictions=permit_sasl_authenticated,reject_unauth_destination
postconf -M 'submission/inet=submission inet n - n - - smtpd'
postconf -P submission/inet/smtpd_tls_security_level=encrypt submission/inet/smtpd_sasl_auth_enable=yes \
	submission/inet/smtpd_sender_restrictions=reject_sender_login_mismatch

sed -i 's/^!include auth-system/#&/' /etc/dovecot/conf.d/10-auth.conf
cat >/etc/dovecot/local.conf <<'END'
first_valid_uid = 100
service lmtp {
  unix_listener /var/spool/postfix/private/dovecot-lmtp {
    user = postfix
  }
}
service auth {
  unix_listener /var/spool/postfix/private/auth {
    user = postfix
  }
}
mail_uid = vmail
mail_gid = vmail
END
if dovecot --version | grep -q '^2\.3'; then
	cat >/etc/dovecot/sql.conf <<-'END'
		driver = sqlite
		connect = /etc/mail.db
		default_pass_scheme = PLAIN
		password_query = select name as user, password from users where name = '%u'
		user_query = select '/var/vmail/' || name as home, '*:storage=' || quota as quota_rule from users where name = '%u'
		iterate_query = select name as user from users
	END
	cat >>/etc/dovecot/local.conf <<-'END'
		mail_location = maildir:~/Maildir
		mail_plugins = quota
		passdb {
		  driver = sql
		  args = /etc/dovecot/sql.conf
		}
		userdb {
		  driver = sql
		  args = /etc/dovecot/sql.conf
		}
		protocol lmtp {
		  mail_plugins = quota sieve
		}
		plugin {
		  quota = maildir
		}
	END
else
	sed -i '/auth_username_format/d' /etc/dovecot/conf.d/20-lmtp.conf
	cat >>/etc/dovecot/local.conf <<-'END'
		mail_driver = maildir
		mail_home = /var/vmail/%{user}
		mail_path = ~/Maildir
		mail_inbox_path =
		mail_plugins = quota
		sql_driver = sqlite
		sqlite_path = /etc/mail.db
		sqlite_readonly = yes
		sqlite_journal_mode = delete
		passdb sql {
		  default_password_scheme = PLAIN
		  query = select name as user, password from users where name = '%{user}'
		}
		userdb sql {
		  query = select '/var/vmail/' || name as home, quota as quota_storage_size from users where name = '%{user}'
		  iterate_query = select name as user from users
		}
		protocol lmtp {
		  mail_plugins = quota sieve
		}
		quota_storage_grace = 0
		quota user {
		}
	END
fi
systemctl restart dovecot postfix
