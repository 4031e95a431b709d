#!/bin/sh
# Creates the users, the directories and the configuration, and prints the next command. It starts
# nothing, so that installing the package opens no port.
set -eu

# renew_files never fails the installation, because the old files go on working.
renew_files() {
	[ -e /etc/dovecot/mailraft/options.json ] || return 0
	PATH=/usr/local/bin:$PATH mailraft host reconfigure ||
		echo 'mailraft: WARNING: this host is not up to date. Repair the cause above, and run: mailraft host reconfigure' >&2
}

case "$1" in
triggered) renew_files && exit ;;
configure | 1 | 2) ;; # dpkg passes a word, and rpm the number of installed versions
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
getent group mailraft-hook >/dev/null || groupadd --system mailraft-hook # Dovecot needs it, also after a removal
[ -d /etc/mailraft-frontend ] || install -d -m 750 -g mailraft-frontend /etc/mailraft-frontend
[ -d /etc/mailraft ] || install -d -m 750 -g mailraft /etc/mailraft
[ -d $data ] || install -d -m 700 -o mailraft -g mailraft $data # the service may run as another user
[ -d $data-console ] || install -d -m 700 -o mailraft-console -g mailraft-console $data-console
[ -e $config ] || install -m 640 -g mailraft /usr/share/mailraft/mailraft.toml $config
[ ! -d /run/systemd/system ] || systemctl daemon-reload

for old in /usr/local/bin/mailraft /etc/systemd/system/mailraft.service /etc/systemd/system/mailraft-frontend.service; do
	[ ! -e $old ] || echo "mailraft: $old is used instead of the one in this package. Delete it, and run: systemctl daemon-reload"
done

# is_running also returns true while a service starts, which takes long if the members have no quorum.
is_running() {
	case $(systemctl show --property=ActiveState --value "$1" 2>/dev/null) in
	active | activating | reloading) ;;
	*) return 1 ;;
	esac
}

renew_files

other_service=
if is_running mailraft-host; then
	other_service=running
	systemctl restart --no-block mailraft-host
	echo "mailraft: the service of this mailbox server restarts with the new version."
fi
if is_running mailraft-console; then
	other_service=running
	systemctl restart --no-block mailraft-console
	echo "mailraft: the console restarts with the new version."
fi
if is_running mailraft-frontend; then
	other_service=running
	systemctl restart --no-block mailraft-frontend
	echo "mailraft: the front end restarts with the new version."
fi

if is_running mailraft; then
	systemctl restart --no-block mailraft-restart # begins to wait again if it still waits after an earlier upgrade
	echo "mailraft: the service restarts with the new version when the other members accept mail, usually within two minutes."
elif [ -n "$(ls -A $data)" ]; then
	cat <<-END
		mailraft: $data has the data of a member. To start it:
		  systemctl enable --now mailraft
	END
elif [ -z "$other_service" ]; then
	cat <<-END
		mailraft is installed, but not started.
		On a server with Postfix and Dovecot, to add a second one and a witness (see /usr/share/doc/mailraft):
		  mailraft host init ADDRESS-OF-THE-SECOND-SERVER
		On the witness, the second server or a replacement, with the token that you have got:
		  mailraft host join
		Otherwise, to create a boundary with this host as its first member:
		  mailraft boundary init
		To join a boundary, run the command that "init" has printed, or "mailraft boundary token" on a member:
		  mailraft boundary join ADDRESS:8025
		On a mailbox server with Dovecot:
		  mailraft dovecot setup --help
	END
fi
