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

// This file distinguishes a spool from its snapshots, backups and clones. These
// have the original's ID but are missing its newer mail. Their sender would
// assume that the mail had been delivered, and drop the last remaining copies.
// A simple counter can't detect this, because a clone's counter can overtake
// the original's.
//
// Instead, each Put call carries a unique mark. The sender records the mark in
// the spool's history before the call, and the receiver stores it with the set.
// The mark includes the session's random token, which only one running sender
// ever sees. A spool whose history includes a set's mark must therefore have
// held every message in that set. Any other spool has been rolled back, and is
// treated as lost.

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

// trimAround returns the sessions worth keeping, given a set's mark, leaving
// space for one more. Sessions after the mark usually stored nothing, and a
// long run of them must not push the mark out. We keep the last few anyway,
// because they may have reached a clone of the other server. If we forgot them,
// the clone would consider this spool rolled back and take over our mail.
func (h History) trimAround(mark Mark) History {
	const maxLater = 5

	// end is 0 if no session matches. Clip the result so that the caller's
	// append copies it.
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

// detachIfRolledBack checks that the spool's history includes its set's mark.
// If not, it renames the set to SPOOL.RANDOM so that the sender can't drop the
// copies.
func (st store) detachIfRolledBack(origin Origin) error {
	dir := path.Join(copiesDir, origin.Spool)
	mark, err := st.readMark(dir)
	if err != nil || origin.History.includes(mark) {
		return err
	}
	return errors.Join(st.rename(dir, dir+"."+rand.Text()), st.sync(copiesDir))
}
