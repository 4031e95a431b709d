package queuemirror

import (
	"context"
	"crypto/rand"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"os"
	"path"
	"slices"
	"strings"
	"syscall"
	"time"

	"mailraft/internal/files"
)

// This file implements the receiver, which stores the other server's copies,
// and defines the RPC messages. The sender calls Greet to start a session. In
// each round, it then calls Put for any new or changed files, followed by
// EndRound.
//
// Each set is a directory in copiesDir, named SPOOL after its spool ID. It's
// renamed to SPOOL.SUFFIX, with a random suffix, when it's detached or taken
// over. A detached set stays in copiesDir, whereas a takeover moves the set
// through takingDir to takenDir. Each copy is a file named after its queue ID,
// containing a digest followed by the encoded message.

const (
	copiesDir = "copies" // the other server is still responsible for the mail
	takingDir = "taking" // we're responsible, and are moving the mail into our queue
	takenDir  = "taken"  // only notes remain, naming the files that the other server must move aside

	// Metadata files in a set's directory.
	markFile       = ".mark"    // holds the Mark of the last Put
	upToDateFile   = ".current" // mtime is when the set last matched its spool
	serverDeadFile = ".failed"  // exists if the server was confirmed dead soon after its last round; mtime is our last check

	// holdFile exists while the sets in takingDir are destined for Postfix's hold
	// queue. It lets whoever finishes an interrupted takeover hold the rest.
	holdFile = "hold"
)

var errSessionEnded = errors.New("the other server restarted or took over the queue")

// A Greeting is the sender's request to start a session.
type Greeting struct {
	Origin
	MovedAside []string // the Name of each Takeover that the sender has processed
}

// A Welcome is the response to a [Greeting]. No session is started if the
// receiver's mirror is off (IsOff) or there are Takeovers. The sender must
// process any takeovers and then greet again.
type Welcome struct {
	IsOff     bool
	Origin    Origin // the receiver's spool, if IsOff is set and the spool is readable
	Takeovers []Takeover
	Session   string
	Mark      Mark // the set's current mark, which the sender must keep in its history
	Copies    map[string]Version
	Room      int64 // remaining quota, in bytes
}

// A Version identifies the content of a copy. The zero value means no copy.
type Version struct {
	Digest digest
	Bytes  int64 // quota used
}

// A Takeover lists messages from the sender's spool that are now durably in the
// receiver's Postfix queue. Name is the set's name in takenDir, and Messages is
// keyed by the original queue ID. Postfix reuses those IDs, so the Identity
// tells which file is meant.
type Takeover struct {
	Name     string
	Messages map[string]Identity
}

// A PutRequest carries a batch of encoded messages, keyed by queue ID.
type PutRequest struct {
	Mark
	Copies map[string][]byte
}

// A RoundEnd is sent at the end of every round, even an idle one. If IsComplete
// is set, it also serves as a heartbeat that keeps the set from becoming stale.
type RoundEnd struct {
	Session string
	// Drop lists the queue IDs of finished mail, whose copies can be deleted.
	Drop       []string
	IsComplete bool // all remaining copies are of mail that's still queued; newer mail may have no copy yet
	// Took is how long the round took. The set reflects the spool as of the
	// start of the round.
	Took time.Duration
}

// A store provides exclusive access to the sets in Mirror.Dir, and is only
// valid within withStore. Its paths are relative to that directory.
//
// The session, peerSpool and usedBytes fields belong to the Mirror, so they
// persist between calls. peerSpool outlasts the session, so that we can tell
// which sets belong to a spool that has been replaced.
type store struct {
	disk
	*Mirror
}

// withStore calls fn with the store locked against other goroutines and
// processes. It creates the directories on first use.
func (m *Mirror) withStore(fn func(store) error) error {
	if err := os.MkdirAll(m.Dir, 0o700); err != nil {
		return err
	}
	root, err := os.OpenRoot(m.Dir)
	if err != nil {
		return err
	}
	defer root.Close()

	m.storeMu.Lock()
	defer m.storeMu.Unlock()
	lock, err := root.Open(".")
	if err != nil {
		return err
	}
	defer lock.Close()
	if err := syscall.Flock(int(lock.Fd()), syscall.LOCK_EX); err != nil {
		return err
	}

	st := store{disk: disk{Root: root, beforeStep: m.beforeStep}, Mirror: m}
	// takenDir is created last, so if it exists, the others do too.
	if st.isMissing(takenDir) {
		if err := errors.Join(files.SyncDir(path.Dir(m.Dir)), st.makeDirs(copiesDir, takingDir, takenDir)); err != nil {
			return err
		}
	}
	return fn(st)
}

// receiver implements the "Spool" RPC service.
type receiver struct {
	ctx    context.Context
	mirror *Mirror
}

// Greet starts a session, unless the mirror is off or there are takeovers that
// the sender must process first by moving their mail aside.
func (r *receiver) Greet(g Greeting, w *Welcome) error {
	if !isValidID(g.Spool) {
		return fmt.Errorf("invalid spool ID %q", g.Spool)
	}

	if r.mirror.IsOff {
		return r.declineSession(g, w)
	}

	return r.mirror.withStore(func(st store) (err error) {
		// End the previous session. If the greeting shows that the sender's
		// spool was replaced or rolled back, take over the old set. A stale one
		// is left for an admin to decide on.
		st.session, st.peerSpool = "", g.Spool
		if err := st.takeReplaced(g); err != nil {
			return err
		}
		if w.Takeovers, err = st.listTakeovers(r.ctx, g); err != nil || len(w.Takeovers) > 0 {
			return err
		}
		return st.beginSession(w)
	})
}

// declineSession responds to a greeting while our mirror is off. The sender may
// have been down when the mirror was turned off, so it still needs to process
// its takeovers. It also gets our spool's ID and history, so that it can delete
// its copies of our mail. If our spool is unreadable, we omit them and the
// sender keeps those copies.
func (r *receiver) declineSession(g Greeting, w *Welcome) error {
	w.IsOff = true
	if own, err := r.mirror.localOrigin(r.ctx); err == nil {
		w.Origin = own
	}

	return r.mirror.withStore(func(st store) (err error) {
		w.Takeovers, err = st.listTakeovers(r.ctx, g)
		return err
	})
}

// beginSession starts a session for st.peerSpool, creating its set if
// necessary, and fills in w.
func (st store) beginSession(w *Welcome) error {
	dir := path.Join(copiesDir, st.peerSpool)
	if err := st.makeDirs(dir); err != nil {
		return err
	}
	// A new set starts out up to date, since it has no copies of mail that may
	// already have been sent.
	if st.isMissing(path.Join(dir, upToDateFile)) {
		if err := st.replace(path.Join(dir, upToDateFile), nil); err != nil {
			return err
		}
		if err := st.recordUpToDate(dir, time.Now()); err != nil {
			return err
		}
	}

	// The server is evidently alive, so clear any record of its death. Also
	// sync the set before listing it. A crash may have left a copy unsynced,
	// and the sender won't resend one that we claim to have.
	if err := errors.Join(st.clearServerDead(dir), st.sync(dir)); err != nil {
		return err
	}
	mark, err := st.readMark(dir)
	if err != nil {
		return err
	}
	w.Mark = mark

	names, err := st.listCopies(dir)
	if err != nil {
		return err
	}
	w.Copies, st.usedBytes = map[string]Version{}, 0
	for _, name := range names {
		file := path.Join(dir, name)
		w.Copies[name] = Version{Digest: st.readDigest(file), Bytes: st.storedCost(file)}
		st.usedBytes += w.Copies[name].Bytes
	}

	st.session = rand.Text()
	w.Session = st.session
	w.Room, err = st.availableBytes()
	return err
}

// withSession calls fn with the locked store and the directory of the session's
// set. It returns errSessionEnded for a late call from an earlier session, or
// if that set has been taken over.
func (r *receiver) withSession(session string, fn func(st store, dir string) error) error {
	return r.mirror.withStore(func(st store) error {
		dir := path.Join(copiesDir, st.peerSpool)
		isLatest := session != "" && session == st.session
		if !isLatest || st.isMissing(dir) {
			return errSessionEnded
		}
		return fn(st, dir)
	})
}

// Put durably stores a batch of copies. It rejects the whole batch if it would
// exceed the quota.
func (r *receiver) Put(req PutRequest, _ *struct{}) error {
	return r.withSession(req.Session, func(st store, dir string) error {
		if err := st.checkQuota(dir, req.Copies); err != nil {
			return err
		}

		// Write the mark first, so that the set has no copies newer than its
		// mark even if this call fails partway. The sender has already added
		// the mark to its history.
		if err := st.writeMark(dir, req.Mark); err != nil {
			return err
		}

		for name, encoded := range req.Copies {
			if !isValidID(name) {
				return fmt.Errorf("invalid queue ID %q", name)
			}
			file := path.Join(dir, name)
			growth := quotaCost(encoded) - st.storedCost(file)
			if err := st.writeCopy(file, encoded); err != nil {
				return err
			}
			st.usedBytes += growth
		}
		return st.sync(dir)
	})
}

// EndRound drops the copies of finished mail, records whether the set is up to
// date, and returns the remaining quota in bytes.
func (r *receiver) EndRound(end RoundEnd, available *int64) error {
	return r.withSession(end.Session, func(st store, dir string) (err error) {
		for _, name := range slices.DeleteFunc(end.Drop, func(name string) bool { return !isValidID(name) }) {
			file := path.Join(dir, name)
			freed := st.storedCost(file)
			if err := st.remove(file); err != nil {
				return err
			}
			st.usedBytes -= freed
		}
		if len(end.Drop) > 0 {
			if err := st.sync(dir); err != nil {
				return err
			}
		}

		if end.IsComplete {
			if err := errors.Join(st.clearServerDead(dir), st.recordUpToDate(dir, time.Now().Add(-end.Took))); err != nil {
				return err
			}
		}

		// If this spool was rolled back earlier, an admin may have taken over
		// its detached set during the session. The spool may still have some of
		// that mail, so end the session. The sender will greet us again and be
		// told which files to move aside.
		if taken, err := st.listSetsOf(takenDir, st.peerSpool); err != nil || len(taken) > 0 {
			return errors.Join(errSessionEnded, err)
		}
		*available, err = st.availableBytes()
		return err
	})
}

// Leave is called by a server that is turning the mirror off. It deletes our
// copies of that server's mail. It returns our spool's ID and history in own,
// so that the caller can delete its copies of ours.
func (r *receiver) Leave(leaving Origin, own *Origin) (err error) {
	if *own, err = r.mirror.localOrigin(r.ctx); err != nil {
		return err
	}
	return r.mirror.deleteCopiesOfPeer(leaving)
}

// localOrigin returns the ID and history of this server's spool.
func (m *Mirror) localOrigin(ctx context.Context) (Origin, error) {
	sp, err := m.openSpool(ctx)
	if err != nil {
		return Origin{}, err
	}
	defer sp.Close()
	return sp.readOrigin()
}

// deleteCopiesOfPeer deletes the set for the other server's current spool. Sets from
// lost spools are kept, since they hold the last copies of their mail.
func (m *Mirror) deleteCopiesOfPeer(peer Origin) error {
	if !isValidID(peer.Spool) {
		return fmt.Errorf("invalid spool ID %q", peer.Spool)
	}

	return m.withStore(func(st store) error {
		st.session, st.peerSpool = "", peer.Spool

		// If the spool was rolled back, it may be missing some of the mail, so
		// detach its set to save it from the removal below.
		if err := st.detachIfRolledBack(peer); err != nil {
			return err
		}
		return errors.Join(st.remove(path.Join(copiesDir, peer.Spool)), st.sync(copiesDir))
	})
}

// writeCopy atomically writes an encoded message, prefixed with its digest. The
// caller must sync the directory.
func (st store) writeCopy(name string, encoded []byte) error {
	sum := sha256.Sum256(encoded)
	return st.replace(name, append(sum[:], encoded...))
}

// unreadableDigest stands in for a stored digest that is missing or zero. It
// matches no message, so the sender will replace or drop the copy.
var unreadableDigest = digest{0: 1}

// readDigest returns the digest stored in a copy, or unreadableDigest on error.
// It doesn't check the digest against the message, which readCopy does in a
// takeover.
func (st store) readDigest(name string) (d digest) {
	f, err := st.Open(name)
	if err != nil {
		return unreadableDigest
	}
	defer f.Close()

	if _, err := io.ReadFull(f, d[:]); err != nil || d == (digest{}) {
		return unreadableDigest
	}
	return d
}

// listCopies returns the queue IDs in the set at dir.
func (st store) listCopies(dir string) ([]string, error) {
	names, err := st.list(dir)
	return slices.DeleteFunc(names, func(name string) bool { return !isValidID(name) }), err
}

// listSetsOf returns the names of a spool's sets in parent, which is takingDir
// or takenDir.
func (st store) listSetsOf(parent, spool string) ([]string, error) {
	names, err := st.list(parent)
	return slices.DeleteFunc(names, func(name string) bool { return !strings.HasPrefix(name, spool+".") }), err
}

// recordUpToDate records when a set last matched its spool. There's no need to
// sync, since losing the update only makes the set look older.
func (st store) recordUpToDate(dir string, at time.Time) error {
	return st.Chtimes(path.Join(dir, upToDateFile), at, at)
}

// clearServerDead removes the record that a set's server was confirmed dead.
// Call it when the server is known to have run since then.
func (st store) clearServerDead(dir string) error {
	if st.isMissing(path.Join(dir, serverDeadFile)) {
		return nil
	}
	return errors.Join(st.remove(path.Join(dir, serverDeadFile)), st.sync(dir))
}
