#!/bin/sh
# Stops the services before the package is removed. An upgrade does not stop them.
set -eu

[ ! -x /usr/local/bin/mailraft ] || exit 0 # the services run that binary, not the packaged one

[ "$1" = remove ] || [ "$1" = 0 ] || exit 0
# If "host connect" failed partway, Dovecot may depend on our settings even though haproxy.cfg doesn't exist yet.
if [ -e /etc/mailraft/haproxy.cfg ] || { [ -e /etc/mailraft/host.json ] && [ -d /etc/dovecot/mailraft ]; }; then
	echo 'mailraft: this host still routes mail through mailraft; run "mailraft host disconnect" first' >&2
	exit 1
fi
# Without mailraft-firewall, nothing would restrict Dovecot's LMTP port after the next boot.
for rules in /etc/mailraft/firewall-dovecot-????????.nft; do
	[ -e "$rules" ] || continue
	echo "mailraft: Dovecot's LMTP port would be left open; run \"mailraft dovecot setup --undo\" first, or delete $rules if Dovecot is gone" >&2
	exit 1
done
[ ! -d /run/systemd/system ] || systemctl disable --now mailraft-host mailraft-reconcile-queue mailraft mailraft-frontend mailraft-console mailraft-firewall mailraft-firewall-watch
