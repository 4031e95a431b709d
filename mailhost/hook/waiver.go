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

// After a planned switch, the service names the mailboxes for which the former server has used no further UID. Their claim raises
// nothing. Any failure in this file only costs that raise.

// waiverFile has a block in its first line, and a mailbox.Waiver in each other one.
const waiverFile = "waivers"

// storeWaivers replaces that file.
func (r *request) storeWaivers(lines []string) error {
	text := []byte(strings.Join(lines, "\n") + "\n")
	return files.WriteOwned(filepath.Join(r.roleDir, waiverFile), text, os.Getuid(), os.Getgid(), 0o644)
}

// isWaived reports whether the user's folders need no raise to a block.
func (r *request) isWaived(user string, folders []mailbox.Folder, block uint64) bool {
	text, _ := os.ReadFile(filepath.Join(r.roleDir, waiverFile))
	if !bytes.HasPrefix(text, fmt.Appendln(nil, block)) {
		return false
	}
	return bytes.Contains(text, fmt.Appendln(nil, mailbox.NewWaiver(user, folders)))
}
