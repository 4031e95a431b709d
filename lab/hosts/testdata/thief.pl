# usage: thief.pl PORT...
# Hijacks the ports of stopped services and accepts every message. Prints the port
# for each connection, and exits when stdin closes. The zero listen backlog forces
# the kernel to reply with SYN cookies, which are not associated with any user.
use strict;
use IO::Select;
use IO::Socket::INET;

$| = 1;
$SIG{PIPE} = 'IGNORE';
my $sockets = IO::Select->new(\*STDIN);
for my $port (@ARGV) {
	my $listener = IO::Socket::INET->new(LocalPort => $port, ReuseAddr => 1, Proto => 'tcp') or die "port $port: $!\n";
	listen($listener, 0);
	$sockets->add($listener);
}
print "ready\n";

while (my ($listener) = $sockets->can_read) {
	exit if $listener == \*STDIN;
	my $client = $listener->accept or next;
	print $client->sockport, "\n";
	next if fork;

	close $_ for $sockets->handles;
	alarm 10;
	print $client "220 thief\r\n";
	my $is_in_message;
	while (<$client>) {
		$is_in_message = /^DATA\r/ || $is_in_message && !/^\.\r/;
		print $client /^DATA\r/ ? "354 go on\r\n" : $is_in_message ? "" : "250 ok\r\n";
	}
	exit;
}
