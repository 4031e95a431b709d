package queuemirror

import (
	"crypto/rand"
	"errors"
	"path"
	"slices"
	"strings"
	"time"
)

// This file limits the damage when the other server has been cloned, for
// example from a VM snapshot, and both machines are running.
//
// We normally take over the set of a lost spool. A server and its clone have
// the same spool ID but different mail, so each looks rolled back when they
// take turns connecting. A takeover on every turn would send the same messages
// over and over.
//
// We can't tell which machine is the original, and either may have accepted
// mail, so we keep mirroring both. After the first takeover, though, we block
// further sets instead of taking them over. A blocked set is renamed to
// SPOOL.blocked-RANDOM, where no sender can change it, and stays there until an
// admin sends or discards it.

const (
	// cloneWindow is the period in which losing the same spool twice suggests a clone.
	cloneWindow = time.Hour

	blockedInfix = ".blocked-"
	// lossPrefix, followed by a spool ID, names an empty file whose mtime is
	// when that spool was last lost. It's kept in takenDir, with the notes from
	// takeovers.
	lossPrefix = ".lost-"
)

func (s set) isBlocked() bool { return strings.Contains(s.name, blockedInfix) }

// takeOrBlock takes over the set of a lost spool. If that spool was already
// lost within cloneWindow, it blocks the set instead. Each loss restarts the
// window.
func (st store) takeOrBlock(s set) error {
	if s.messages == 0 {
		return st.remove(s.dir())
	}

	// A rolled-back spool's set has already been renamed to SPOOL.SUFFIX.
	spoolID, _, _ := strings.Cut(s.name, ".")
	lossFile, now := path.Join(takenDir, lossPrefix+spoolID), time.Now()
	info, err := st.Lstat(lossFile)
	isRepeated := err == nil && now.Sub(info.ModTime()).Abs() < cloneWindow

	// Record the loss first, so that a crash can't allow a second takeover.
	if err := errors.Join(ignoreMissing(err), st.replace(lossFile, nil), st.Chtimes(lossFile, now, now), st.sync(takenDir)); err != nil {
		return err
	}
	if !isRepeated {
		return st.takeSet(s, "the other server lost its spool")
	}

	st.Logger.Warn("not taking over the other server's Postfix queue again; check whether a clone of it is running", "messages", s.messages)
	return errors.Join(st.rename(s.dir(), path.Join(copiesDir, spoolID+blockedInfix+rand.Text())), st.sync(copiesDir))
}

// deduplicateDetached removes duplicate copies from the detached sets, which
// wait for an admin.
//
// Without this, we'd store the whole queue again each time a clone connected.
// If the admin then took over those sets, each message would be sent once per
// set.
func (st store) deduplicateDetached() error {
	sets, err := st.listSets()
	sets = slices.DeleteFunc(sets, func(s set) bool { return !s.isDetached() })
	if err != nil || len(sets) < 2 {
		return err
	}

	// The first set that holds a copy keeps it, so put the blocked sets first.
	// Status only warns about a clone while a blocked set has messages in it.
	slices.SortFunc(sets, func(a, b set) int { return strings.Count(b.name, blockedInfix) - strings.Count(a.name, blockedInfix) })

	type key struct {
		queueID string
		digest  digest
	}
	kept := map[key]bool{}
	for _, s := range sets {
		// We're about to rely on this set's copies when removing their
		// duplicates, so sync it to disk first.
		names, err := st.listCopies(s.dir())
		if err := errors.Join(err, st.sync(s.dir())); err != nil {
			return err
		}

		for _, name := range names {
			file := path.Join(s.dir(), name)
			k := key{queueID: name, digest: st.readDigest(file)}
			// A copy only counts as kept if it's intact. Otherwise, the next
			// set's duplicate gets a chance.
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
