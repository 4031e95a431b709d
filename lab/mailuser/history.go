package mailuser

import (
	"errors"
	"fmt"

	"github.com/emersion/go-imap/v2"
)

// History has what mail programs would have cached of all folders that users have read, on any server. The zero value
// is an empty history. It is not safe for concurrent use.
type History struct {
	// AllowsNewValidity lets a folder with a new UIDVALIDITY use its UIDs again, as after its deletion.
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

// CheckUIDs records the UIDs of a folder. It returns an error for each UID that has named another message before.
func (h *History) CheckUIDs(f Folder) (err error) {
	if h.numbers == nil {
		h.numbers = map[messageKey]int{}
	}

	for _, m := range f.Messages {
		key := messageKey{folder: h.identify(f), uid: m.UID}
		if old, isKnown := h.numbers[key]; isKnown && old != m.Number {
			err = errors.Join(err, fmt.Errorf("UID %d in %s of %s was reused: was message #%d, now #%d",
				m.UID, f.Name, f.User, old, m.Number))
		}
		h.numbers[key] = m.Number
	}
	return err
}

// CheckModSeq records the HIGHESTMODSEQ of a folder, and returns an error if it has fallen.
func (h *History) CheckModSeq(f Folder) error {
	if h.modSeqs == nil {
		h.modSeqs = map[folderKey]uint64{}
	}

	key := h.identify(f)
	old := h.modSeqs[key]
	h.modSeqs[key] = f.ModSeq
	if f.ModSeq < old {
		return fmt.Errorf("HIGHESTMODSEQ in %s of %s decreased from %d to %d", f.Name, f.User, old, f.ModSeq)
	}
	return nil
}

// Forget empties the history.
func (h *History) Forget() { h.numbers, h.modSeqs = nil, nil }

func (h *History) identify(f Folder) folderKey {
	key := folderKey{user: f.User, name: f.Name}
	if h.AllowsNewValidity {
		key.validity = f.Validity
	}
	return key
}
