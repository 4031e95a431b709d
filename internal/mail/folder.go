package mail

import "strings"

// ExpungedFolder is the folder in which a mailbox server keeps the mail that a user has deleted for some days, so
// that such mail is not taken for missing.
const ExpungedFolder = "Expunged"

// IsExpungedFolder reports whether a folder is ExpungedFolder, with or without a prefix such as "INBOX.".
func IsExpungedFolder(name string) bool {
	return name[strings.LastIndexAny(name, "./")+1:] == ExpungedFolder
}
