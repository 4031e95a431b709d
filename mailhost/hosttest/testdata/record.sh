#!/usr/bin/env bash
# Records what Dovecot and Postfix answer at the sites of lab/hosts/testdata, before mailraft is installed. Run it as root
# when a site changes, or when a test misses an answer, and then run "make generate". It boots one fresh machine at a time.
#
# NAME.txt has each command with its output. NAME.diff has only what differs from dovecot-2.3.txt.
set -euo pipefail
cd "$(dirname "$0")"
lab=../../../lab/hosts
export DEBIAN_HOSTS_DIR=${DEBIAN_HOSTS_DIR:-/var/tmp/debian-hosts-record}

hosts() { "$lab/debian-hosts" "$@"; }
run() { hosts run host1 -- "$@"; }
record() { run bash <questions.sh; }
record_difference() { record | { diff -U0 -F '^[-a-z].*[-{]$' dovecot-2.3.txt - || true; } | tail -n +3 >"$1.diff"; }

install_packages() {
	hosts download host1 --no-install-recommends "$@"
	run env DEBIAN_FRONTEND=noninteractive apt-get -qq --yes -o Dpkg::Options::=--force-unsafe-io install --no-install-recommends "$@"
}

boot_server() {
	export DEBIAN_RELEASE=$1
	hosts up 1
	install_packages postfix postfix-sqlite sqlite3 haproxy nftables dovecot-{imapd,pop3d,lmtpd,managesieved,sqlite}
}

# record_installer NAME [PACKAGE...]
record_installer() {
	hosts restore host1
	hosts start host1
	[ $# = 1 ] || install_packages "${@:2}"
	cat "$lab/testdata/installers/"{common,"$1"}.sh | run sh -c 'cat >site.sh && sh site.sh && systemctl restart dovecot postfix'
	record_difference "$1"
}

trap 'hosts down' EXIT
boot_server bookworm
hosts save host1
hosts start host1
run sh <"$lab/testdata/site.sh"
record >dovecot-2.3.txt

# Two sites are refused as they come. They are recorded again after the remedies.
record_installer iRedMail
run sh -e <<'END'
sed -i '/^protocol lmtp/a lda_mailbox_autocreate = yes\nlda_mailbox_autosubscribe = yes' /etc/dovecot/local.conf
systemctl restart dovecot
END
record_difference iRedMail-prepared

record_installer Debian
run sh -e <<'END'
printf '%s\n' 'namespace inbox {' 'separator = /' '}' 'mail_location = maildir:~/Maildir' 'auth_username_format = %Ln' \
	'first_valid_uid = 1000' 'last_valid_uid = 59999' >>/etc/dovecot/local.conf
postconf -e mailbox_command=/usr/lib/dovecot/dovecot-lda
systemctl restart dovecot
END
record_difference Debian-prepared

record_installer ISPConfig
record_installer Modoboa
record_installer ISPmail dovecot-fts-xapian
record_installer Mail-in-a-Box spampd ufw dovecot-antispam
hosts down

boot_server trixie
run sh <"$lab/testdata/site.sh"
record >dovecot-2.4.txt
