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

// This file stores the copies of the other server. The copies of one spool are a set, which is a directory that passes through
// three places. Each copy in it is a file with a digest and the encoded message.

const (
	copiesDir = "copies" // the other server is responsible for the mail
	takingDir = "taking" // this server is responsible, and gives the mail to its Postfix
	takenDir  = "taken"  // only notes are left, which name the files that the other server must move aside

	// These files are in each set.
	setMark    = ".mark"    // the Mark of the last call that has stored copies
	setCurrent = ".current" // its mtime is the time at which the set was last equal to the spool
	setFailed  = ".failed"  // exists if the other server was seen dead soon after that time; its mtime is our last look at that server
)

var errSessionEnded = errors.New("the other server restarted or took over the queue")

// Greeting begins a session.
type Greeting struct {
	Origin
	MovedAside []string // names of the takeovers that the sender has obeyed
}

// Welcome is the answer to a Greeting. While it has Takeovers, there is no session.
type Welcome struct {
	IsOff     bool
	Origin    Origin // of the receiver's spool, if IsOff is set and that spool is readable
	Takeovers []Takeover
	Session   string
	Mark      Mark // of the set
	Copies    map[string]Version
	Room      int64 // bytes that further copies may take
}

// Version describes a copy. The zero value stands for no copy.
type Version struct {
	Digest digest
	Bytes  int64 // that the copy takes of the room
}

// Takeover lists messages of the sender that are durably in the queue of the receiver.
type Takeover struct {
	Name     string
	Messages map[string]Identity
}

// Delivery has encoded messages by their queue ids.
type Delivery struct {
	Mark
	Copies map[string][]byte
}

// RoundEnd is sent each second, and so is also the sign of life.
type RoundEnd struct {
	Session    string
	Drop       []string
	IsComplete bool // each remaining copy is known to have a file
	Took       time.Duration
}

// store is the locked directory with the sets.
type store struct {
	disk
	*Mirror
}

// useStore calls use while no other goroutine or process uses the store.
func (m *Mirror) useStore(use func(store) error) error {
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
	if st.isMissing(takenDir) {
		if err := errors.Join(files.SyncDir(path.Dir(m.Dir)), st.makeDirs(copiesDir, takingDir, takenDir)); err != nil {
			return err
		}
	}
	return use(st)
}

// receiver has the methods that net/rpc calls.
type receiver struct {
	ctx    context.Context
	mirror *Mirror
}

// Greet returns the takeovers from the sender's spool, or else begins a session.
func (r *receiver) Greet(g Greeting, w *Welcome) error {
	if !isName(g.Spool) {
		return fmt.Errorf("invalid spool ID %q", g.Spool)
	}

	if r.mirror.IsOff {
		return r.declineSession(g, w)
	}

	return r.mirror.useStore(func(st store) (err error) {
		// End the old session. If the sender has lost a spool, takeReplaced takes over the copies from that spool, unless they are
		// stale.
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

// declineSession answers a greeting while the mirror is off. The sender may have been down when the mirror was turned off. So it
// still gets its takeovers, and learns which of its copies it can delete.
func (r *receiver) declineSession(g Greeting, w *Welcome) error {
	w.IsOff = true
	if own, err := r.mirror.findOrigin(r.ctx); err == nil {
		w.Origin = own
	}

	return r.mirror.useStore(func(st store) (err error) {
		w.Takeovers, err = st.listTakeovers(r.ctx, g)
		return err
	})
}

// beginSession prepares the set of the spool that has greeted, and describes it in the welcome.
func (st store) beginSession(w *Welcome) error {
	dir := path.Join(copiesDir, st.peerSpool)
	if err := st.makeDirs(dir); err != nil {
		return err
	}
	if st.isMissing(path.Join(dir, setCurrent)) {
		if err := st.replace(path.Join(dir, setCurrent), nil); err != nil {
			return err
		}
		if err := st.noteCurrent(dir, time.Now()); err != nil {
			return err
		}
	}

	// The sender never sends a listed copy again, but a crash of this service may have left that copy unsynced. So the set is
	// synced before it is listed.
	if err := errors.Join(st.clearFailure(dir), st.sync(dir)); err != nil {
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
		w.Copies[name] = Version{Digest: st.readDigest(file), Bytes: st.measureStored(file)}
		st.usedBytes += w.Copies[name].Bytes
	}

	st.session = rand.Text()
	w.Session = st.session
	w.Room, err = st.measureRoom()
	return err
}

// useSession calls use with the set of a session. It refuses a late call from an earlier connection.
func (r *receiver) useSession(session string, use func(st store, dir string) error) error {
	return r.mirror.useStore(func(st store) error {
		dir := path.Join(copiesDir, st.peerSpool)
		isLatest := session != "" && session == st.session
		if !isLatest || st.isMissing(dir) {
			return errSessionEnded
		}
		return use(st, dir)
	})
}

// Put stores copies durably, unless they exceed the room.
func (r *receiver) Put(d Delivery, _ *struct{}) error {
	return r.useSession(d.Session, func(st store, dir string) error {
		if err := st.checkRoom(dir, d.Copies); err != nil {
			return err
		}

		// The sender has recorded this mark in its spool. A spool that later greets without it was restored from an older state.
		if err := st.writeMark(dir, d.Mark); err != nil {
			return err
		}

		for name, encoded := range d.Copies {
			if !isName(name) {
				return fmt.Errorf("invalid queue ID %q", name)
			}
			file := path.Join(dir, name)
			growth := measureCopy(encoded) - st.measureStored(file)
			if err := st.writeCopy(file, encoded); err != nil {
				return err
			}
			st.usedBytes += growth
		}
		return st.sync(dir)
	})
}

// EndRound drops copies, and returns the room for further copies.
func (r *receiver) EndRound(end RoundEnd, room *int64) error {
	return r.useSession(end.Session, func(st store, dir string) (err error) {
		for _, name := range slices.DeleteFunc(end.Drop, func(name string) bool { return !isName(name) }) {
			file := path.Join(dir, name)
			freed := st.measureStored(file)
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
			if err := errors.Join(st.clearFailure(dir), st.noteCurrent(dir, time.Now().Add(-end.Took))); err != nil {
				return err
			}
		}

		// An administrator may have taken over the copies from before the spool was rolled back. The spool can have some of that
		// mail too. Ending the session makes the sender greet again, and so fetch the notes.
		if taken, err := st.listSetsOf(takenDir, st.peerSpool); err != nil || len(taken) > 0 {
			return errors.Join(errSessionEnded, err)
		}
		*room, err = st.measureRoom()
		return err
	})
}

// Leave deletes the copies of a server that stops copying, and returns the origin of this server's spool.
func (r *receiver) Leave(leaving Origin, own *Origin) (err error) {
	if *own, err = r.mirror.findOrigin(r.ctx); err != nil {
		return err
	}
	return r.mirror.forgetPeer(leaving)
}

// findOrigin returns the origin of this server's spool.
func (m *Mirror) findOrigin(ctx context.Context) (Origin, error) {
	sp, err := m.openSpool(ctx)
	if err != nil {
		return Origin{}, err
	}
	defer sp.Close()
	return sp.readOrigin()
}

// forgetPeer deletes the copies of the other server's present spool. The sets of lost spools stay, because they have the last
// copies of their mail.
func (m *Mirror) forgetPeer(peer Origin) error {
	if !isName(peer.Spool) {
		return fmt.Errorf("invalid spool ID %q", peer.Spool)
	}

	return m.useStore(func(st store) error {
		st.session, st.peerSpool = "", peer.Spool

		// A spool that was restored from an older state may lack some of the mail. Its set gets another name first, and so stays.
		if err := st.detachIfRolledBack(peer); err != nil {
			return err
		}
		return errors.Join(st.remove(path.Join(copiesDir, peer.Spool)), st.sync(copiesDir))
	})
}

// writeCopy stores an encoded message behind its digest. The caller must sync the directory.
func (st store) writeCopy(name string, encoded []byte) error {
	sum := sha256.Sum256(encoded)
	return st.replace(name, append(sum[:], encoded...))
}

// unreadable is the digest of a damaged copy. No message has it, so the copy is replaced or dropped.
var unreadable = digest{0: 1}

func (st store) readDigest(name string) (d digest) {
	f, err := st.Open(name)
	if err != nil {
		return unreadable
	}
	defer f.Close()

	if _, err := io.ReadFull(f, d[:]); err != nil || d == (digest{}) {
		return unreadable
	}
	return d
}

// listCopies returns the queue ids in a set.
func (st store) listCopies(dir string) ([]string, error) {
	names, err := st.list(dir)
	return slices.DeleteFunc(names, func(name string) bool { return !isName(name) }), err
}

// listSetsOf returns the names of the sets in one place that came from a spool.
func (st store) listSetsOf(place, spool string) ([]string, error) {
	names, err := st.list(place)
	return slices.DeleteFunc(names, func(name string) bool { return !strings.HasPrefix(name, spool+".") }), err
}

// noteCurrent records when a set was last equal to its spool. It needs no sync, because an earlier time only makes the copies look older.
func (st store) noteCurrent(dir string, at time.Time) error {
	return st.Chtimes(path.Join(dir, setCurrent), at, at)
}

// clearFailure records that the server of a set has been running since it was seen dead.
func (st store) clearFailure(dir string) error {
	if st.isMissing(path.Join(dir, setFailed)) {
		return nil
	}
	return errors.Join(st.remove(path.Join(dir, setFailed)), st.sync(dir))
}
