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

// The service of a pair must know every few seconds which mailboxes have changed.
//
// Asking Dovecot about each mailbox would cost too much, so the service only looks at files. Dovecot records each change of
// INBOX in the index log of that folder, and each change of another folder in the log of the folder list. It does so before
// it confirms a delivery, and its own IMAP NOTIFY watches the same two files. Unlike events, files cannot be missed
// while the service is down.
//
// There is one exception: a delivery to a Maildir folder that another process has locked is not recorded until the folder is
// read. So our hook touches a file in the user's home, the marker, before each delivery. The fingerprint shows that such a
// delivery has begun, and changes again when it must have ended.

// A delivery takes less than usualDelivery, unless the disk hangs. The members give up after longestDelivery.
const usualDelivery, longestDelivery = 10 * time.Second, 10 * time.Minute

// Location says where a server keeps a mailbox.
type Location struct {
	User  string `json:"User"`  // only in a survey
	Index string `json:"Index"` // the directory with the index of INBOX; empty if it is unknown
	Mail  string `json:"Mail"`  // the directory with the messages of INBOX, which may be on another disk
	Home  string `json:"Home"`  // the directory with the marker
}

// IsDbox reports whether the mailbox is an sdbox or an mdbox, to which each delivery writes the index. The path decides, because the
// user database can override the format of the settings.
func (l Location) IsDbox() bool { return strings.HasSuffix(l.Mail, "/dbox-Mails") }

// Fingerprint changes whenever Dovecot changes a mailbox, and sometimes when it only reads. Zero means that the index files
// are missing, so the service must ask Dovecot.
//
// Its high bits follow the index files, and its low bits the deliveries.
type Fingerprint uint64

const (
	deliveryBits Fingerprint = 1<<24 - 1
	underWayBit  Fingerprint = 1
)

// IndexPart returns the part that changes with the index files.
func (f Fingerprint) IndexPart() Fingerprint { return f &^ deliveryBits }

// DeliveryPart returns the part that changes when a delivery begins, and when it must have ended. It is zero if there was none.
func (f Fingerprint) DeliveryPart() Fingerprint { return f & deliveryBits }

// IsDelivering reports whether a delivery may still be storing its message without a change of the fingerprint.
func (f Fingerprint) IsDelivering() bool { return f&underWayBit != 0 }

// NewFingerprint combines any description of the index files with the start of the last delivery, which may be zero.
func (l Location) NewFingerprint(index string, deliveredAt time.Time) Fingerprint {
	f := hashText(index).IndexPart()
	if deliveredAt.IsZero() {
		return f
	}

	age := time.Since(deliveredAt).Abs()
	mayHang := age <= longestDelivery && !l.IsDbox()
	f |= hashText(fmt.Sprint(deliveredAt.UnixNano(), mayHang)).DeliveryPart() &^ underWayBit
	if age < usualDelivery {
		f |= underWayBit
	}
	return f
}

func hashText(text string) Fingerprint {
	sum := sha256.Sum256([]byte(text))
	return Fingerprint(binary.BigEndian.Uint64(sum[:]))
}

func (l Location) takeFingerprint() Fingerprint {
	list, err := os.Stat(userfiles.TrimInbox(l.Index) + "/dovecot.list.index.log")
	if err == nil && l.Mail != l.Index {
		_, err = os.Stat(l.Mail)
	}
	if err != nil || l.Index == "" {
		return 0
	}

	index := fmt.Sprintln(list.Size(), list.ModTime().UnixNano())
	if inbox, err := os.Stat(l.Index + "/dovecot.index.log"); err == nil {
		index += fmt.Sprintln(inbox.Size(), inbox.ModTime().UnixNano())
	}
	return l.NewFingerprint(index, userfiles.FindLastDelivery(l.Home))
}
