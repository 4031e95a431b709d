package maildir

import (
	"cmp"
	"crypto/rand"
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"sync/atomic"
	"time"

	"mailraft/internal/mail"
)

// This file names the directories of mailboxes and the files of messages. An address can contain
// almost any character, so it is encoded: it must not lead out of the mail directory, or to the
// directory of another mailbox.

// folderNameMax is less than the 255 bytes that file systems allow.
const folderNameMax = 200

// folderName returns the path of a mailbox within a copy: "example.org/alice". It depends only on
// the address, and no two mailboxes have the same one.
func folderName(a mail.Address) string {
	return filepath.Join(shorten(encodeName(a.Domain)), shorten(encodeName(a.Local)))
}

// mailboxID returns the same text for all addresses of a mailbox, which differ only in the case
// of ASCII letters. Other letters are not changed, because systems disagree about their case,
// and two mailboxes must never become one.
func mailboxID(a mail.Address) string {
	return mail.Address{Local: lowerASCII(a.Local), Domain: lowerASCII(a.Domain)}.String()
}

// encodeName turns a part of an address into the name of a directory, in lower case. It writes as
// %xx every byte that could have a meaning for a file system, such as a separator or a dot at the
// beginning. The empty text becomes "%".
func encodeName(s string) string {
	if s == "" {
		return "%"
	}
	s = lowerASCII(s)
	var b strings.Builder
	for i := 0; i < len(s); i++ {
		c := s[i]
		isAlphanumeric := c >= 'a' && c <= 'z' || c >= '0' && c <= '9'
		isSafe := isAlphanumeric || c == '_' || c == '+' || c == '=' || i > 0 && (c == '.' || c == '-')
		if isSafe {
			b.WriteByte(c)
		} else {
			fmt.Fprintf(&b, "%%%02x", c)
		}
	}
	return b.String()
}

// shorten replaces the end of a long name by a hash. The hash follows "%-", which encodeName
// writes nowhere else, so the result differs from all other names.
func shorten(name string) string {
	if len(name) <= folderNameMax {
		return name
	}
	sum := sha256.Sum256([]byte(name))
	end := "%-" + hex.EncodeToString(sum[:16])
	return name[:folderNameMax-len(end)] + end
}

func lowerASCII(s string) string {
	b := []byte(s)
	for i, c := range b {
		if c >= 'A' && c <= 'Z' {
			b[i] = c - 'A' + 'a'
		}
	}
	return string(b)
}

var filesNamed atomic.Uint64

// newFileName returns a unique name for a file, as Maildir requires: time, process, counter,
// random digits, and host. The name of a message also has its queue id, by which a search finds
// it, and its size in the form that Dovecot and Courier use.
func newFileName(host string, size int64, id mail.ID) string {
	var random [6]byte
	rand.Read(random[:])
	now := time.Now()
	name := fmt.Sprintf("%d.M%dP%dQ%dR%x", now.Unix(), now.Nanosecond()/1000, os.Getpid(), filesNamed.Add(1), random)
	if !id.IsZero() {
		name += "_" + id.String()
	}
	name += "." + host
	if size > 0 {
		name += fmt.Sprintf(",S=%d", size)
	}
	return name
}

// idInName returns the queue id in the name of a message, or false if it has none.
func idInName(name string) (mail.ID, bool) {
	_, rest, _ := strings.Cut(name, "_")
	text, _, _ := strings.Cut(rest, ".")
	id, err := mail.ParseID(text)
	return id, err == nil
}

var notInHost = regexp.MustCompile(`[^-.0-9a-zA-Z]`)

// cleanHost removes characters that the name of a message must not contain.
func cleanHost(h string) string {
	h = cmp.Or(notInHost.ReplaceAllString(h, ""), "localhost")
	return h[:min(len(h), 64)]
}
