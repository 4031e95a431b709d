package doveadm

import (
	"fmt"
	"hash/fnv"
	"os"
	"time"

	"mailraft/mailhost/home"
)

// The service of a pair must know every few seconds which mailboxes have changed.
//
// Asking Dovecot about each mailbox would cost too much, so the service only looks at files. Dovecot records each change of
// INBOX in the index log of that folder, and each change of another folder in the log of the folder list. It does so before
// it confirms a delivery, and its own IMAP NOTIFY watches the same two files. Unlike events, files cannot be missed
// while the service is down.
//
// There is one exception: a delivery to a Maildir folder that another process has locked is not recorded until the folder is
// read. So our hook touches a file in the user's home, the marker, before each delivery. The fingerprint keeps changing while that
// delivery may still be storing its message.

// A delivery takes less than usualDelivery, unless the disk hangs. The members give up after longestDelivery.
const usualDelivery, longestDelivery = 10 * time.Second, 10 * time.Minute

// Location says where a server keeps a mailbox.
type Location struct {
	User  string // only in a survey
	Index string // the directory with the index of INBOX; empty if it is unknown
	Mail  string // the directory with the messages of INBOX, which may be on another disk
	Home  string // the directory with the marker
}

// Fingerprint changes whenever Dovecot changes a mailbox, and sometimes when it only reads. Zero means that the index files
// are missing, so the service must ask Dovecot.
type Fingerprint uint64

func (l Location) takeFingerprint() Fingerprint {
	list, err := os.Stat(home.TrimInbox(l.Index) + "/dovecot.list.index.log")
	if err == nil && l.Mail != l.Index {
		_, err = os.Stat(l.Mail)
	}
	if err != nil || l.Index == "" {
		return 0
	}

	hash := fnv.New64a()
	fmt.Fprintln(hash, list.Size(), list.ModTime().UnixNano())
	if inbox, err := os.Stat(l.Index + "/dovecot.index.log"); err == nil {
		fmt.Fprintln(hash, inbox.Size(), inbox.ModTime().UnixNano())
	}

	// The age counts for usualDelivery, so the fingerprint keeps changing for that time. It changes once more after longestDelivery.
	if marker, err := os.Lstat(l.Home + "/" + home.MarkerFile); err == nil {
		age := time.Since(marker.ModTime()).Abs()
		fmt.Fprintln(hash, marker.ModTime().UnixNano(), min(age, usualDelivery), age > longestDelivery)
	}
	return Fingerprint(hash.Sum64())
}
