package hook

import (
	"bytes"
	"fmt"
	"os"
	"path/filepath"
	"strings"

	"mailraft/internal/files"
	"mailraft/mailhost/doveadm/mailbox"
)

// After a switchover, the replication service sends us exemptions for the
// mailboxes in which the previously active server hasn't used any UIDs that we
// don't know about. Those mailboxes don't need a UID bump. This is only an
// optimization: if anything here fails, the mailbox is bumped as usual.

// exemptionFile starts with a line that holds the UID block that the exemptions
// apply to. Each remaining line is a mailbox.Exemption.
const exemptionFile = "waivers"

// storeExemptions replaces the contents of exemptionFile. lines holds the block
// number, followed by the exemptions.
func (r *request) storeExemptions(lines []string) error {
	text := []byte(strings.Join(lines, "\n") + "\n")
	return files.WriteOwned(filepath.Join(r.currentStateDir, exemptionFile), text, os.Getuid(), os.Getgid(), 0o644)
}

// isExempt reports whether the user's folders, in their current state, are
// exempt from being bumped to block.
func (r *request) isExempt(user string, folders []mailbox.Folder, block uint64) bool {
	text, _ := os.ReadFile(filepath.Join(r.currentStateDir, exemptionFile))
	if !bytes.HasPrefix(text, fmt.Appendln(nil, block)) {
		return false
	}
	return bytes.Contains(text, fmt.Appendln(nil, mailbox.NewExemption(user, folders)))
}
