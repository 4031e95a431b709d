# Shared setup that runs on each server before an installer's script. Those scripts
# are our own re-creations of the installer features that affect mailraft, using
# SQLite and Dovecot 2.3.
set -eu
groupadd --gid 2000 vmail
useradd --uid 2000 --gid vmail --create-home --home-dir /var/vmail vmail

# Write outgoing mail to a file.
install -m 666 /dev/null /var/tmp/outside
postconf -F '*/*/chroot = n'
postconf -M 'outside/unix=outside unix - n n - 1 pipe flags=D user=nobody argv=/usr/bin/tee -a /var/tmp/outside'
postconf -e "myhostname = $(hostname).example.org" mydestination=localhost default_transport=outside recipient_delimiter=+ \
	smtpd_peername_lookup=no

table() { printf 'dbpath = /etc/mail.db\nquery = %s\n' "$2" >/etc/postfix/$1.cf; }
configure() { cat >>/etc/dovecot/local.conf; }

install -m 666 /dev/null /var/log/dovecot-errors
configure <<'END'
log_path = /var/log/dovecot-errors
info_log_path = syslog
END

# write_spam_rule FILE
write_spam_rule() {
	echo 'require ["fileinto", "mailbox"]; if header :contains "X-Spam-Flag" "YES" { fileinto :create "Junk"; stop; }' >"$1"
	sievec "$1"
}

# write_trainer installs a fake spam trainer that logs its argument and the message's subject.
write_trainer() {
	install -m 666 /dev/null /var/log/training
	install -D /dev/stdin /usr/local/lib/training/learn <<-'END'
		#!/bin/sh
		/bin/sed -n "s/\r//; s/^Subject: /$1 /p" >>/var/log/training
	END
}

# add_virtual_users FIELDS [PLUGINS] sets up a user database for Postfix and Dovecot.
# It includes one account that is listed but disabled.
add_virtual_users() {
	sqlite3 /etc/mail.db <<-'END'
		create table domains (name, transport default 'dovecot');
		create table users (name, quota default '1G', is_active default 1);
		insert into domains (name) values ('example.org');
		insert into users (name, is_active) values ('absent@example.org', 0), ('anna@example.org', 1), ('bert@example.org', 1);
		insert into users (name, quota) values ('full@example.org', '1K');
	END
	table domains "select name from domains where name = '%s'"
	table users "select name from users where name = '%s' and is_active"
	postconf -e virtual_mailbox_domains=sqlite:/etc/postfix/domains.cf virtual_mailbox_maps=sqlite:/etc/postfix/users.cf \
		virtual_transport=lmtp:unix:private/dovecot-lmtp

	sed -i 's/^!include auth-system/#&/' /etc/dovecot/conf.d/10-auth.conf
	cat >/etc/dovecot/sql.conf <<-END
		driver = sqlite
		connect = /etc/mail.db
		password_query = select name as user, '{PLAIN}secret' as password from users where name = '%u' and is_active
		user_query = select '/var/vmail/%d/%n' as home, '*:storage=' || quota as quota_rule$1 from users where name = '%u' and is_active
		iterate_query = select name as user from users
	END
	chmod 600 /etc/dovecot/sql.conf
	echo "mail_plugins = quota ${2-}" | configure
	configure <<-'END'
		mail_location = maildir:~/Maildir
		mail_privileged_group =
		passdb {
		  driver = sql
		  args = /etc/dovecot/sql.conf
		}
		userdb {
		  driver = sql
		  args = /etc/dovecot/sql.conf
		}
		service lmtp {
		  unix_listener /var/spool/postfix/private/dovecot-lmtp {
		    user = postfix
		  }
		}
		protocol lmtp {
		  mail_plugins = $mail_plugins sieve
		}
		plugin {
		  quota = maildir
		}
	END
}

# add_quota_policy RESTRICTIONS makes Postfix query Dovecot's quota service after applying RESTRICTIONS.
add_quota_policy() {
	postconf -e "smtpd_recipient_restrictions = $1, check_policy_service unix:private/quota"
	configure <<-'END'
		service quota-status {
		  executable = quota-status -p postfix
		  unix_listener /var/spool/postfix/private/quota {
		    user = postfix
		  }
		}
		plugin {
		  quota_status_success = DUNNO
		  quota_status_nouser = DUNNO
		}
	END
}
