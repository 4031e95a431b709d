package doveadm

import (
	"crypto/sha256"
	"encoding/binary"
	"fmt"
	"os"
	"strings"
	"time"

	"mailraft/mailhost/userfiles"
)

// This file detects mailbox changes by calling stat on a few files. The
// replication service checks every mailbox every few seconds, which would be
// too expensive to do through Dovecot.
//
// Dovecot records changes to INBOX in that folder's index log, and changes to
// other folders in the folder list's log. It does so before acknowledging a
// delivery, and its own IMAP NOTIFY watches the same two files. Unlike change
// notifications, changes to these files can't be missed while the service is
// down.
//
// There are two exceptions. Another user's changes to a shared folder may go to
// a different index (see shared.go). And a delivery to a Maildir folder that
// another process has locked isn't recorded until the folder is next read. To
// cover that, Dovecot runs our hook program before each delivery, and the hook
// touches a marker file in the user's home directory. Nothing records the end
// of a delivery, so the fingerprint changes when it starts, and again once
// enough time has passed for it to have finished.

// A delivery finishes within usualDeliveryTime unless the disk hangs. Cluster
// members time it out after maxDeliveryTime.
const usualDeliveryTime, maxDeliveryTime = 10 * time.Second, 10 * time.Minute

// Location holds a mailbox's directories on one server.
type Location struct {
	User  string `json:"User"`  // set only when the location is sent to a Surveyor
	Index string `json:"Index"` // INBOX index directory; empty if unknown
	Mail  string `json:"Mail"`  // INBOX message directory, possibly on another disk
	Home  string `json:"Home"`  // home directory, which holds the marker file
}

// IsDbox reports whether the mailbox is in sdbox or mdbox format, where every
// delivery updates the index. It goes by the path, because the user database
// can override the format in Dovecot's settings.
func (l Location) IsDbox() bool { return strings.HasSuffix(l.Mail, "/dbox-Mails") }

// Fingerprint is a hash that changes whenever Dovecot modifies a mailbox, and
// sometimes when it only reads one. Zero means the index files are missing, so
// the caller has to query Dovecot instead.
//
// The high bits track the index files, and the low bits track deliveries.
type Fingerprint uint64

const (
	// deliveryBits masks the low bits, which track deliveries.
	deliveryBits Fingerprint = 1<<24 - 1
	// inProgressBit is set for usualDeliveryTime after a delivery starts.
	inProgressBit Fingerprint = 1
)

// IndexPart returns the bits that track the index files.
func (f Fingerprint) IndexPart() Fingerprint { return f &^ deliveryBits }

// DeliveryPart returns the bits that change when a delivery starts, and again
// once it must have finished. In a Maildir with shared folders, they also
// change with the message files. Otherwise, they are zero if there have been no
// deliveries.
func (f Fingerprint) DeliveryPart() Fingerprint { return f & deliveryBits }

// IsDelivering reports whether a delivery may be in progress. If so, a message
// could still be stored without changing the fingerprint.
func (f Fingerprint) IsDelivering() bool { return f&inProgressBit != 0 }

// NewFingerprint computes a fingerprint from index, an arbitrary description of
// the index files' state, and deliveredAt, the start of the last delivery (zero
// if none).
//
// The result also depends on the current time. It changes usualDeliveryTime
// after deliveredAt, so that the caller checks the mailbox again once the
// message has been stored. For Maildir, it changes once more after
// maxDeliveryTime, in case the delivery was stuck.
func (l Location) NewFingerprint(index string, deliveredAt time.Time) Fingerprint {
	f := hashText(index).IndexPart()
	if deliveredAt.IsZero() {
		return f
	}

	// Without Abs, a time far in the future would count as a delivery in
	// progress until the clock caught up.
	age := time.Since(deliveredAt).Abs()
	mayBeStuck := age <= maxDeliveryTime && !l.IsDbox()
	f |= hashText(fmt.Sprint(deliveredAt.UnixNano(), mayBeStuck)).DeliveryPart() &^ inProgressBit
	if age < usualDeliveryTime {
		f |= inProgressBit
	}
	return f
}

func hashText(text string) Fingerprint {
	sum := sha256.Sum256([]byte(text))
	return Fingerprint(binary.BigEndian.Uint64(sum[:]))
}

// takeFingerprint returns the mailbox's current fingerprint. It returns zero if
// the index directory is unknown, or if the folder list's log or INBOX's
// message directory is missing.
func (l Location) takeFingerprint() Fingerprint {
	folderListLog, err := os.Stat(userfiles.MailboxRoot(l.Index) + "/dovecot.list.index.log")
	if err == nil && l.Mail != l.Index {
		_, err = os.Stat(l.Mail)
	}
	if err != nil || l.Index == "" {
		return 0
	}

	index := fmt.Sprintln(folderListLog.Size(), folderListLog.ModTime().UnixNano())
	if inboxLog, err := os.Stat(l.Index + "/dovecot.index.log"); err == nil {
		index += fmt.Sprintln(inboxLog.Size(), inboxLog.ModTime().UnixNano())
	}
	return l.NewFingerprint(index, userfiles.LastDelivery(l.Home))
}
