#!/bin/sh
# Stops the services before the package is removed. An upgrade does not stop them.
set -eu

[ ! -x /usr/local/bin/mailraft ] || exit 0 # the services run that program, and not the one of the package

case "$1" in
remove | 0) [ ! -d /run/systemd/system ] || systemctl disable --now mailraft mailraft-frontend mailraft-dovecot mailraft-console ;;
esac
