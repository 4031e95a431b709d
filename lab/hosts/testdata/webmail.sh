#!/bin/sh
# Extends mariadb.sh with the rest of an ISPmail-style server: Roundcube over
# HTTPS, a DKIM key, a training script, a cron job and some larger tables.
set -eu
openssl req -x509 -nodes -newkey ec -pkeyopt ec_paramgen_curve:P-256 -days 89 -subj /CN=mail.example.org \
	-addext subjectAltName=DNS:mail.example.org,DNS:webmail.example.org,DNS:mbx1.example.org \
	-keyout /etc/ssl/private/ssl-cert-snakeoil.key -out /etc/ssl/certs/ssl-cert-snakeoil.pem

cat >/etc/apache2/sites-available/webmail.conf <<'END'
<VirtualHost *:443>
    ServerName webmail.example.org
    DocumentRoot /var/lib/roundcube/public_html
    Include /etc/roundcube/apache.conf
    SSLEngine on
    SSLCertificateFile /etc/ssl/certs/ssl-cert-snakeoil.pem
    SSLCertificateKeyFile /etc/ssl/private/ssl-cert-snakeoil.key
</VirtualHost>
END
a2enmod ssl
a2ensite webmail

install -d -o _rspamd -g _rspamd /var/lib/rspamd/dkim
openssl genrsa 2048 | install -m 400 -o _rspamd /dev/stdin /var/lib/rspamd/dkim/example.org.mail.key

printf '#!/bin/sh\nexec rspamc learn_spam\n' | install -D /dev/stdin /usr/local/lib/training/learn
printf 'sieve_plugins = sieve_extprograms\nsieve_pipe_bin_dir = /usr/local/lib/training\n' >>/etc/dovecot/local.conf

mkdir -p /etc/cron.d
echo '@daily root doveadm expunge -A mailbox Trash savedbefore 30d' >/etc/cron.d/empty-trash

mariadb mail <<'END'
create table quota (name varchar(99) primary key, bytes int);
create table roundcube.large select seq, repeat(sha1(seq), 25) as data from seq_1_to_30000; -- 30 MB
END
systemctl restart apache2 dovecot postfix
