package mail

import "strings"

// ExpungedFolder is the IMAP folder where a mailbox server retains deleted mail
// for a few days. After a failover, members search the mailboxes and resubmit
// anything that's missing. This folder lets them distinguish mail that the user
// deleted from mail that the server lost.
const ExpungedFolder = "Expunged"

// IsExpungedFolder reports whether name refers to ExpungedFolder, ignoring any
// prefix such as "INBOX.".
func IsExpungedFolder(name string) bool {
	return name[strings.LastIndexAny(name, "./")+1:] == ExpungedFolder
}
