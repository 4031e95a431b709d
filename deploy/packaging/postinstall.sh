#!/bin/sh
# Creates the users, directories and configuration, and prints the next steps. A fresh install
# doesn't start any services or open any ports.
set -eu

# reconfigure never fails the installation, because the old files still work.
reconfigure() {
	[ -e /etc/dovecot/mailraft/options.json ] || return 0
	PATH=/usr/local/bin:$PATH mailraft host reconfigure ||
		echo 'mailraft: WARNING: the configuration on this host is not up to date. Fix the error above, then run: mailraft host reconfigure' >&2
}

case "$1" in
triggered) reconfigure && exit ;;
configure | 1 | 2) ;; # dpkg passes an action; rpm passes the number of installed versions
*) exit 0 ;;
esac

config=/etc/mailraft/mailraft.toml
data=/var/lib/mailraft

getent passwd mailraft >/dev/null || useradd --system --user-group --home-dir $data --shell /usr/sbin/nologin mailraft
getent passwd mailraft-frontend >/dev/null ||
	useradd --system --user-group --home-dir /nonexistent --shell /usr/sbin/nologin mailraft-frontend
getent passwd mailraft-console >/dev/null ||
	useradd --system --user-group --home-dir $data-console --shell /usr/sbin/nologin mailraft-console
getent group mailraft-status >/dev/null || groupadd --system mailraft-status
getent group mailraft-hook >/dev/null || groupadd --system mailraft-hook # Dovecot needs it even after the package is removed
[ -d /etc/mailraft-frontend ] || install -d -m 750 -g mailraft-frontend /etc/mailraft-frontend
[ -d /etc/mailraft ] || install -d -m 750 -g mailraft /etc/mailraft
[ -d $data ] || install -d -m 700 -o mailraft -g mailraft $data # the service may run as another user
[ -d $data-console ] || install -d -m 700 -o mailraft-console -g mailraft-console $data-console
[ -e $config ] || install -m 640 -g mailraft /usr/share/mailraft/mailraft.toml $config
[ ! -d /run/systemd/system ] || systemctl daemon-reload

for old in /usr/local/bin/mailraft /etc/systemd/system/mailraft.service /etc/systemd/system/mailraft-frontend.service; do
	[ ! -e $old ] || echo "mailraft: $old overrides the packaged version. Delete it, then run: systemctl daemon-reload"
done

# is_running also returns true while a service is starting, which can take a long time without a quorum.
is_running() {
	case $(systemctl show --property=ActiveState --value "$1" 2>/dev/null) in
	active | activating | reloading) ;;
	*) return 1 ;;
	esac
}

reconfigure

other_service=
if is_running mailraft-host; then
	other_service=running
	systemctl restart --no-block mailraft-host
	echo "mailraft: restarting mailraft-host with the new version."
fi
if is_running mailraft-console; then
	other_service=running
	systemctl restart --no-block mailraft-console
	echo "mailraft: restarting the console with the new version."
fi
if is_running mailraft-frontend; then
	other_service=running
	systemctl restart --no-block mailraft-frontend
	echo "mailraft: restarting the frontend with the new version."
fi

if is_running mailraft; then
	systemctl restart --no-block mailraft-restart # starts over if it's still waiting from an earlier upgrade
	echo "mailraft: this member will restart with the new version once the others are accepting mail, usually within two minutes."
elif [ -n "$(ls -A $data)" ]; then
	cat <<-END
		mailraft: $data contains an existing member's data. To start it:
		  systemctl enable --now mailraft
	END
elif [ -z "$other_service" ]; then
	cat <<-END
		mailraft is installed but not started.
		To add a second server and a witness to this Postfix and Dovecot server (see /usr/share/doc/mailraft):
		  mailraft host init SECOND-SERVER-ADDRESS
		To join as the witness, second server or replacement server (requires a token):
		  mailraft host join
		Otherwise, to create a cluster with this host as its first member:
		  mailraft boundary init
		To join a cluster, use the command printed by "init", or by "mailraft boundary token" on a member:
		  mailraft boundary join ADDRESS:8025
		To let three hosts form a cluster from one configuration file instead, see:
		  /usr/share/doc/mailraft/docs/queue/install.md
		To set up a Dovecot mailbox server:
		  mailraft dovecot setup --help
	END
fi
