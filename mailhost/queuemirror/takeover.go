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

	"mailraft/internal/await"

	"github.com/dustin/go-humanize/english"
	"github.com/fxamacker/cbor/v2"
)

// This file decides when this server sends the mail of the other one, and gives that mail to Postfix.
//
// The danger: the other server moves its file aside, and a crash of this server undoes the takeover, so that neither sends the
// message. Therefore the other server hears of a takeover only after the message is durably in the queue of this server.

const (
	// quietAfter is the silence from which a server no longer counts as running.
	quietAfter = 10 * time.Second
	// staleAfter is how long a server may have run after its last round. Older copies may be of mail that it has sent or deleted.
	staleAfter = time.Minute
	// lostAfter is the default of Mirror.LostAfter.
	lostAfter = time.Hour
	// unwatchedMax is how long this server may be away, as for a reboot. After that, the dead server may have run meanwhile.
	unwatchedMax = 15 * time.Minute

	asideTime = 7 * 24 * time.Hour
	notesTime = 90 * 24 * time.Hour // a server that returns later sends its mail again
)

// StaleError means that copies were left alone, because their server may have run on after they were made.
type StaleError struct {
	Messages int
	Age      time.Duration
}

// Error names the age of the copies.
func (e StaleError) Error() string {
	return fmt.Sprintf("the mirror of the other server's Postfix queue (%s) is %s old, "+
		"and that server may have sent or deleted the mail since",
		english.Plural(e.Messages, "message", ""), e.Age.Round(time.Second))
}

// set is a directory in copiesDir.
type set struct {
	name      string
	messages  int
	current   time.Time // when it was last equal to its spool
	hasFailed bool      // its server was seen dead within staleAfter of that time, and has been watched since
}

func (s set) dir() string        { return path.Join(copiesDir, s.name) }
func (s set) age() time.Duration { return time.Since(s.current).Abs() }

// isCurrent reports whether the set is as its server has left the spool.
// A blocked set never is, because its server is probably still running.
func (s set) isCurrent() bool {
	return s.messages == 0 || !s.isBlocked() && (s.hasFailed || s.age() < staleAfter)
}

// isDetached reports whether the set was renamed so that no sender can change it.
func (s set) isDetached() bool { return strings.Contains(s.name, ".") }

// listSets returns the sets that have not been taken over.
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

		// Without these files, the set counts as stale.
		if info, err := st.Lstat(path.Join(s.dir(), setCurrent)); err == nil {
			s.current = info.ModTime()
		}
		if info, err := st.Lstat(path.Join(s.dir(), setFailed)); err == nil {
			s.hasFailed = time.Since(info.ModTime()).Abs() < unwatchedMax
		}
		sets = append(sets, s)
	}
	return sets, nil
}

// tend watches a silent server, completes the takeovers that have begun, and deletes expired files.
func (m *Mirror) tend(ctx context.Context) error {
	return m.useStore(func(st store) error {
		sets, err := st.listSets()
		if err != nil {
			return err
		}

		var stranded int
		for _, s := range sets {
			if s.hasFailed {
				err = errors.Join(err, st.noteWatched(s))
			}
			isStranded, failure := st.watch(ctx, s)
			if isStranded {
				stranded += s.messages
			}
			err = errors.Join(err, failure)
		}

		// Mail that Postfix cannot be given is stranded too.
		left, failure := st.restoreAll(ctx)
		m.mu.Lock()
		m.status.Stranded = stranded + left
		m.status.SuspectsClone = slices.ContainsFunc(sets, func(s set) bool { return s.isBlocked() && s.messages > 0 })
		m.mu.Unlock()
		return errors.Join(err, failure, st.expireOld(ctx))
	})
}

// watch takes over the set of a lost server. It reports whether the set waits for that, or for an administrator.
func (st store) watch(ctx context.Context, s set) (isStranded bool, err error) {
	if s.isBlocked() {
		return true, nil
	}
	if s.messages == 0 || s.age() < quietAfter {
		st.memberUpSince = time.Time{}
		return false, nil
	}

	// The server has greeted with another spool, or with an older state of this one, for which detachIfRolledBack has added a dot and a
	// suffix to the name of the set. takeReplaced has left this set, because it may be stale.
	isReplaced := st.peerSpool != "" && s.name != st.peerSpool
	if s.isDetached() || isReplaced {
		return true, nil
	}

	// If the member runs again, Postfix probably sends mail too, so the set must stop counting as current. The server first
	// gets a minute to greet, because it may have a new spool, and the set should then be taken over without consent.
	member := st.AskQuorum(ctx, s.current)
	if member == MemberUp {
		if st.memberUpSince.IsZero() {
			st.memberUpSince = time.Now()
		}
		if time.Since(st.memberUpSince) > staleAfter {
			err = st.clearFailure(s.dir())
		}
		return false, err
	}
	st.memberUpSince = time.Time{}

	// Port 25 is tried only when the answer decides something, because each try is a line in the log of a running Postfix.
	isJustSilent := !s.hasFailed && s.age() < staleAfter
	isOverdue := s.hasFailed && s.age() > cmp.Or(st.LostAfter, lostAfter)
	var isDead bool
	if isJustSilent || isOverdue {
		isDead = member == MemberDown && !st.AnswersSMTP(ctx)
	}

	switch {
	case ctx.Err() != nil: // the probe has proved nothing
		return false, nil
	case isDead && isJustSilent:
		return true, errors.Join(st.replace(path.Join(s.dir(), setFailed), nil), st.noteWatched(s), st.sync(s.dir()))
	case isDead:
		return false, st.takeSet(s, "the other server is still down")
	}
	return s.hasFailed || s.age() > staleAfter, nil
}

// noteWatched records that this server still watches a dead one. It needs no sync, because an earlier time only asks for consent.
func (st store) noteWatched(s set) error {
	now := time.Now()
	return st.Chtimes(path.Join(s.dir(), setFailed), now, now)
}

// takeReplaced takes over the sets of the spools that the other server has lost. Stale ones are left to the administrator.
func (st store) takeReplaced(g Greeting) error {
	if err := st.detachIfRolledBack(g.Origin); err != nil {
		return err
	}

	sets, err := st.listSets()
	for _, s := range sets {
		if s.name != g.Spool && s.isCurrent() {
			err = errors.Join(err, st.takeOrBlock(s))
		}
	}
	if err != nil {
		return err
	}
	return st.deduplicateDetached()
}

// takeSet makes this server responsible for all messages of a set at once. The sender can no longer change the set.
func (st store) takeSet(s set, reason string) error {
	if s.messages == 0 {
		return st.remove(s.dir())
	}
	st.Logger.Warn("taking over the other server's Postfix queue", "messages", s.messages, "reason", reason)
	return st.rename(s.dir(), path.Join(takingDir, s.name+"."+rand.Text()))
}

// restoreAll gives all messages that were taken over to Postfix, each once, also after a crash. After an error, it returns the
// number of messages in the unfinished sets.
func (st store) restoreAll(ctx context.Context) (left int, err error) {
	sets, err := st.list(takingDir)
	for _, name := range sets {
		if failure := st.restoreSet(ctx, name); failure != nil {
			copies, _ := st.listCopies(path.Join(takingDir, name)) // the failure is reported already
			left += len(copies)
			err = errors.Join(err, fmt.Errorf("move mirrored mail into the Postfix queue: %w", failure))
		}
	}
	return left, err
}

// restoreSet gives the messages of a set to Postfix, and only then moves the set to takenDir, from where the notes are given out.
func (st store) restoreSet(ctx context.Context, set string) error {
	sp, err := st.openSpool(ctx)
	if err != nil {
		return err
	}
	defer sp.Close()
	defer st.Wake(ctx)

	// A power cut must undo neither the takeover nor the steps of an earlier attempt, once Postfix has the messages.
	dir := path.Join(takingDir, set)
	if err := errors.Join(st.sync(takingDir, copiesDir, dir), sp.sync(logs...)); err != nil {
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
		err = errors.Join(err, st.restoreMessage(sp, set, name))
	}
	if err := errors.Join(err, sp.sync(incoming, hold, stageDir)); err != nil {
		return err
	}

	if err := st.rename(dir, path.Join(takenDir, set)); err != nil {
		return err
	}
	return st.sync(takenDir, takingDir)
}

// restoreMessage stages a message, replaces its copy by a note, and releases it. So after a crash, a copy means that Postfix
// has never had the message, and a note means that the staged file is the message.
func (st store) restoreMessage(sp *spool, set, name string) error {
	file, staged := path.Join(takingDir, set, name), set+"."+name
	msg, err := st.readCopy(file)
	if errors.Is(err, errDamaged) { // without a note, the other server keeps its file
		st.Logger.Error("cannot take over message, mirrored file is corrupt", "id", name)
		return st.rename(file, file+".damaged")
	}
	if err != nil {
		return err
	}

	// Only a note has a NewID. Without one, the file is still the copy, and the message must be staged.
	if msg.NewID == "" {
		id, err := sp.stage(staged, msg)
		if err != nil {
			return err
		}

		msg = message{Identity: msg.Identity, IsHeld: msg.IsHeld, NewSpool: sp.id, NewID: id}
		note, _ := cbor.Marshal(msg) // these types cannot fail
		if err := errors.Join(st.writeCopy(file, note), st.sync(path.Dir(file))); err != nil {
			return err
		}
		st.Logger.Info("took over message from the other server", "id", id, "was", name)
	}
	return sp.release(staged, msg)
}

var errDamaged = errors.New("mirrored file is corrupt")

// readCopy returns a copy or a note, or errDamaged if it does not match its digest.
func (st store) readCopy(name string) (msg message, err error) {
	text, err := st.ReadFile(name)
	if err != nil {
		return msg, err
	}

	isIntact := len(text) > sha256.Size && digest(text) == sha256.Sum256(text[sha256.Size:])
	if !isIntact || cbor.Unmarshal(text[sha256.Size:], &msg) != nil {
		return msg, errDamaged
	}
	if msg.NewID != "" && !isName(msg.NewID) { // it becomes part of a path
		return msg, errDamaged
	}
	return msg, nil
}

// listTakeovers returns the messages that a server must still move aside, and deletes the notes that it has obeyed.
func (st store) listTakeovers(ctx context.Context, g Greeting) (takeovers []Takeover, err error) {
	taking, err := st.listSetsOf(takingDir, g.Spool)
	if err == nil && len(taking) > 0 {
		_, err = st.restoreAll(ctx)
	}
	if err != nil {
		return nil, err
	}

	// Only finished takeovers are in takenDir, so each of their messages is in the queue of this server.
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
		t, failure := st.readNotes(name, sp.id)
		takeovers, err = append(takeovers, t), errors.Join(err, failure)
	}
	return takeovers, err
}

// readNotes returns the messages of a set that were given to the present spool of this server. It omits those that were given
// to a spool that is lost since, because the other server has their last files, and must not move them aside.
func (st store) readNotes(set, spool string) (Takeover, error) {
	t := Takeover{Name: set, Messages: map[string]Identity{}}
	names, err := st.listCopies(path.Join(takenDir, set))
	for _, name := range names {
		if note, err := st.readCopy(path.Join(takenDir, set, name)); err == nil && note.NewSpool == spool {
			t.Messages[name] = note.Identity
		}
	}
	return t, err
}

// expireOld deletes the old notes, and the old files that were moved aside.
func (st store) expireOld(ctx context.Context) error {
	sp, err := st.openSpool(ctx)
	if err != nil {
		return nil // the sender reports that
	}
	defer sp.Close()
	return errors.Join(st.expire(takenDir, notesTime), sp.expire(asideDir, asideTime))
}

// Choice is an administrator's decision about the copies of a silent server.
type Choice int

// The choices.
const (
	SendCurrent Choice = iota // stale copies are left, and cause a StaleError
	SendAll
	Discard // only stale copies are deleted, and current ones are left
)

// TakeOver gives the mail of the other server to Postfix, unless that server still sends copies. It returns the number of
// messages, also together with a StaleError. It can be repeated.
func (m *Mirror) TakeOver(ctx context.Context, choice Choice) (messages int, err error) {
	// A server that has just failed looks like a running server, so wait until it can have been silent for quietAfter.
	var wait time.Duration
	err = m.useStore(func(st store) error {
		sets, err := st.listSets()
		for _, s := range sets {
			if s.messages > 0 {
				wait = max(wait, quietAfter-s.age())
			}
		}
		return err
	})
	if err != nil || !await.Sleep(ctx, wait) {
		return 0, errors.Join(err, ctx.Err())
	}

	var stale StaleError
	err = m.useStore(func(st store) error {
		sets, err := st.listSets()
		for _, s := range sets {
			switch {
			case s.messages == 0 || s.age() < quietAfter:
				// There is no mail, or the server still runs.
			case choice == Discard && s.isCurrent():
				// The consent to delete covers only stale copies.
			case choice == Discard:
				messages += s.messages
				err = errors.Join(err, st.remove(s.dir()), st.sync(copiesDir))
			case choice == SendAll || s.isCurrent():
				messages += s.messages
				err = errors.Join(err, st.takeSet(s, "requested by an administrator"))
			default:
				stale = StaleError{Messages: stale.Messages + s.messages, Age: max(stale.Age, s.age())}
			}
		}

		_, failure := st.restoreAll(ctx)
		return errors.Join(err, failure)
	})
	if err == nil && stale.Messages > 0 {
		err = stale
	}
	return messages, err
}

// ErrStranded means that this server may have the last copies of some mail.
var ErrStranded = errors.New("this server holds mail mirrored from the other server's Postfix queue and cannot confirm that the other " +
	"server still has it")

// Retire deletes the copies on both servers, so that none can become stale. It must not run beside Run. It returns
// ErrStranded if that could lose mail. Files that were moved aside stay.
func (m *Mirror) Retire(ctx context.Context) error {
	peer, err := m.leave(ctx)
	if err != nil { // that server deletes its copies when it next greets this one
		m.Logger.Warn("cannot delete the queue mirror on the other server", "error", err)
	} else if err := m.forgetPeer(peer); err != nil {
		return err
	}

	return m.useStore(func(st store) error {
		if _, err := st.restoreAll(ctx); err != nil {
			return err
		}

		// The other server has not confirmed the spool of any set that is left, so such a set may have the last copies.
		sets, err := st.listSets()
		if err != nil {
			return err
		}
		if slices.ContainsFunc(sets, func(s set) bool { return s.messages > 0 }) {
			return ErrStranded
		}

		for _, s := range sets {
			err = errors.Join(err, st.remove(s.dir()))
		}
		return err
	})
}

// leave lets the other server delete the copies of this spool, and returns the origin of that server's spool.
func (m *Mirror) leave(ctx context.Context) (peer Origin, err error) {
	own, err := m.findOrigin(ctx)
	if err != nil {
		return Origin{}, err
	}

	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	conn, err := m.Dial(ctx)
	if err != nil {
		return Origin{}, err
	}
	defer conn.Close()

	err = conn.Call(ctx, "Spool.Leave", own, &peer)
	return peer, err
}
