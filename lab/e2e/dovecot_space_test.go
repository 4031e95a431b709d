//go:build e2e

package e2e

import (
	"fmt"
	"slices"
	"strings"
	"testing"
)

// A user archives mail, moves it to the trash and deletes it, leaving copies at
// each step. The active server shares their storage between folders, but they
// reach the passive server as separate messages.
func TestDovecotSyncNeedsAboutAsMuchDiskOnThePassiveServer(t *testing.T) {
	t.Parallel()
	const remove = `STORE 1:* +FLAGS.SILENT \Deleted`
	for way, steps := range map[string][][]string{
		"MOVE": {{"SELECT INBOX", "MOVE 1:* Archive"}, {"SELECT Archive", "MOVE 1:* Trash"}, {"SELECT Trash", remove, "CLOSE"}},
		"COPY and a later EXPUNGE": {
			{"SELECT INBOX", "COPY 1:* Archive"}, {"SELECT INBOX", remove, "CLOSE"},
			{"SELECT Archive", "COPY 1:* Trash"}, {"SELECT Archive", remove, "CLOSE"},
			{"SELECT Trash", remove, "CLOSE"},
		},
	} {
		for _, format := range []string{"maildir", "mdbox"} {
			t.Run(format+" with "+way, func(t *testing.T) {
				t.Parallel()
				a, b := startSyncPair(t, dovecotSite{format: format})
				a.imap("CREATE Archive", "CREATE Trash")
				for n := 1; n <= 4; n++ {
					a.save("INBOX", n, firstDelivery, "\n"+strings.Repeat("2 MB of text in all\n", 100_000))
				}
				a.mustSync(b)

				for _, commands := range steps {
					a.imap(commands...)
					a.mustSync(b)
					if strings.HasPrefix(commands[1], "COPY") {
						continue // the user has the mail twice, and so does the passive server
					}

					a.mustSync(b)
					if onA, onB := a.measureHome(), b.measureHome(); onB*10 > onA*12 {
						t.Errorf("after %q, the passive server uses %d kB, and the active one %d kB", commands, onB, onA)
					}
				}

				for _, d := range []syncPeer{a, b} {
					d.expectVisible()
					kept := slices.Compact(d.readTable("fetch", "-u", "ann", "hdr.subject", "mailbox", expunged))
					if !slices.Equal(kept, []string{"1", "2", "3", "4"}) {
						t.Errorf("Expunged has %q, want all four messages", kept)
					}
				}
			})
		}
	}
}

// measureHome returns the size of the user's home directory in kilobytes,
// counting hard-linked files once.
func (d syncPeer) measureHome() (size int) {
	d.t.Helper()
	if _, err := fmt.Sscan(d.run("du", "-sk", d.home("ann")), &size); err != nil {
		d.t.Fatal(err)
	}
	return size
}
