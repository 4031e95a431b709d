package queuemirror

import (
	"crypto/rand"
	"errors"
	"path"
	"slices"
	"strings"
	"time"
)

// If a server and its clone take turns connecting, every turn looks like a lost
// spool, and taking it over each time would multiply the queued mail. We can't
// tell which machine is the original, and either may have accepted mail. So we
// keep mirroring both, but block repeated takeovers until an admin decides.

const (
	// cloneWindow is how long after a spool was lost a second loss suggests a clone.
	cloneWindow = time.Hour

	blockedInfix = ".blocked-" // follows the spool ID in a blocked set's name
	lossPrefix   = ".lost-"    // prefix of a spool's marker file in takenDir; its mtime is the last loss
)

func (s set) isBlocked() bool { return strings.Contains(s.name, blockedInfix) }

// takeOrBlock takes over the set of a lost spool. If that spool was already
// lost within cloneWindow, it blocks the set instead. Each loss restarts the
// window.
func (st store) takeOrBlock(s set) error {
	if s.messages == 0 {
		return st.remove(s.dir())
	}

	spoolID, _, _ := strings.Cut(s.name, ".")
	lastLoss, now := path.Join(takenDir, lossPrefix+spoolID), time.Now()
	info, err := st.Lstat(lastLoss)
	isRepeated := err == nil && now.Sub(info.ModTime()).Abs() < cloneWindow

	// Record the loss first, so that a crash can't allow a second takeover.
	if err := errors.Join(ignoreMissing(err), st.replace(lastLoss, nil), st.Chtimes(lastLoss, now, now), st.sync(takenDir)); err != nil {
		return err
	}
	if !isRepeated {
		return st.takeSet(s, "the other server lost its spool")
	}

	st.Logger.Warn("not taking over the other server's Postfix queue again; check whether a clone of it is running", "messages", s.messages)
	return errors.Join(st.rename(s.dir(), path.Join(copiesDir, spoolID+blockedInfix+rand.Text())), st.sync(copiesDir))
}

// deduplicateDetached removes duplicate copies from the sets that are waiting
// for an admin. Otherwise we'd store the whole queue again each time a clone
// connected, and a confirmed takeover would send it that many times.
func (st store) deduplicateDetached() error {
	sets, err := st.listSets()
	sets = slices.DeleteFunc(sets, func(s set) bool { return !s.isDetached() })
	if err != nil || len(sets) < 2 {
		return err
	}

	// Put blocked sets first so that they keep their copies. An empty one would
	// no longer be reported as a sign of a clone.
	slices.SortFunc(sets, func(a, b set) int { return strings.Count(b.name, blockedInfix) - strings.Count(a.name, blockedInfix) })

	type key struct {
		queueID string
		digest  digest
	}
	kept := map[key]bool{}
	for _, s := range sets {
		// Only remove a duplicate if the copy we're keeping is durable and intact.
		names, err := st.listCopies(s.dir())
		if err := errors.Join(err, st.sync(s.dir())); err != nil {
			return err
		}

		for _, name := range names {
			file := path.Join(s.dir(), name)
			k := key{queueID: name, digest: st.readDigest(file)}
			if !kept[k] {
				_, err := st.readCopy(file)
				kept[k] = err == nil
			} else if err := st.remove(file); err != nil {
				return err
			}
		}
	}
	return nil
}
