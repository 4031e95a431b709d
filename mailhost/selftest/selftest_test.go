package selftest

import (
	"strings"
	"testing"
)

func TestDebugLinesAreNeverReportedAsTheCause(t *testing.T) {
	const debug = "lmtp(mailraft-rehearsal)<25135><RGxw>: Debug: sieve: storage personal: file: Storage path '/home/sieve' not found\n"
	const fatal = "doveconf: Fatal: Couldn't open include file /etc/dovecot/conf.d/sql.conf: Permission denied\n"

	for log, want := range map[string]string{
		debug + fatal + debug: "sql.conf: Permission denied",
		debug:                 "mailraft's Sieve script failed or did not run first",
	} {
		if err := new(testRun).explain("could not bump UIDs", log); !strings.Contains(err.Error(), want) {
			t.Errorf("got %q, want %q", err, want)
		}
	}
}
