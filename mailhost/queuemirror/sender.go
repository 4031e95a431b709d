package queuemirror

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path"
	"time"

	"mailraft/internal/await"
)

// The sender keeps the other server's copies of our queue files up to date.
// Once a second, runRound scans the queues, sends new and changed files, and
// drops the copies of finished files. A file is finished once it has left the
// queues, usually because it was delivered.
//
// The order matters, because Postfix often hands a recipient over to a new
// queue file, for example after a content filter or when generating a bounce.
// We call the new file a successor. If we dropped the old file's copy before
// mirroring its successor, a disk failure would lose the mail. We don't parse
// queue files, so we can't tell which ones are successors. Instead, we mirror
// every existing file, however new, before replacing or dropping any copy.

const (
	// minAge delays mirroring a file until the round after we first see it.
	// Most mail has been delivered by then and never needs a copy.
	minAge = roundInterval / 2
	// unmirroredThreshold is how long a file can go without a copy before
	// Status counts it as unmirrored.
	unmirroredThreshold = 5 * time.Second
	// successorListings is how many times we relist the queues to follow a
	// growing chain of successors. It allows for a filter, a forward and a
	// bounce.
	successorListings  = 3
	pickupPollInterval = 10 * time.Millisecond
	// ctimeGranularity is the window in which a file can change again without
	// getting a new ctime.
	ctimeGranularity = 50 * time.Millisecond

	maxFiles = 20_000 // limit on tracked files, since each one needs a file descriptor

	peerOffInterval = 20 * time.Second // between checks on a peer that has turned the mirror off
	dialTimeout     = 5 * time.Second
	callTimeout     = 30 * time.Second
	minTransferRate = 128 << 10 // bytes per second; extends the timeout for large calls
)

// A sender tracks one spool's queue files and the state of their copies. It
// isn't safe for concurrent use.
type sender struct {
	*Mirror
	spoolID      string
	incomingInfo fs.FileInfo // the "incoming" directory; a new inode reveals that the spool was copied to another disk
	// files holds the queue files that we're tracking, by queue ID.
	files    map[string]*queueFile
	unopened int // files that the last listing couldn't open, or skipped because of maxFiles
	// quiet holds the directories that a scan needn't list. Forgetting a directory
	// makes us list it again.
	quiet quietDirs

	conn           Conn // nil while disconnected
	sessionToken   string
	mark           Mark    // ID of the latest upload that the receiver may have stored; see history.go
	priorHistory   History // the last mark from each earlier session
	isPeerOff      bool
	orphans        map[string]orphan // copies with no entry in files, by queue ID; allocated by disconnect
	availableQuota int64             // remaining quota on the receiver, in bytes
	outOfSpace     bool              // a file didn't fit in the quota this round
}

// A queueFile is a Postfix queue file that we're tracking. We keep it open,
// since listings can miss a file and only its descriptor can prove that it's
// gone. This also keeps Postfix from reusing the queue ID, which includes the
// inode number.
type queueFile struct {
	file      *os.File
	firstSeen time.Time
	state     fileState
	isSettled bool // any further change is certain to alter the ctime in state
	isListed  bool // seen in a listing since the previous round began
	// queue is the Postfix queue that holds the file, such as "deferred". It's
	// empty once the file is finished.
	queue string
	dir   string // the queue directory or one of its hashed subdirectories, such as "deferred/3"

	diskVersion Version // hash and size of the message as last read; zero if it must be reread
	copyVersion Version // hash and size of the receiver's copy; zero if there's no copy
}

func (f *queueFile) hasCopy() bool { return f.copyVersion != Version{} }

// isOutdated reports whether the message is known to differ from its copy.
func (f *queueFile) isOutdated() bool {
	return f.diskVersion != Version{} && f.diskVersion != f.copyVersion
}

// quotaGrowth returns the additional quota needed to update the copy, in bytes. It
// may be an underestimate until the message and its logs have been read.
func (f *queueFile) quotaGrowth() int64 {
	return max(0, max(f.diskVersion.Bytes, f.state.Size)-f.copyVersion.Bytes)
}

// An orphan is a copy with no matching queue file. Either the file is gone, or
// we haven't managed to open it since connecting. In the second case, we have
// no descriptor to prove that it's gone, and a listing can miss a file that
// Postfix is moving, so we wait missesUntilGone rounds for it to turn up.
type orphan struct {
	copyVersion Version
	roundsLeft  int // rounds left to wait; at 0, the file counts as finished and the copy is dropped
}

func newSender(m *Mirror) *sender {
	return &sender{Mirror: m, files: map[string]*queueFile{}, quiet: quietDirs{}}
}

func (s *sender) closeAll() {
	s.disconnect()
	for _, f := range s.files {
		f.file.Close()
	}
	clear(s.files)
	clear(s.quiet)
}

// disconnect closes the connection and forgets which copies exist, since the
// other server may lose them before we reconnect.
func (s *sender) disconnect() {
	if s.conn != nil {
		s.conn.Close()
	}
	s.conn, s.orphans = nil, map[string]orphan{}
	for _, f := range s.files {
		f.copyVersion = Version{}
	}
}

// runRound scans the queues, updates the copies and publishes the status,
// connecting first if necessary. If the other server is unreachable, it only
// counts the files. If that server has turned the mirror off, runRound also
// sleeps for peerOffInterval, and the next round reconnects to ask again.
func (s *sender) runRound(ctx context.Context) error {
	start := time.Now()
	sp, err := s.openSpool(ctx)
	if err == nil {
		defer sp.Close()
		err = s.scan(sp)
	}
	if err != nil {
		s.closeAll() // don't keep a failed disk from being unmounted
		reason := errNoQueue
		if errors.Is(err, errHashQueueNames) {
			reason = errHashQueueNames
		}
		s.publishSenderStatus(Status{Problem: reason})
		return err
	}

	if s.conn == nil {
		err = s.connect(ctx, sp)
	}
	if err == nil && !s.isPeerOff {
		err = s.updateCopies(ctx, sp, start)
	}
	if err != nil {
		s.disconnect()
	}
	s.publishSenderStatus(s.computeStatus())

	if err == nil && s.isPeerOff {
		s.disconnect()
		await.Sleep(ctx, peerOffInterval)
	}
	return err
}

func (s *sender) computeStatus() Status {
	st := Status{IsOff: s.isPeerOff, HasCounts: true, Queued: len(s.files) + s.unopened, Unmirrored: s.unopened}
	for _, f := range s.files {
		isUnmirrored := !f.hasCopy() || f.isOutdated()
		if isUnmirrored && time.Since(f.firstSeen) >= unmirroredThreshold {
			st.Unmirrored++
		}
	}

	switch {
	case s.isPeerOff:
	case s.conn == nil:
		st.Problem = errNoResponse
	case st.Unmirrored == 0:
	case s.outOfSpace || len(s.files) >= maxFiles:
		st.Problem = errNoSpace
	default:
		st.Problem = errSkipped
	}
	return st
}

// scan detects changed and finished files, and opens new ones.
func (s *sender) scan(sp *spool) error {
	if sp.id != s.spoolID || !os.SameFile(sp.incomingInfo, s.incomingInfo) {
		s.closeAll()
		s.spoolID, s.incomingInfo = sp.id, sp.incomingInfo
	}

	// Refresh the files that we're tracking. One that's no longer in any queue
	// is finished. Its copy becomes an orphan with no rounds left, so it's
	// dropped in this round.
	s.quiet.beginRound(sp)
	for name, f := range s.files {
		dir := f.dir
		if s.quiet.skipsFiles(dir) {
			continue
		}
		if err := f.refresh(sp, name); err != nil {
			return err
		}
		if f.dir != dir {
			s.quiet.forget(dir) // list the old directory again, in case a restore put another file there under the same name
		}
		f.isListed = false
		if f.queue != "" {
			continue
		}

		f.file.Close()
		delete(s.files, name)
		if f.hasCopy() {
			s.orphans[name] = orphan{copyVersion: f.copyVersion}
		}
	}
	return s.openNew(sp)
}

// refresh updates the file's state and location. If the file may have changed,
// it clears diskVersion so that the file is read again. Every write, rename and
// unlink changes the ctime, but so does a delivery attempt that leaves the
// content as it was. Only reading the file can tell whether its copy is
// outdated.
func (f *queueFile) refresh(sp *spool, name string) error {
	now := time.Now()
	state, err := readState(f.file)

	isUnchanged := state == f.state && f.isSettled
	switch {
	case err != nil:
		return err
	case !isUnchanged:
		f.state, f.diskVersion = state, Version{}
		f.isSettled = isSettled(state.changed, now)
	case f.isListed:
		return nil
	default:
		// The last listing missed this file, so locate it again. Its directory
		// may have been moved out of the queue, which wouldn't change the
		// file's ctime.
	}

	f.queue, f.dir, err = sp.locateFile(f.file, name)
	return err
}

// isSettled reports whether changed, a ctime, is old enough that any
// modification after now will produce a different ctime.
func isSettled(changed, now time.Time) bool {
	tick := ctimeGranularity
	if changed.Nanosecond() == 0 { // ext3 timestamps have one-second resolution
		tick += time.Second
	}
	return now.Sub(changed) > tick
}

// openNew lists the queues and opens any complete files that we aren't tracking yet.
func (s *sender) openNew(sp *spool) error {
	s.unopened = 0
	err := sp.walk(queues, s.quiet, func(file string) error {
		err := s.openListed(sp, file)
		dir, f := path.Dir(file), s.files[path.Base(file)]
		if isOpen := f != nil && f.dir == dir; !isOpen {
			s.quiet.forget(dir) // so that the next listing retries this file
		}
		return err
	})
	if err != nil {
		clear(s.quiet) // a directory may have been only partly listed
	}
	return err
}

// openListed starts tracking a file found in a listing, unless it's already
// tracked, Postfix is still writing it, or we're at the maxFiles limit.
func (s *sender) openListed(sp *spool, file string) error {
	name := path.Base(file)
	if f := s.files[name]; f != nil {
		f.isListed = true
		return nil
	}

	// The limit doesn't apply to a file that has a copy, or we'd end up
	// dropping that copy.
	old, hasCopy := s.orphans[name]
	if len(s.files) >= maxFiles && !hasCopy {
		s.unopened++
		return nil
	}

	opened, state, err := sp.openFile(file)
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return nil
	case err != nil:
		s.unopened++
		if hasCopy { // the file exists but may be corrupt, so put off dropping its copy
			s.orphans[name] = orphan{copyVersion: old.copyVersion, roundsLeft: missesUntilGone}
		}
		return nil
	case !state.isComplete():
		return opened.Close()
	}

	f := &queueFile{file: opened, firstSeen: time.Now(), isListed: true, copyVersion: old.copyVersion}
	s.files[name] = f
	delete(s.orphans, name)
	return f.refresh(sp, name)
}

// connect dials the other server and starts a session, first moving aside any
// mail that it has taken over. If the other server has turned the mirror off,
// connect sets isPeerOff and deletes our copies of its mail, which it will no
// longer update.
func (s *sender) connect(ctx context.Context, sp *spool) (err error) {
	s.disconnect()
	s.isPeerOff = false

	var greeting Greeting
	if greeting.Origin, err = sp.readOrigin(); err != nil {
		return err
	}

	dialCtx, cancel := context.WithTimeout(ctx, dialTimeout)
	defer cancel()
	conn, err := s.Dial(dialCtx)
	if err != nil {
		return err
	}
	s.conn = conn

	// The receiver won't start a session while it has takeovers that we haven't
	// processed. Move their mail aside and greet it again, listing the ones
	// we've dealt with, until it reports none.
	for {
		var welcome Welcome
		if err := s.call(ctx, "Greet", greeting, &welcome, 0 /* size */); err != nil {
			return err
		}
		if len(welcome.Takeovers) == 0 {
			// welcome.Mark identifies the last upload that the receiver stored.
			// checkSpool expects to find it in the spool's history, so keep its
			// session when trimming the others.
			s.mark, s.priorHistory = welcome.Mark, greeting.History.trimAround(welcome.Mark)
			s.applyWelcome(welcome)
			if welcome.IsOff && welcome.Origin.Spool != "" {
				return s.deleteCopiesOfPeer(welcome.Origin)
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

		// Rescan so that we don't mirror the files we just moved.
		// Mirror.Reconcile connects without ever scanning, so in that case
		// spoolID is empty and there's nothing to update.
		if s.spoolID == sp.id {
			if err := s.scan(sp); err != nil {
				return err
			}
		}
	}
}

// applyWelcome records the new session and the copies that the receiver already has.
func (s *sender) applyWelcome(welcome Welcome) {
	s.sessionToken, s.isPeerOff, s.availableQuota = welcome.Session, welcome.IsOff, welcome.Room
	for name, copied := range welcome.Copies {
		if f := s.files[name]; f != nil {
			f.copyVersion = copied
		} else {
			s.orphans[name] = orphan{copyVersion: copied, roundsLeft: missesUntilGone}
		}
	}
}

// call makes an RPC to the receiver, with a timeout that scales with the
// request's size in bytes.
func (s *sender) call(ctx context.Context, method string, request, reply any, size int) error {
	ctx, cancel := context.WithTimeout(ctx, callTimeout+time.Duration(size/minTransferRate)*time.Second)
	defer cancel()
	return s.conn.Call(ctx, "Spool."+method, request, reply)
}

// updateCopies sends new and changed files, then drops the copies of finished
// mail. start is when the round began.
func (s *sender) updateCopies(ctx context.Context, sp *spool, start time.Time) error {
	s.outOfSpace = false

	// Collect the finished and changed files before listing the queues again.
	// Their successors already exist, so the listing will find them. In the
	// opposite order, we'd miss a successor created just after the listing.
	var finished []string
	for name, o := range s.orphans {
		if o.roundsLeft == 0 {
			finished = append(finished, name)
		} else {
			s.orphans[name] = orphan{copyVersion: o.copyVersion, roundsLeft: o.roundsLeft - 1}
		}
	}

	// Batch the files that have changed since they were copied. addIfOutdated
	// updates copyVersion right away, so no file is added twice.
	var changed batch
	for name, f := range s.files {
		if f.hasCopy() {
			s.addIfOutdated(&changed, sp, name, f)
		}
		if changed.isFull() {
			if err := s.sendAfterSuccessors(ctx, sp, &changed); err != nil {
				return err
			}
		}
	}

	// If we're about to replace or drop a copy, its successors must be mirrored
	// first. Otherwise there's no hurry, so skip the extra listings and send
	// only the new files that have reached minAge.
	var err error
	if len(changed.copies) > 0 || len(finished) > 0 {
		err = s.sendAfterSuccessors(ctx, sp, &changed)
	} else {
		err = s.sendNew(ctx, sp, 0 /* relistings */, minAge)
	}
	if err != nil {
		return err
	}
	return s.finishRound(ctx, sp, finished, start)
}

// sendAfterSuccessors mirrors every file that could be a successor, and only
// then sends the changed files, which may have lost recipients.
func (s *sender) sendAfterSuccessors(ctx context.Context, sp *spool, changed *batch) error {
	if err := s.awaitPickup(ctx, sp); err != nil {
		return err
	}
	if err := s.sendNew(ctx, sp, successorListings, 0 /* age */); err != nil {
		return err
	}
	return s.send(ctx, sp, changed)
}

// awaitPickup waits up to a second for Postfix to pick up new files from
// maildrop. We don't mirror files there, since Postfix hasn't checked them yet,
// but a filter that reinjects mail with sendmail leaves its successors there.
// If time runs out, it returns nil, and that mail has no copy until it's picked
// up. Files first seen at least unmirroredThreshold ago are ignored, so that
// one that's stuck doesn't keep delaying rounds.
func (s *sender) awaitPickup(ctx context.Context, sp *spool) error {
	if err := s.openNew(sp); err != nil {
		return err
	}

	deadline := time.Now().Add(roundInterval)
	for name, f := range s.files {
		isRecent := time.Since(f.firstSeen) < unmirroredThreshold
		for isRecent && f.queue == maildrop {
			if time.Now().After(deadline) || !await.Sleep(ctx, pickupPollInterval) {
				return ctx.Err()
			}
			if err := f.refresh(sp, name); err != nil {
				return err
			}
		}
	}
	return nil
}

// sendNew mirrors the files that have no copy and were first seen at least age
// ago. It then lists the queues again relistings times, each time adding the
// files that were created in the meantime.
func (s *sender) sendNew(ctx context.Context, sp *spool, relistings int, age time.Duration) error {
	var fresh batch
	for {
		for name, f := range s.files {
			if f.hasCopy() || time.Since(f.firstSeen) < age {
				continue
			}

			s.addIfOutdated(&fresh, sp, name, f)
			if fresh.isFull() {
				if err := s.send(ctx, sp, &fresh); err != nil {
					return err
				}
			}
		}

		if relistings == 0 {
			return s.send(ctx, sp, &fresh)
		}
		relistings--
		if err := s.openNew(sp); err != nil {
			return err
		}
	}
}

// recordNextMark advances s.mark and durably records it in the spool's history,
// which lets the spool prove later that it hasn't been rolled back. It must be
// called before each upload.
func (s *sender) recordNextMark(sp *spool) error {
	if err := s.checkSpool(sp); err != nil {
		return err
	}

	// Until the session's first upload, s.mark still belongs to an earlier session.
	if s.mark.Session != s.sessionToken {
		s.mark = Mark{Session: s.sessionToken}
	}
	s.mark.Serial++
	return sp.writeHistory(append(s.priorHistory, s.mark))
}

// checkSpool returns an error if the spool was replaced or rolled back during
// the session. The files that vanished with it were never delivered, so we must
// reconnect rather than tell the receiver to drop their copies.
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

// finishRound tells the receiver to drop the copies of the finished files, and
// learns the remaining quota from its reply. The round is complete if all
// remaining copies are of mail that's still queued, even if some files have no
// copy yet.
func (s *sender) finishRound(ctx context.Context, sp *spool, finished []string, start time.Time) error {
	if err := s.checkSpool(sp); err != nil {
		return err
	}

	// Drop only the copies that are still orphans with no rounds left. The
	// others' files have turned up in a listing since the round began.
	end := RoundEnd{Session: s.sessionToken, Took: time.Since(start)}
	for _, name := range finished {
		if o, isStillGone := s.orphans[name]; isStillGone && o.roundsLeft == 0 {
			end.Drop = append(end.Drop, name)
			delete(s.orphans, name)
		}
	}

	end.IsComplete = len(s.orphans) == 0
	return s.call(ctx, "EndRound", end, &s.availableQuota, 0 /* size */)
}
