#!/bin/sh
# Keeps the data directories, because they may hold accepted mail.
set -eu

data=/var/lib/mailraft

case "$1" in
purge)
	[ -x /usr/local/bin/mailraft ] || rm -f /etc/mailraft/mailraft.toml /etc/mailraft/accepted.json* $data-active.url
	[ -x /usr/local/bin/mailraft ] || rm -rf /etc/mailraft/host.json /etc/mailraft/host.env $data-host /etc/mailraft/firewall.nft /etc/mailraft/sync.json $data-dovecot /etc/mailraft/console.env $data-console
	rmdir --ignore-fail-on-non-empty /etc/mailraft /etc/mailraft-frontend 2>/dev/null || true
	;;
remove | 0) [ ! -d /run/systemd/system ] || systemctl daemon-reload ;;
*) exit 0 ;;
esac

if [ "$1" != purge ] && [ -n "$(ls -A $data 2>/dev/null)" ]; then
	echo "mailraft: if this host is still a cluster member, the others will report it as down. If it will not rejoin, run on another member:"
	echo "  mailraft boundary remove NAME"
fi
[ "$1" != remove ] || exit 0
if [ -n "$(ls -A $data 2>/dev/null)" ]; then
	echo "mailraft: $data was kept because it may contain accepted mail. To delete it permanently:"
	echo "  rm -r $data"
fi
