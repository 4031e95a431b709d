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

// This file generates names for mailbox directories and message files.
// Addresses can contain almost any character, so we escape them to prevent path
// traversal and collisions between mailboxes.

// maxDirName stays below the usual file system limit of 255 bytes.
const maxDirName = 200

// mailboxPath returns a mailbox's path relative to the Store's root, such as
// "example.org/alice". The path depends only on the address and is unique to
// the mailbox.
func mailboxPath(a mail.Address) string {
	return filepath.Join(shorten(encodeName(a.Domain)), shorten(encodeName(a.Local)))
}

// canonicalAddress returns the form of a that identifies its mailbox, with
// ASCII letters lowercased. Other letters are left alone, because systems
// disagree about how to fold them and we must never merge two mailboxes.
func canonicalAddress(a mail.Address) string {
	return mail.Address{Local: lowerASCII(a.Local), Domain: lowerASCII(a.Domain)}.String()
}

// encodeName converts a local part or domain to a lowercase directory name. It
// percent-encodes any byte that could be special to a file system, such as a
// separator or a leading dot. The empty string becomes "%".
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

// shorten replaces the end of an overlong name with "%-" and a hash. encodeName
// never produces "%-", so the result can't collide with an unshortened name.
func shorten(name string) string {
	if len(name) <= maxDirName {
		return name
	}
	sum := sha256.Sum256([]byte(name))
	end := "%-" + hex.EncodeToString(sum[:16])
	return name[:maxDirName-len(end)] + end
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

var fileCounter atomic.Uint64

// newFileName returns a unique Maildir filename of this form:
//
//	SECONDS.M<microseconds>P<pid>Q<counter>R<random>_QUEUEID.HOST,S=SIZE
//
// The queue ID is for duplicate detection, and the size is in the format used
// by Dovecot and Courier. Each is omitted if it's zero.
func newFileName(host string, size int64, id mail.ID) string {
	var random [6]byte
	rand.Read(random[:])
	now := time.Now()
	name := fmt.Sprintf("%d.M%dP%dQ%dR%x", now.Unix(), now.Nanosecond()/1000, os.Getpid(), fileCounter.Add(1), random)
	if !id.IsZero() {
		name += "_" + id.String()
	}
	name += "." + host
	if size > 0 {
		name += fmt.Sprintf(",S=%d", size)
	}
	return name
}

// idInName extracts the queue ID from a filename and reports whether there was one.
func idInName(name string) (mail.ID, bool) {
	_, rest, _ := strings.Cut(name, "_")
	text, _, _ := strings.Cut(rest, ".")
	id, err := mail.ParseID(text)
	return id, err == nil
}

var invalidHostChars = regexp.MustCompile(`[^-.0-9a-zA-Z]`)

// cleanHost makes a hostname safe for use in a Maildir filename.
func cleanHost(h string) string {
	h = cmp.Or(invalidHostChars.ReplaceAllString(h, ""), "localhost")
	return h[:min(len(h), 64)]
}
