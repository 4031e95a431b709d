#!/usr/bin/env bash
# record.sh runs this script on each site. It prints the commands that the setup may run, each with its output.

ask() {
	echo "-- $* --"
	"$@" 2>/dev/null </dev/null || echo "exit status $?"
}

# shorten drops the services and settings of Dovecot that do not concern mailraft.
shorten() {
	local services='aggregator|anvil|auth.*|config|dict.*|director|dns.client|health-check|imap-(hibernate|urlauth.*)|indexer.*|ipc|log|.*stats'
	local settings='drop_priv_before_exec|idle_kill.*|mode|privileged_group|process_limit|protocol|reuse_port|vsz_limit'
	local families='auth_(cache|policy)|director|imapc|mail_cache|mail_index_(log2?|rewrite)|mbox|old_stats|pop3c?|ssl|submission_relay'
	sed -E -e "/^service ($services) \{/,/^\}/d" -e "/^ +($settings) =/d" -e "/^($families)_\w+ =/d" -e '/^#/d' -e 's/ $//'
}

ask doveconf -n | grep -E '^(--|# 2\.)'
ask doveconf -aP | shorten
ask doveconf -a service | shorten
for name in base_dir state_dir libexec_dir listen sendmail_path default_internal_user default_internal_group; do
	ask doveconf -hPx $name | cat # Dovecot 2.4 fails if its output is a file that is not empty
done

lmtp=protocol=lmtp
if dovecot --version | grep -q '^2\.3'; then lmtp=service=lmtp; fi
ask doveadm user '*'
for user in $(doveadm user '*'); do
	ask doveadm -f tab user -- "$user"
	ask doveadm user -f home -- "$user"
	ask doveadm user -u -f uid -- "$user"

	# Only the exit status of these two commands counts.
	ask doveadm user -u -- "$user" | grep -E '^(--|exit)'
	[[ $user = *@* ]] || user=$user@$(postconf -h myhostname)
	ask doveadm user -u -x $lmtp -- "$user" | grep -E '^(--|exit)'
done

ask postconf -n
ask postconf -x | grep -E '^(--|\w*transport(_maps)? |my|mail_owner|mailbox_command|virtual_mailbox_(maps|domains)|inet_|recipient_delimiter|maximal_queue|queue_directory|hash_queue_names|(dovecot|lmtp)_destination_recipient_limit)'
ask postconf -M | tr -s ' '
ask postconf -Px
ask postconf -dh sendmail_path
for table in $(postconf -xh transport_maps); do
	echo "-- postmap -q - $table --"
	doveadm user '*' | sed 'p; s/.*@//' | sort -u | postmap -q - "$table" || echo "exit status $?"
done

ask getent passwd | grep -E '^(--|(root|mail|nobody|postfix|haproxy|vmail|anna|bert):)'
