package mail

import "strings"

// ExpungedFolder is the IMAP folder in which a mailbox server keeps deleted mail for some days. After a
// failover, members search the mailboxes and send missing mail again. This folder lets them tell mail that
// the user has deleted from mail that the server has lost.
const ExpungedFolder = "Expunged"

// IsExpungedFolder reports whether a folder is ExpungedFolder, with or without a prefix such as "INBOX.".
func IsExpungedFolder(name string) bool {
	return name[strings.LastIndexAny(name, "./")+1:] == ExpungedFolder
}
