package queuemirror

import (
	"crypto/rand"
	"errors"
	"io/fs"
	"path"
	"slices"

	"github.com/fxamacker/cbor/v2"

	"mailraft/internal/files"
)

// This file distinguishes a spool from its snapshots, backups and clones. Such
// a spool has the original's ID but is missing its newer mail. Its sender would
// assume that the missing mail had been delivered, and tell the receiver to
// drop the last remaining copies. A simple counter can't detect this, because a
// clone's counter can overtake the original's.
//
// Instead, each Put call, which uploads a batch of copies, carries a unique ID
// called a mark. The sender records the mark in a history file in the spool
// before the call, and the receiver stores it with the set. The mark includes
// the session's random token, which only one running sender ever sees. A spool
// whose history includes a set's mark must therefore have held every message in
// that set. Any other spool has been rolled back, and is treated as lost.
//
// For example, a snapshot is taken when the history ends with session A, serial
// 7, and the set's mark later reaches A/9. If the snapshot is restored, its
// history doesn't include A/9, so the receiver knows not to trust it.

// maxSessions limits the length of a spool's history. Sessions before the
// latest one only matter if the other server is restored from a snapshot and
// presents an old mark.
const maxSessions = 50

// A Mark identifies one Put call. A set that has never stored a copy has the zero Mark.
type Mark struct {
	Session string `cbor:"Session"`
	Serial  uint64 `cbor:"Serial"` // sequence number within the session
}

// A History holds the last mark from each of a spool's sessions, oldest first.
type History []Mark

// An Origin identifies a particular version of a spool by its ID and history.
type Origin struct {
	Spool   string
	History History
}

// includes reports whether the spool has recorded mark. Every history includes
// the zero Mark.
func (h History) includes(mark Mark) bool {
	if mark == (Mark{}) {
		return true
	}
	return slices.ContainsFunc(h, func(last Mark) bool { return last.Session == mark.Session && last.Serial >= mark.Serial })
}

// trimAround returns the part of h that's worth keeping when a new session
// starts, leaving space for that session within maxSessions. mark is the one
// that the receiver has stored with our set.
//
// It keeps the sessions up to and including mark's, plus the last maxLater of
// those that follow. The later sessions usually stored nothing, and keeping
// them all could push mark's session out of the history. We keep a few because
// they may have stored copies on a clone of the other server. If we forgot
// those, the clone would consider this spool rolled back and take over our
// mail.
func (h History) trimAround(mark Mark) History {
	const maxLater = 5

	// h[:end] ends with mark's session, or is empty if h doesn't have it. The
	// result is clipped so that appending to it allocates a new array.
	end := 1 + slices.IndexFunc(h, func(last Mark) bool { return last.Session == mark.Session })
	kept := slices.Concat(h[:end], h[max(end, len(h)-maxLater):])
	return slices.Clip(kept[max(0, len(kept)-maxSessions+1):])
}

// readOrigin returns the spool's ID and history. A missing or corrupt history
// is treated as empty.
func (sp *spool) readOrigin() (Origin, error) {
	encoded, err := sp.ReadFile(historyFile)
	origin := Origin{Spool: sp.id}
	decodeErr := cbor.Unmarshal(encoded, &origin.History)
	if err == nil {
		// Let the admin know if the file is corrupt.
		files.ReportState(historyFile, decodeErr)
	}
	if decodeErr != nil {
		origin.History = nil
	}
	return origin, ignoreMissing(err)
}

// writeHistory durably replaces the spool's history.
func (sp *spool) writeHistory(h History) error {
	encoded, _ := cbor.Marshal(h) // can't fail for this type
	if err := sp.replace(historyFile, encoded); err != nil {
		return err
	}
	return sp.sync(ownDir)
}

// corruptMark stands in for a mark that can't be decoded. No history includes
// it, so the spool is treated as rolled back.
var corruptMark = Mark{Session: "damaged"}

// readMark returns the mark of the set in dir, or the zero Mark if it has none.
func (st store) readMark(dir string) (mark Mark, err error) {
	encoded, err := st.ReadFile(path.Join(dir, markFile))
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return Mark{}, nil
	case err != nil:
		return Mark{}, err
	case cbor.Unmarshal(encoded, &mark) != nil:
		return corruptMark, nil
	}
	return mark, nil
}

// writeMark replaces the mark of the set in dir. The caller must sync dir.
func (st store) writeMark(dir string, mark Mark) error {
	encoded, _ := cbor.Marshal(mark) // can't fail for this type
	return st.replace(path.Join(dir, markFile), encoded)
}

// detachIfRolledBack checks that the history in origin includes the mark stored
// with that spool's set. If not, the spool was rolled back, and the set may
// hold the last copies of some mail. The set is then detached: it's renamed
// from SPOOL to SPOOL.RANDOM, where the sender can't drop its copies.
func (st store) detachIfRolledBack(origin Origin) error {
	dir := path.Join(copiesDir, origin.Spool)
	mark, err := st.readMark(dir)
	if err != nil || origin.History.includes(mark) {
		return err
	}
	return errors.Join(st.rename(dir, dir+"."+rand.Text()), st.sync(copiesDir))
}
