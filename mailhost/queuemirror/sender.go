package queuemirror

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path"
	"time"

	"mailraft/internal/await"

	"github.com/fxamacker/cbor/v2"
)

// This file keeps the copies of this server's mail up to date, in rounds.
//
// Postfix often passes a recipient on to a new file, behind a content filter or as a bounce. We call the new file an heir.
// The danger: the old file loses its copy while its heir is too young to have a copy, and then the disk is lost. We parse no
// file, so we do not know which file is an heir. Therefore, before a copy loses a recipient or is dropped, all files that
// existed then get a copy, however young they are.

const (
	// ageMin lets a file wait for the round after the one that has found it. Most mail has left by then, and costs nothing.
	ageMin = roundInterval / 2
	// agePromised is the age from which a file counts as lacking a copy.
	agePromised = 5 * time.Second
	// heirListings is the longest chain of heirs that is followed while it grows: a filter, a forward, and a bounce.
	heirListings = 3
	pickupPoll   = 10 * time.Millisecond
	// clockTick is the time in which a file can change again without a new ctime.
	clockTick = 50 * time.Millisecond

	filesMax = 20_000 // each file is kept open

	batchBytes = 8 << 20
	batchFiles = 200

	offInterval = 20 * time.Second // after which a server that has turned the mirror off is asked again
	dialTimeout = 5 * time.Second
	callTimeout = 30 * time.Second
	slowestRate = 128 << 10 // bytes per second; a large call gets more time
)

// sender has the files of one spool, and the digests of their copies. One goroutine uses it.
type sender struct {
	*Mirror
	spoolID  string
	incoming fs.FileInfo // a spool that was copied to another disk keeps its id, but has other files
	files    map[string]*waiting
	unread   int // files that the last listing has not opened
	quiet    quietDirs

	conn      Conn // nil while there is none
	token     string
	mark      Mark    // the latest one that the other server may have
	earlier   History // of the sessions before this one
	isPeerOff bool
	orphans   map[string]orphan // the copies that have no entry in files
	room      int64             // bytes that the other server still accepts
	lacksRoom bool              // in this round
}

// waiting is a queue file. It stays open, because only that proves that it is gone, and keeps its name from being used again.
type waiting struct {
	file      *os.File
	found     time.Time
	state     fileState
	isSettled bool // each further change gives it another ctime
	isListed  bool // since the last round began
	queue     string
	dir       string // the queue, or a hashed directory in it

	read   Version // of the message since the last change of state; zero if it must be read
	copied Version // of its copy; zero if it has none
}

func (w *waiting) hasCopy() bool { return w.copied != Version{} }

// isOutdated reports whether the message is known to differ from its copy.
func (w *waiting) isOutdated() bool { return w.read != Version{} && w.read != w.copied }

// measureGrowth returns the room that a new copy would need beyond that of the present one. Until the message is read, its logs
// are unknown, so the result can be too low.
func (w *waiting) measureGrowth() int64 {
	return max(0, max(w.read.Bytes, w.state.Size)-w.copied.Bytes)
}

// orphan is a copy without a file. The file is gone, or was not found since the connection began.
type orphan struct {
	copied     Version
	roundsLeft int // until it is dropped
}

func newSender(m *Mirror) *sender {
	return &sender{Mirror: m, files: map[string]*waiting{}, quiet: quietDirs{}}
}

// reset forgets the spool.
func (s *sender) reset() {
	s.disconnect()
	for _, w := range s.files {
		w.file.Close()
	}
	clear(s.files)
	clear(s.quiet)
}

// disconnect also forgets the copies, because the other server may be lost.
func (s *sender) disconnect() {
	if s.conn != nil {
		s.conn.Close()
	}
	s.conn, s.orphans = nil, map[string]orphan{}
	for _, w := range s.files {
		w.copied = Version{}
	}
}

// runRound looks at all files, and brings their copies up to date. Without the other server, it only counts the files.
func (s *sender) runRound(ctx context.Context) error {
	began := time.Now()
	sp, err := s.openSpool(ctx)
	if err == nil {
		defer sp.Close()
		err = s.scan(sp)
	}
	if err != nil {
		s.reset() // the disk may have to be unmounted
		reason := errNoQueue
		if errors.Is(err, errHashed) {
			reason = errHashed
		}
		s.publish(Status{Trouble: reason})
		return err
	}

	if s.conn == nil {
		err = s.connect(ctx, sp)
	}
	if err == nil && !s.isPeerOff {
		err = s.updateCopies(ctx, sp, began)
	}
	if err != nil {
		s.disconnect()
	}
	s.publish(s.count())

	if err == nil && s.isPeerOff {
		s.disconnect()
		await.Sleep(ctx, offInterval)
	}
	return err
}

// count returns the status after a round.
func (s *sender) count() Status {
	st := Status{IsOff: s.isPeerOff, IsCounted: true, Waiting: len(s.files) + s.unread, Uncopied: s.unread}
	for _, w := range s.files {
		lacksCopy := !w.hasCopy() || w.isOutdated()
		if lacksCopy && time.Since(w.found) >= agePromised {
			st.Uncopied++
		}
	}

	switch {
	case s.isPeerOff:
	case s.conn == nil:
		st.Trouble = errNoAnswer
	case st.Uncopied == 0:
	case s.lacksRoom || len(s.files) >= filesMax:
		st.Trouble = errNoRoom
	default:
		st.Trouble = errSkipped
	}
	return st
}

// scan notes which files have changed or ended, and opens the new ones.
func (s *sender) scan(sp *spool) error {
	if sp.id != s.spoolID || !os.SameFile(sp.incoming, s.incoming) {
		s.reset()
		s.spoolID, s.incoming = sp.id, sp.incoming
	}

	// A file that is in no queue has ended. Its copy becomes an orphan, which this round drops.
	s.quiet.beginRound(sp)
	for name, w := range s.files {
		dir := w.dir
		if s.quiet.skipsFiles(dir) {
			continue
		}
		if err := w.refresh(sp, name); err != nil {
			return err
		}
		if w.dir != dir {
			s.quiet.forget(dir) // another file may have its name there, as after a restore
		}
		w.isListed = false
		if w.queue != "" {
			continue
		}

		w.file.Close()
		delete(s.files, name)
		if w.hasCopy() {
			s.orphans[name] = orphan{copied: w.copied}
		}
	}
	return s.openNew(sp)
}

// refresh finds out whether a file must be read again. Each write, rename and removal changes the ctime, but so does a retry.
func (w *waiting) refresh(sp *spool, name string) error {
	now := time.Now()
	state, err := readState(w.file)

	isUnchanged := state == w.state && w.isSettled
	switch {
	case err != nil:
		return err
	case !isUnchanged:
		w.state, w.read = state, Version{}
		w.isSettled = isSettled(state.changed, now)
	case w.isListed:
		return nil
	default:
		// The last listing has missed the file. Its directory may have left the queue, which changes no ctime of a file.
	}

	w.queue, w.dir, err = sp.locateFile(w.file, name)
	return err
}

// isSettled reports whether each change after now gives a file or a directory another ctime than this one.
func isSettled(changed, now time.Time) bool {
	tick := clockTick
	if changed.Nanosecond() == 0 { // ext3 records only whole seconds
		tick += time.Second
	}
	return now.Sub(changed) > tick
}

// openNew opens the complete files that are not open yet.
func (s *sender) openNew(sp *spool) error {
	s.unread = 0
	err := sp.walk(queues, s.quiet, func(file string) error {
		err := s.openListed(sp, file)
		dir, w := path.Dir(file), s.files[path.Base(file)]
		if isOpen := w != nil && w.dir == dir; !isOpen {
			s.quiet.forget(dir) // the next listing must try the file again
		}
		return err
	})
	if err != nil {
		clear(s.quiet) // a directory was listed only in part
	}
	return err
}

// openListed opens a file that a listing has found, unless it is open already, incomplete, or beyond the limit.
func (s *sender) openListed(sp *spool, file string) error {
	name := path.Base(file)
	if w := s.files[name]; w != nil {
		w.isListed = true
		return nil
	}

	// A file with a copy is opened even beyond the limit, because its copy would otherwise be dropped.
	old, hasCopy := s.orphans[name]
	if len(s.files) >= filesMax && !hasCopy {
		s.unread++
		return nil
	}

	f, state, err := sp.openFile(file)
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return nil
	case err != nil:
		s.unread++
		if hasCopy { // keep the copy, because the file may be damaged
			s.orphans[name] = orphan{copied: old.copied, roundsLeft: listingsMax}
		}
		return nil
	case !state.isReady():
		return f.Close()
	}

	w := &waiting{file: f, found: time.Now(), isListed: true, copied: old.copied}
	s.files[name] = w
	delete(s.orphans, name)
	return w.refresh(sp, name)
}

// connect greets the other server, and moves aside the mail that it has taken over.
func (s *sender) connect(ctx context.Context, sp *spool) (err error) {
	s.disconnect()
	s.isPeerOff = false

	var greeting Greeting
	if greeting.Origin, err = sp.readOrigin(); err != nil {
		return err
	}

	dial, cancel := context.WithTimeout(ctx, dialTimeout)
	defer cancel()
	conn, err := s.Dial(dial)
	if err != nil {
		return err
	}
	s.conn = conn

	// The other server begins no session until a greeting confirms that all its takeovers were obeyed.
	for {
		var welcome Welcome
		if err := s.call(ctx, "Greet", greeting, &welcome, 0); err != nil {
			return err
		}
		if len(welcome.Takeovers) == 0 {
			// Continue the spool's history of calls from the last call that the other server has stored (history.go).
			s.mark, s.earlier = welcome.Mark, greeting.History.trimAround(welcome.Mark)
			s.adopt(welcome)
			if welcome.IsOff && welcome.Origin.Spool != "" {
				return s.forgetPeer(welcome.Origin)
			}
			return nil
		}

		for _, t := range welcome.Takeovers {
			moved, err := sp.moveAside(t)
			if err != nil {
				return fmt.Errorf("move aside mail taken over by the other server: %w", err)
			}
			s.Logger.Warn("moved aside mail taken over by the other server", "messages", moved, "to", path.Join(sp.Name(), asideDir))
			greeting.MovedAside = append(greeting.MovedAside, t.Name)
		}

		// The files that were moved must not get new copies.
		if s.spoolID == sp.id {
			if err := s.scan(sp); err != nil {
				return err
			}
		}
	}
}

// adopt learns which copies the other server has from earlier connections.
func (s *sender) adopt(welcome Welcome) {
	s.token, s.isPeerOff, s.room = welcome.Session, welcome.IsOff, welcome.Room
	for name, copied := range welcome.Copies {
		if w := s.files[name]; w != nil {
			w.copied = copied
		} else {
			s.orphans[name] = orphan{copied: copied, roundsLeft: listingsMax}
		}
	}
}

// call calls the other server, with a timeout that grows with the size of the request.
func (s *sender) call(ctx context.Context, method string, request, reply any, size int) error {
	ctx, cancel := context.WithTimeout(ctx, callTimeout+time.Duration(size/slowestRate)*time.Second)
	defer cancel()
	return s.conn.Call(ctx, "Spool."+method, request, reply)
}

// updateCopies sends the new and the changed files, and then drops the copies of finished mail.
func (s *sender) updateCopies(ctx context.Context, sp *spool, began time.Time) error {
	s.lacksRoom = false

	// An heir that is created after the listing gets no copy in this round. So the files that have ended or changed are
	// determined first: their heirs exist already, and the listing finds them.
	var ended []string
	for name, o := range s.orphans {
		if o.roundsLeft == 0 {
			ended = append(ended, name)
		} else {
			s.orphans[name] = orphan{copied: o.copied, roundsLeft: o.roundsLeft - 1}
		}
	}

	var changed batch
	for name, w := range s.files {
		if w.hasCopy() {
			s.addToBatch(&changed, sp, name, w)
		}
		if changed.isFull() {
			if err := s.sendAfterHeirs(ctx, sp, &changed); err != nil {
				return err
			}
		}
	}

	var err error
	if len(changed.copies) > 0 || len(ended) > 0 {
		err = s.sendAfterHeirs(ctx, sp, &changed)
	} else {
		err = s.sendNew(ctx, sp, 0, ageMin)
	}
	if err != nil {
		return err
	}
	return s.finishRound(ctx, sp, ended, began)
}

// sendAfterHeirs copies all files that can be heirs, and only then sends the changed files, which may have lost recipients.
func (s *sender) sendAfterHeirs(ctx context.Context, sp *spool, changed *batch) error {
	if err := s.awaitPickup(ctx, sp); err != nil {
		return err
	}
	if err := s.sendNew(ctx, sp, heirListings, 0); err != nil {
		return err
	}
	return s.send(ctx, sp, changed)
}

// awaitPickup gives Postfix a second to pick up the heirs in maildrop, which a filter has passed to the program sendmail.
func (s *sender) awaitPickup(ctx context.Context, sp *spool) error {
	if err := s.openNew(sp); err != nil {
		return err
	}

	deadline := time.Now().Add(roundInterval)
	for name, w := range s.files {
		isYoung := time.Since(w.found) < agePromised
		for isYoung && w.queue == maildrop {
			if time.Now().After(deadline) || !await.Sleep(ctx, pickupPoll) {
				return ctx.Err()
			}
			if err := w.refresh(sp, name); err != nil {
				return err
			}
		}
	}
	return nil
}

// sendNew gives a copy to the files of some age that have none. After it has read them, it lists the queues again, for the
// given number of times.
func (s *sender) sendNew(ctx context.Context, sp *spool, listings int, age time.Duration) error {
	var fresh batch
	for {
		for name, w := range s.files {
			if w.hasCopy() || time.Since(w.found) < age {
				continue
			}

			s.addToBatch(&fresh, sp, name, w)
			if fresh.isFull() {
				if err := s.send(ctx, sp, &fresh); err != nil {
					return err
				}
			}
		}

		if listings == 0 {
			return s.send(ctx, sp, &fresh)
		}
		listings--
		if err := s.openNew(sp); err != nil {
			return err
		}
	}
}

// batch has the copies for one call.
type batch struct {
	copies map[string][]byte
	bytes  int
}

func (b *batch) isFull() bool { return len(b.copies) >= batchFiles || b.bytes >= batchBytes }

// addToBatch adds a file whose copy is missing or outdated, if the other server has room. The file counts as copied from then
// on, because a failed call ends the connection.
func (s *sender) addToBatch(b *batch, sp *spool, name string, w *waiting) {
	isCurrent := w.hasCopy() && w.read == w.copied
	isInQueue := w.queue != maildrop && w.queue != ""
	if isCurrent || !isInQueue {
		return
	}

	// The room is also checked before the read, so that a flood is not read again in each round.
	if !s.hasRoomFor(w) {
		return
	}
	msg, err := sp.readMessage(name, w)
	if err != nil {
		return // it keeps its old copy, or is counted
	}
	encoded, _ := cbor.Marshal(msg) // these types cannot fail
	w.read = Version{Digest: sha256.Sum256(encoded), Bytes: measureCopy(encoded)}
	if w.read == w.copied || !s.hasRoomFor(w) {
		return
	}

	if b.copies == nil {
		b.copies = map[string][]byte{}
	}
	s.room -= w.measureGrowth()
	b.copies[name], w.copied = encoded, w.read
	b.bytes += len(encoded)
}

// hasRoomFor reports whether the other server would accept a new copy of a file, and notes a refusal for the status.
func (s *sender) hasRoomFor(w *waiting) bool {
	fits := isWithinRoom(w.measureGrowth(), s.room)
	if !fits {
		s.lacksRoom = true
	}
	return fits
}

// send stores a batch durably on the other server, and empties it.
func (s *sender) send(ctx context.Context, sp *spool, b *batch) error {
	if len(b.copies) == 0 {
		return nil
	}
	if err := s.recordNextMark(sp); err != nil {
		return err
	}

	began := time.Now()
	if err := s.call(ctx, "Put", Delivery{Mark: s.mark, Copies: b.copies}, new(struct{}), b.bytes); err != nil {
		return err
	}

	// A flood gets half of the time of the network and the disks, so that the mailboxes are still synchronized.
	if len(b.copies) > 1 && b.isFull() {
		await.Sleep(ctx, min(time.Since(began), roundInterval))
	}
	*b = batch{}
	return nil
}

// recordNextMark writes the mark of the next call into the history of the spool.
func (s *sender) recordNextMark(sp *spool) error {
	if err := s.checkSpool(sp); err != nil {
		return err
	}

	// The first call of a session still finds the mark of an earlier one, and begins to count anew.
	if s.mark.Session != s.token {
		s.mark = Mark{Session: s.token}
	}
	s.mark.Serial++
	return sp.writeHistory(append(s.earlier, s.mark))
}

// checkSpool returns an error if the spool was replaced or rolled back during the session. The files that have vanished with it
// were not delivered, so the other server must get a new greeting instead of an order to drop their copies.
func (s *sender) checkSpool(sp *spool) error {
	if id, err := os.Readlink(path.Join(sp.Name(), idFile)); id != sp.id {
		return errors.Join(errors.New("the spool was replaced"), err)
	}

	origin, err := sp.readOrigin()
	if err == nil && !origin.History.includes(s.mark) {
		return errors.New("the spool was rolled back")
	}
	return err
}

// finishRound drops copies, and confirms that the remaining ones are current.
func (s *sender) finishRound(ctx context.Context, sp *spool, ended []string, began time.Time) error {
	if err := s.checkSpool(sp); err != nil {
		return err
	}

	// A listing may have found the file of an orphan again since the round began.
	end := RoundEnd{Session: s.token, Took: time.Since(began)}
	for _, name := range ended {
		if o, isStillGone := s.orphans[name]; isStillGone && o.roundsLeft == 0 {
			end.Drop = append(end.Drop, name)
			delete(s.orphans, name)
		}
	}

	end.IsComplete = len(s.orphans) == 0
	return s.call(ctx, "EndRound", end, &s.room, 0)
}
