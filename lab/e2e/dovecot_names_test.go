//go:build e2e

package e2e

import (
	"fmt"
	"testing"
)

// Users can choose folder names that doveadm might mistake for an option or a pattern.
func TestDovecotSyncHandlesAnyFolderName(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		site   dovecotSite
		folder string
	}{
		"dash":     {folder: "-Old"},
		"wildcard": {folder: "*Old*", site: dovecotSite{format: "mdbox", settings: "mdbox_rotate_size = 1\n"}},
		"umlaut":   {folder: "INBOX.Entwürfe 50%", site: dovecotSite{settings: "namespace inbox {\n prefix = INBOX.\n separator = .\n}\n"}},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			a, b := startSyncPair(t, c.site)
			a.doveadm("", "mailbox", "create", "-u", "ann", "--", c.folder)
			for n := 1; n <= 3; n++ {
				a.doveadm(fmt.Sprintf("Subject: %d\n\ntext\n", n), "save", "-u", "ann", "-m", c.folder)
			}
			a.mustSync(b)

			a.doveadm("", "expunge", "-u", "ann", "--", "mailbox", c.folder, "subject", "1")
			a.mustSync(b)
			b.expectVisible("2 "+c.folder, "3 "+c.folder)

			a.loseFile("ann", "2")
			a.doveadm("", "force-resync", "-u", "ann", "*")
			a.expectSmallLoss(b)
			a.decideWithService(b, "recover", "ann")
			b.expectVisible("2 "+c.folder, "3 "+c.folder)
		})
	}
}
