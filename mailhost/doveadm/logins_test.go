package doveadm

import "testing"

func TestOnlyConnectionsToTheNamedSocketsAreCounted(t *testing.T) {
	const table = `Num       RefCount Protocol Flags    Type St Inode Path
0000000000000000: 00000002 00000000 00010000 0001 01 41710 /run/dovecot//login/imap
0000000000000000: 00000002 00000000 00000000 0001 02     0 /run/dovecot//login/imap
0000000000000000: 00000003 00000000 00000000 0001 03 41982 /run/dovecot//mailraft-imap
0000000000000000: 00000003 00000000 00000000 0001 03 41983 /run/dovecot//login/login
0000000000000000: 00000003 00000000 00000000 0001 03 41984 /run/other/login/imap
0000000000000000: 00000003 00000000 00000000 0001 03 41985
`
	for dir, want := range map[string]int{"/run/dovecot/": 2, "/run/dovecot": 2, "/run/other": 1, "": 0} {
		if got := countConnections(table, dir, "login/imap", "mailraft-imap"); got != want {
			t.Errorf("got %d connections in %q, want %d", got, dir, want)
		}
	}
}
