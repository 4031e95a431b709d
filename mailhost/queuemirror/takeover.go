package queuemirror

import (
	"cmp"
	"context"
	"crypto/rand"
	"crypto/sha256"
	"errors"
	"fmt"
	"path"
	"slices"
	"strings"
	"time"

	"github.com/dustin/go-humanize/english"
	"github.com/fxamacker/cbor/v2"
)

// This file decides when to take over the other server's mail, and moves it
// into our Postfix queue.
//
// A current set is taken over when its server comes back without that spool
// (takeReplaced), when the server is dead and has been silent for
// Mirror.LostAfter (watch), or at an admin's request (TakeOver). A stale set is
// only taken over if the admin confirms it. The same goes for a blocked set
// (see clone.go).
//
// A takeover moves the set's directory from copiesDir to takingDir, hands each
// message to Postfix, and then moves the directory to takenDir. The other
// server only learns of it after that last step, when the messages are durably
// in our queue. Otherwise it could move its files aside, a crash here could
// undo the takeover, and neither server would send the mail.

const (
	// silenceThreshold is how long after its last complete round we stop
	// assuming that a server is running.
	silenceThreshold = 10 * time.Second
	// staleAfter is how long after its last round a set stays current, unless
	// its server is confirmed dead in that time. A stale set may hold mail that
	// has since been sent or deleted.
	staleAfter       = time.Minute
	defaultLostAfter = time.Hour
	// maxUnwatched is how long we can stop watching a dead server, for example
	// during a reboot. After a longer gap, we assume that it may have run in
	// the meantime.
	maxUnwatched = 15 * time.Minute

	// How long we keep files that were moved aside, and notes that the other
	// server hasn't come back to process.
	asideTTL = 7 * 24 * time.Hour
	noteTTL  = 90 * 24 * time.Hour // a server that returns after this will send duplicates
)

// A StaleError reports that some copies weren't taken over because their server
// may have kept running after they were made. Age is the age of the oldest such
// set.
type StaleError struct {
	Messages int
	Age      time.Duration
}

// Error implements the error interface.
func (e StaleError) Error() string {
	return fmt.Sprintf("the mirror of the other server's Postfix queue (%s) is %s old, "+
		"and that server may have sent or deleted the mail since",
		english.Plural(e.Messages, "message", ""), e.Age.Round(time.Second))
}

// A set describes one directory in copiesDir. Its name is the spool ID,
// followed by a dot and a suffix if the set is detached.
type set struct {
	name       string
	messages   int
	upToDateAt time.Time // when it last matched its spool
	// isServerDead is set if the server was confirmed dead within staleAfter of
	// upToDateAt, and has been watched ever since. It's cleared when the server
	// is seen running again (see clearServerDead).
	isServerDead bool
}

func (s set) dir() string        { return path.Join(copiesDir, s.name) }
func (s set) age() time.Duration { return time.Since(s.upToDateAt).Abs() }

// isCurrent reports whether the set reflects the last state of its spool, and
// so can be taken over without confirmation. A blocked set that has messages
// never qualifies, because its server is probably still running.
func (s set) isCurrent() bool {
	return s.messages == 0 || !s.isBlocked() && (s.isServerDead || s.age() < staleAfter)
}

// isDetached reports whether the set has been renamed so that no sender can
// modify it.
func (s set) isDetached() bool { return strings.Contains(s.name, ".") }

// listSets returns the sets that haven't been taken over.
func (st store) listSets() (sets []set, err error) {
	names, err := st.list(copiesDir)
	if err != nil {
		return nil, err
	}

	for _, name := range names {
		s := set{name: name}
		copies, err := st.listCopies(s.dir())
		if err != nil {
			return nil, err
		}
		s.messages = len(copies)

		// upToDateAt and isServerDead each come from the mtime of an empty
		// file. If neither file can be read, the set is treated as stale. An
		// mtime far in the future counts as old, both here and in age.
		if info, err := st.Lstat(path.Join(s.dir(), upToDateFile)); err == nil {
			s.upToDateAt = info.ModTime()
		}
		if info, err := st.Lstat(path.Join(s.dir(), serverDeadFile)); err == nil {
			s.isServerDead = time.Since(info.ModTime()).Abs() < maxUnwatched
		}
		sets = append(sets, s)
	}
	return sets, nil
}

// maintain checks whether any set needs to be taken over, finishes pending
// takeovers, updates the status and deletes expired files. It runs every few
// seconds.
func (m *Mirror) maintain(ctx context.Context) error {
	return m.withStore(func(st store) error {
		sets, err := st.listSets()
		if err != nil {
			return err
		}

		var stranded int
		for _, s := range sets {
			if s.isServerDead {
				err = errors.Join(err, st.renewServerDead(s))
			}
			isStranded, opErr := st.watch(ctx, s)
			if isStranded {
				stranded += s.messages
			}
			err = errors.Join(err, opErr)
		}

		// Mail that we failed to hand to Postfix also counts as stranded.
		remaining, opErr := st.enqueueAll(ctx)
		m.mu.Lock()
		m.status.Stranded = stranded + remaining
		m.status.SuspectsClone = slices.ContainsFunc(sets, func(s set) bool { return s.isBlocked() && s.messages > 0 })
		m.mu.Unlock()
		return errors.Join(err, opErr, st.expireOld(ctx))
	})
}

// watch checks on a set's server, and takes over the set if the server is still
// dead LostAfter after its last round. It reports whether the set is stranded,
// waiting for that timeout or for an admin. A stale set isn't stranded if its
// server is running and, as far as we know, still has the spool.
//
// A server counts as dead if the cluster can't reach its member and its port 25
// is closed. We must confirm that twice. The first time is within staleAfter of
// the last round, which shows that the server can't have sent much mail since,
// and keeps the set current. The second is just before the takeover.
func (st store) watch(ctx context.Context, s set) (isStranded bool, err error) {
	if s.isBlocked() {
		return true, nil
	}
	if s.messages == 0 || s.age() < silenceThreshold {
		delete(st.memberUpSince, s.name)
		return false, nil
	}

	// If the server came back with a different or rolled-back spool and the old
	// set is still here, takeReplaced must have found it stale. Leave it for the
	// admin.
	isReplaced := st.peerSpool != "" && s.name != st.peerSpool
	if s.isDetached() || isReplaced {
		return true, nil
	}

	// If the member is running again, Postfix is probably sending mail too, so
	// we must clear the record of the server's death, which makes the set
	// stale. But give the server a minute to greet us first, so that if it has
	// a new spool, we can still take over the set without confirmation.
	//
	// We ask about the member that the server had at s.upToDateAt, so that a
	// replacement isn't mistaken for it. MemberUnknown, as when the cluster has
	// no quorum, counts as neither running nor dead.
	member := st.PeerMemberState(ctx, s.upToDateAt)
	if member == MemberUp {
		if st.memberUpSince == nil {
			st.memberUpSince = map[string]time.Time{}
		}
		if st.memberUpSince[s.name].IsZero() {
			st.memberUpSince[s.name] = time.Now()
		}
		if time.Since(st.memberUpSince[s.name]) > staleAfter {
			err = st.clearServerDead(s.dir())
		}
		return false, err
	}
	delete(st.memberUpSince, s.name)

	// Only probe port 25 when the result matters, because a running Postfix
	// logs every connection.
	isNewlySilent := !s.isServerDead && s.age() < staleAfter
	isOverdue := s.isServerDead && s.age() > cmp.Or(st.LostAfter, defaultLostAfter)
	var isDead bool
	if isNewlySilent || isOverdue {
		isDead = member == MemberDown && !st.IsPeerSMTPOpen(ctx)
	}

	switch {
	case ctx.Err() != nil: // a canceled probe proves nothing
		return false, nil
	case isDead && isNewlySilent:
		// Record the death by creating an empty file, so that the set stays
		// current while we wait.
		return true, errors.Join(st.replace(path.Join(s.dir(), serverDeadFile), nil), st.renewServerDead(s), st.sync(s.dir()))
	case isDead:
		return false, st.takeSet(s, "the other server is still down")
	}
	// A dead server's set is waiting for the takeover, and a stale one for an
	// admin. Any other server has only been silent briefly.
	return s.isServerDead || s.age() > staleAfter, nil
}

// renewServerDead records that we're still watching a dead server, so that the
// record of its death doesn't lapse after maxUnwatched. There's no need to
// sync, since at worst a lost update makes the takeover require confirmation.
func (st store) renewServerDead(s set) error {
	now := time.Now()
	return st.Chtimes(path.Join(s.dir(), serverDeadFile), now, now)
}

// takeReplaced takes over the current sets of any spools that the greeting
// shows to be replaced or rolled back, or blocks them if it suspects a clone.
// Stale sets are left for the admin. Finally, it removes identical copies from
// the detached sets, so that an admin's takeover doesn't send them once per
// set.
func (st store) takeReplaced(g Greeting) error {
	if err := st.detachIfRolledBack(g.Origin); err != nil {
		return err
	}

	sets, err := st.listSets()
	for _, s := range sets {
		// A rolled-back spool's set was just renamed, so it no longer matches
		// g.Spool either.
		if s.name != g.Spool && s.isCurrent() {
			err = errors.Join(err, st.takeOrBlock(s))
		}
	}
	if err != nil {
		return err
	}
	return st.deduplicateDetached()
}

// takeSet atomically makes this server responsible for a set by moving it to
// takingDir, where the sender can't modify it. The new name has a random
// suffix, since the same spool may be taken over again. enqueueAll completes
// the takeover.
func (st store) takeSet(s set, reason string) error {
	if s.messages == 0 {
		return st.remove(s.dir())
	}
	st.Logger.Warn("taking over the other server's Postfix queue", "messages", s.messages, "reason", reason)
	return st.rename(s.dir(), path.Join(takingDir, s.name+"."+rand.Text()))
}

// enqueueAll moves every message in takingDir into the Postfix queue exactly
// once, even across crashes. On error, it returns the number of messages in the
// sets that it couldn't finish.
func (st store) enqueueAll(ctx context.Context) (remaining int, err error) {
	sets, err := st.list(takingDir)
	for _, name := range sets {
		if opErr := st.enqueueSet(ctx, name); opErr != nil {
			copies, _ := st.listCopies(path.Join(takingDir, name)) // we're already returning an error
			remaining += len(copies)
			err = errors.Join(err, fmt.Errorf("move mirrored mail into the Postfix queue: %w", opErr))
		}
	}

	if err == nil && !st.isMissing(holdFile) {
		err = errors.Join(st.remove(holdFile), st.sync("."))
	}
	return remaining, err
}

// enqueueSet moves a set's messages into the Postfix queue, and only then moves
// the set to takenDir, which makes its notes visible to the other server.
func (st store) enqueueSet(ctx context.Context, set string) error {
	sp, err := st.openSpool(ctx)
	if err != nil {
		return err
	}
	defer sp.Close()
	defer st.WakePostfix(ctx)

	// Sync first. Once Postfix has the messages, a power failure must not undo
	// the takeover or the progress of an earlier attempt, which may already
	// have moved bounce and trace logs into logDirs.
	dir := path.Join(takingDir, set)
	if err := errors.Join(st.sync(takingDir, copiesDir, dir), sp.sync(logDirs...)); err != nil {
		return err
	}
	names, err := st.listCopies(dir)
	if err != nil {
		return err
	}

	for _, name := range names {
		if ctx.Err() != nil {
			return ctx.Err()
		}
		err = errors.Join(err, st.enqueueMessage(sp, set, name))
	}
	if err := errors.Join(err, sp.sync(incoming, hold, stageDir)); err != nil {
		return err
	}

	if err := st.rename(dir, path.Join(takenDir, set)); err != nil {
		return err
	}
	return st.sync(takenDir, takingDir)
}

// enqueueMessage takes over one message in three steps. It stages the message
// in our spool where Postfix can't see it, replaces its copy with a note, and
// then releases the staged file to Postfix.
//
// This order allows crash recovery. If we find a copy, Postfix never had the
// message. If we find a note, the message is either staged or already released,
// and releasing it again does nothing.
func (st store) enqueueMessage(sp *spool, set, name string) error {
	file, staged := path.Join(takingDir, set, name), set+"."+name
	msg, err := st.readCopy(file)
	if errors.Is(err, errCorrupt) { // leave no note, so the other server keeps its file
		st.Logger.Error("cannot take over message, mirrored file is corrupt", "id", name)
		// The new name isn't a valid queue ID, so listCopies will ignore it.
		return st.rename(file, file+".damaged")
	}
	if err != nil {
		return err
	}

	// Only notes have a NewID. If this is still a copy, it needs to be staged.
	if msg.NewID == "" {
		id, err := sp.stage(staged, msg)
		if err != nil {
			return err
		}

		msg = message{Identity: msg.Identity, IsHeld: msg.IsHeld, NewSpool: sp.id, NewID: id}
		note, _ := cbor.Marshal(msg) // can't fail for this type
		if err := errors.Join(st.writeCopy(file, note), st.sync(path.Dir(file))); err != nil {
			return err
		}
		st.Logger.Info("took over message from the other server", "id", id, "was", name)
	}
	msg.IsHeld = msg.IsHeld || !st.isMissing(holdFile)
	return sp.release(staged, msg)
}

var errCorrupt = errors.New("mirrored file is corrupt")

// readCopy reads a copy or note. The file starts with the SHA-256 digest of the
// rest, which is the encoded message. readCopy returns errCorrupt if the digest
// doesn't match or the message is malformed.
func (st store) readCopy(name string) (msg message, err error) {
	data, err := st.ReadFile(name)
	if err != nil {
		return msg, err
	}

	isIntact := len(data) > sha256.Size && digest(data) == sha256.Sum256(data[sha256.Size:])
	if !isIntact || cbor.Unmarshal(data[sha256.Size:], &msg) != nil {
		return msg, errCorrupt
	}
	if msg.NewID != "" && !isValidID(msg.NewID) { // NewID is used in a path
		return msg, errCorrupt
	}
	return msg, nil
}

// listTakeovers returns the takeovers that the sender of g has yet to process,
// and deletes the notes for those it has processed, which g.MovedAside names.
// It first finishes any takeover of that spool that's still in progress.
func (st store) listTakeovers(ctx context.Context, g Greeting) (takeovers []Takeover, err error) {
	taking, err := st.listSetsOf(takingDir, g.Spool)
	if err == nil && len(taking) > 0 {
		_, err = st.enqueueAll(ctx)
	}
	if err != nil {
		return nil, err
	}

	sets, err := st.listSetsOf(takenDir, g.Spool)
	if err != nil || len(sets) == 0 {
		return nil, err
	}
	sp, err := st.openSpool(ctx)
	if err != nil {
		return nil, err
	}
	defer sp.Close()

	for _, name := range sets {
		if slices.Contains(g.MovedAside, name) {
			err = errors.Join(err, st.remove(path.Join(takenDir, name)))
			continue
		}
		t, opErr := st.readNotes(name, sp.id)
		takeovers, err = append(takeovers, t), errors.Join(err, opErr)
	}
	return takeovers, err
}

// readNotes returns the messages in a taken set that the other server should
// move aside. spoolID is the ID of our current spool. Messages that went into
// an earlier spool, which we've since lost, are omitted, because the other
// server has the only remaining files for those. Unreadable notes are skipped
// too, which can cause a duplicate but can't lose mail.
func (st store) readNotes(set, spoolID string) (Takeover, error) {
	t := Takeover{Name: set, Messages: map[string]Identity{}}
	names, err := st.listCopies(path.Join(takenDir, set))
	for _, name := range names {
		if note, err := st.readCopy(path.Join(takenDir, set, name)); err == nil && note.NewSpool == spoolID {
			t.Messages[name] = note.Identity
		}
	}
	return t, err
}

// expireOld deletes expired notes and files that were moved aside.
func (st store) expireOld(ctx context.Context) error {
	sp, err := st.openSpool(ctx)
	if err != nil {
		return nil // the sender already reports this error
	}
	defer sp.Close()
	return errors.Join(st.expire(takenDir, noteTTL), sp.expire(asideDir, asideTTL))
}
