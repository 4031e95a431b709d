#!/bin/bash
# Prints mailraft's resource usage on this host, one name and value per line.
# Services that aren't running are omitted.

# total adds up the first column of its input.
total() {
	local size sum=0
	while read -r size _; do ((sum += size)); done
	echo "$sum"
}

if exec 3<>/dev/tcp/127.0.0.1/8125; then
	printf 'GET /metrics HTTP/1.0\r\n\r\n' >&3
	timeout 10 grep -E '^(process_resident_memory_bytes|test_own_heap_bytes|process_open_fds|go_goroutines) ' <&3
fi
cd /var/lib/mailraft && du --summarize --bytes content state raft tracking | while read -r size name; do echo "$name $size"; done
service=$(pgrep --oldest --full 'dovecot sync.*--peer-copy')
if [ -n "$service" ]; then
	echo service_memory $(($(ps -o rss= "$service") * 1024))
	echo service_files "$(ls /proc/"$service"/fd | wc -l)"
	echo service_records "$(du --summarize --bytes --exclude='*.deleted' /var/lib/dovecot/mailraft* | total)"
	echo service_ledgers "$(find /var/lib/dovecot/mailraft* -name '*.deleted' -printf '%s\n' | total)"
fi
if [ -d /var/spool/postfix ]; then
	echo postfix_queue "$(find /var/spool/postfix/{incoming,active,deferred} -type f | wc -l)"
fi
echo processes "$(ps -e -o pid= | wc -l)"
