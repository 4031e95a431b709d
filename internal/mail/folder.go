package mail

import "strings"

// ExpungedFolder is the IMAP folder where a mailbox server retains deleted mail
// for a few days. After a failover to another mailbox server, mailraft searches
// the mailboxes and redelivers any recent mail that's missing. This folder lets
// it distinguish mail that the user deleted from mail that the server lost.
const ExpungedFolder = "Expunged"

// IsExpungedFolder reports whether name refers to ExpungedFolder, ignoring any
// prefix such as "INBOX.".
func IsExpungedFolder(name string) bool {
	return name[strings.LastIndexAny(name, "./")+1:] == ExpungedFolder
}
