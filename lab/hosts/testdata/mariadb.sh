#!/bin/sh
# Moves the users from site.sh to MariaDB, and configures fail2ban to count even
# connections that never attempt a login.
set -eu
systemctl start mariadb
{
	echo "create database mail; grant select on mail.* to mail@'127.0.0.1' identified by 'sql-password'; use mail;"
	echo "create table users (name varchar(99) primary key, password text, quota text);"
	sqlite3 /etc/mail.db '.mode insert users' 'select * from users'
} | mariadb

printf '%s\n' 'hosts = 127.0.0.1' 'user = mail' 'password = sql-password' 'dbname = mail' \
	"query = select name from users where name = '%s'" >/etc/postfix/users.cf
postconf -e virtual_mailbox_maps=mysql:/etc/postfix/users.cf

concatenate="s#'/var/vmail/' || name#concat('/var/vmail/', name)#; s#'\*:storage=' || quota#concat('*:storage=', quota)#"
if [ -e /etc/dovecot/sql.conf ]; then
	sed -i "$concatenate; s/^driver = .*/driver = mysql/
		s/^connect = .*/connect = host=127.0.0.1 dbname=mail user=mail password=sql-password/" /etc/dovecot/sql.conf
else
	sed -i "$concatenate; /^sqlite_/d
		s/^sql_driver = .*/sql_driver = mysql\nmysql 127.0.0.1 {\nuser = mail\npassword = sql-password\ndbname = mail\n}/" /etc/dovecot/local.conf
fi

cat >/etc/fail2ban/jail.d/mail.local <<'END'
[DEFAULT]
backend = systemd
banaction = nftables
maxretry = 2
[sshd]
enabled = false
[dovecot]
enabled = true
mode = aggressive
[postfix]
enabled = true
mode = aggressive
END
systemctl restart dovecot postfix fail2ban
