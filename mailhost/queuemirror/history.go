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

// This file distinguishes a spool from its snapshots, backups and clones.
//
// The danger: such a spool has the id of the original, but lacks the newer mail. Its sender would take that mail for delivered,
// and drop the last copies. A counter cannot prevent this, because a clone can count past the original.
//
// So each call that stores copies has a mark, which the spool records before the call, and the set records with the copies.
// The mark includes the random token of the session, which only one running sender ever gets. Therefore a spool that has the mark
// of a set has also had each message of that set. Any other spool is called "rolled back", and counts as lost.

// sessionsMax is the number of sessions that a spool remembers. The earlier sessions are needed only if the other server is
// restored from a snapshot, and has an old mark again.
const sessionsMax = 50

// Mark names one call that stores copies. The zero value is the mark of a set that has never confirmed a copy.
type Mark struct {
	Session string `cbor:"Session"`
	Serial  uint64 `cbor:"Serial"` // counts the calls of the session
}

// History has the last mark of each session of a spool, with the oldest session first.
type History []Mark

// Origin identifies a spool together with its past.
type Origin struct {
	Spool   string
	History History
}

// includes reports whether the spool has made the call with this mark.
func (h History) includes(mark Mark) bool {
	if mark == (Mark{}) {
		return true
	}
	return slices.ContainsFunc(h, func(last Mark) bool { return last.Session == mark.Session && last.Serial >= mark.Serial })
}

// trimAround returns the sessions worth keeping, given a set's mark, with room for one more.
//
// Sessions after the mark have usually stored nothing, and a long series of them
// must not push the mark out. We keep the last few anyway, because they may have
// reached a clone of the other server. If we forgot them, the clone would consider
// this spool rolled back and take over our mail.
func (h History) trimAround(mark Mark) History {
	const maxLater = 5

	// end is 0 if no session has the mark. Clip makes the caller's append copy the list.
	end := 1 + slices.IndexFunc(h, func(last Mark) bool { return last.Session == mark.Session })
	kept := slices.Concat(h[:end], h[max(end, len(h)-maxLater):])
	return slices.Clip(kept[max(0, len(kept)-sessionsMax+1):])
}

// readOrigin returns the id and the history of the spool. A damaged history counts as empty.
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

// writeHistory replaces the history of the spool durably.
func (sp *spool) writeHistory(h History) error {
	encoded, _ := cbor.Marshal(h) // these types cannot fail
	if err := sp.replace(historyFile, encoded); err != nil {
		return err
	}
	return sp.sync(ownDir)
}

// damagedMark stands for a mark that cannot be decoded. No history includes it.
var damagedMark = Mark{Session: "damaged"}

// readMark returns the mark of the set in a directory, or the zero mark if there is none.
func (st store) readMark(dir string) (mark Mark, err error) {
	encoded, err := st.ReadFile(path.Join(dir, setMark))
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return Mark{}, nil
	case err != nil:
		return Mark{}, err
	case cbor.Unmarshal(encoded, &mark) != nil:
		return damagedMark, nil
	}
	return mark, nil
}

// writeMark replaces the mark of the set in a directory. The caller must sync that directory.
func (st store) writeMark(dir string, mark Mark) error {
	encoded, _ := cbor.Marshal(mark) // these types cannot fail
	return st.replace(path.Join(dir, setMark), encoded)
}

// detachIfRolledBack renames the set of a spool that lacks the mark of that set, so that its sender cannot drop the copies.
func (st store) detachIfRolledBack(origin Origin) error {
	dir := path.Join(copiesDir, origin.Spool)
	mark, err := st.readMark(dir)
	if err != nil || origin.History.includes(mark) {
		return err
	}
	return errors.Join(st.rename(dir, dir+"."+rand.Text()), st.sync(copiesDir))
}
