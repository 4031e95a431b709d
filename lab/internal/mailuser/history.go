package mailuser

import (
	"errors"
	"fmt"

	"github.com/emersion/go-imap/v2"
)

// A History detects changes that would invalidate an IMAP client's cache: a UID
// that is reused for a different message, or a HIGHESTMODSEQ that decreases. It
// tracks every folder that any user has read, regardless of the server.
//
// The zero value is ready to use. A History is not safe for concurrent use.
type History struct {
	// AllowsNewValidity treats a folder as new whenever its UIDVALIDITY
	// changes, as happens when it's deleted and recreated. The folder may then
	// reuse UIDs.
	AllowsNewValidity bool

	numbers map[messageKey]int
	modSeqs map[folderKey]uint64
}

type folderKey struct {
	user, name string
	validity   uint32
}

type messageKey struct {
	folder folderKey
	uid    imap.UID
}

// CheckUIDs records the UIDs in f. It returns an error listing any that
// previously referred to a different message (see RFC 9051, section 2.3.1.1).
func (h *History) CheckUIDs(f Folder) (err error) {
	if h.numbers == nil {
		h.numbers = map[messageKey]int{}
	}

	for _, m := range f.Messages {
		key := messageKey{folder: h.keyFor(f), uid: m.UID}
		if old, isKnown := h.numbers[key]; isKnown && old != m.Number {
			err = errors.Join(err, fmt.Errorf("UID %d in %s of %s was reused: was message #%d, now #%d",
				m.UID, f.Name, f.User, old, m.Number))
		}
		h.numbers[key] = m.Number
	}
	return err
}

// CheckModSeq records f's HIGHESTMODSEQ (RFC 7162), and returns an error if it
// has decreased.
func (h *History) CheckModSeq(f Folder) error {
	if h.modSeqs == nil {
		h.modSeqs = map[folderKey]uint64{}
	}

	key := h.keyFor(f)
	old := h.modSeqs[key]
	h.modSeqs[key] = f.ModSeq
	if f.ModSeq < old {
		return fmt.Errorf("HIGHESTMODSEQ in %s of %s decreased from %d to %d", f.Name, f.User, old, f.ModSeq)
	}
	return nil
}

// Reset clears the history.
func (h *History) Reset() { h.numbers, h.modSeqs = nil, nil }

func (h *History) keyFor(f Folder) folderKey {
	key := folderKey{user: f.User, name: f.Name}
	if h.AllowsNewValidity {
		key.validity = f.Validity
	}
	return key
}
