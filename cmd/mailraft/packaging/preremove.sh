#!/bin/sh
# Stops the services before the package is removed. An upgrade does not stop them.
set -eu

[ ! -x /usr/local/bin/mailraft ] || exit 0 # the services run that program, and not the one of the package

[ "$1" = remove ] || [ "$1" = 0 ] || exit 0
# A "host connect" that has failed half-way has not written haproxy.cfg yet, but Dovecot may already need our settings.
if [ -e /etc/mailraft/haproxy.cfg ] || { [ -e /etc/mailraft/host.json ] && [ -d /etc/dovecot/mailraft ]; }; then
	echo 'mailraft: the mail of this host still passes through mailraft; first run "mailraft host disconnect"' >&2
	exit 1
fi
[ ! -d /run/systemd/system ] || systemctl disable --now mailraft-host mailraft-fence mailraft mailraft-frontend mailraft-console mailraft-firewall
