#!/bin/sh
# Copies a certbot certificate and key for mailraft, since only root can read certbot's keys.
# Run it once with the certificate name. certbot will then run it after each renewal.
set -eu
PATH=$PATH:/usr/sbin:/sbin # for runuser, which isn't in cron's PATH

command -v mailraft >/dev/null || exit 0 # the package was removed

config=/etc/mailraft/mailraft.toml
live=${RENEWED_LINEAGE:-}
[ $# = 0 ] || live=/etc/letsencrypt/live/$1
if [ -z "$live" ]; then
	# shellcheck disable=SC2010 # the names are only for display
	echo "usage: $0 NAME, where NAME is one of: $(ls /etc/letsencrypt/live 2>/dev/null | grep -v README | tr '\n' ' ')" >&2
	exit 64
fi
name=${live##*/}
cert=/etc/mailraft/$name.pem
key=/etc/mailraft/$name.key
[ $# = 1 ] || [ -e "$cert" ] || exit 0 # mailraft does not use this certificate

trap 'rm -f "$cert.new" "$key.new" "$cert.toml"' EXIT
install -m 640 -g mailraft "$live/fullchain.pem" "$cert.new"
install -m 640 -g mailraft "$live/privkey.pem" "$key.new"

# Validate only the certificate and key. If an unrelated config error failed this hook, certbot wouldn't retry it.
printf 'name = "check"\nhostname = "check.invalid"\ndir = "/nonexistent"\n[cluster]\nlisten = "127.0.0.1:1"\n[smtp]\ntls-cert = "%s"\ntls-key = "%s"\n' "$cert.new" "$key.new" >"$cert.toml"
chmod 644 "$cert.toml"
runuser -u mailraft -- mailraft config check --config "$cert.toml" >/dev/null

mv "$cert.new" "$cert" # a running member picks up the new files automatically
mv "$key.new" "$key"
[ $# = 1 ] || exit 0
grep -qF "\"$cert\"" $config || sed -i -e "s|^# tls-cert = .*|tls-cert = \"$cert\"|" -e "s|^# tls-key  = .*|tls-key  = \"$key\"|" $config
if ! grep -qF "\"$cert\"" $config; then
	echo "Add these lines to the [smtp] section of $config, then rerun this command:" >&2
	printf 'tls-cert = "%s"\ntls-key  = "%s"\n' "$cert" "$key" >&2
	exit 78
fi
echo "mailraft now uses the $name certificate and will pick up renewals automatically."
if systemctl is-active --quiet mailraft; then systemctl reload mailraft; fi
