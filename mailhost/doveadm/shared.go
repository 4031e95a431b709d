package doveadm

import (
	"crypto/sha256"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"mailraft/internal/mail"
	"mailraft/mailhost/userfiles"
)

// A shared namespace can give each user a separate index of other users'
// Maildirs (INDEX= in Dovecot 2.3, mail_index_path in 2.4). A colleague's
// changes then bypass the owner's indexes and our hook, and only show in the
// folders' directories. Like a delivery to a locked folder, they need Dovecot
// to open the folder, so they count toward a fingerprint's delivery part.
//
// The dbox formats don't work with separate indexes, so they aren't affected.

// maxEntries limits the files and directories examined per Maildir, so that one
// user can't slow down every survey. It's enough for about 2,000 folders.
const maxEntries = 20_000

// addSharedFolders returns f, the fingerprint of the mailbox at l, extended to
// cover changes by other users if any of its folders has an ACL.
func (s *Surveyor) addSharedFolders(l Location, f Fingerprint) Fingerprint {
	// Setting an ACL updates the indexes, so a private mailbox only has to be
	// examined again once they have changed.
	if f == 0 || l.Mail == "" || l.IsDbox() || s.private[l] == f.IndexPart() {
		return f
	}

	state, hasACL := describeMaildir(userfiles.MailboxRoot(l.Mail))
	if !hasACL {
		s.private[l] = f.IndexPart()
		return f
	}
	return f ^ hashText(state).DeliveryPart()&^inProgressBit
}

// describeMaildir returns a text that changes whenever a message file or folder
// under root is added, renamed or removed, and reports whether any folder has
// an ACL. It covers all folders, because those without an ACL can default to
// the inbox's. It doesn't list any message files, and a symbolic link to root
// gives the same result.
func describeMaildir(root string) (state string, hasACL bool) {
	hash, entries := sha256.New(), 0
	// The slash follows a symbolic link. Errors are left for Dovecot to report.
	_ = filepath.WalkDir(root+"/", func(path string, entry fs.DirEntry, err error) error {
		entries++
		switch {
		case entries > maxEntries:
			return fs.SkipAll
		case err != nil:
		case entry.Name() == userfiles.ACLFile:
			// Expunged has an ACL that locks everyone out.
			folder := strings.TrimPrefix(filepath.Base(filepath.Dir(path)), ".")
			hasACL = hasACL || folder != mail.ExpungedFolder
		case entry.IsDir() && (entry.Name() == "cur" || entry.Name() == "new"):
			if info, err := os.Lstat(path); err == nil {
				fmt.Fprintln(hash, strings.TrimPrefix(path, root), info.ModTime().UnixNano())
			}
			return fs.SkipDir
		case entry.IsDir() && entry.Name() == "tmp":
			return fs.SkipDir
		}
		return nil
	})
	return string(hash.Sum(nil)), hasACL
}
