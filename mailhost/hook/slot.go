package hook

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"runtime"
	"syscall"
	"time"

	"mailraft/internal/files"
	"mailraft/internal/platform"
)

// After a failover, all users reconnect at once. If their UID bumps all ran
// concurrently, nobody would get in until nearly all of them had finished. Hook
// processes therefore share a semaphore, made of a few lock files called slots.
// Waiters use a blocking lock, because polling makes a reconnect storm about
// 20% more expensive.
//
// Anyone who can open a slot file can hold its lock forever, so the files are
// accessible only to root or to the single user that runs all logins. A hook
// that can't open them bumps without a slot.

// maxSlotHold is how long a bump can keep its slot. After that it continues
// without one, so that a huge or locked mailbox doesn't hold up the others.
const maxSlotHold = 3 * time.Second

func numSlots() int { return 2 * runtime.NumCPU() }

// slot is one unit of the semaphore. file is nil if the slot file couldn't be
// opened. That's safe, because the methods of a nil *os.File just return
// errors.
type slot struct{ file *os.File }

func (s slot) release() { s.file.Close() } // safe to call twice

// openSlot opens a slot's file in the hook's state directory, creating it if
// necessary. It doesn't lock the file.
func (r *request) openSlot(number int) slot {
	file, _ := os.OpenFile(filepath.Join(r.currentStateDir, fmt.Sprint("slot-", number)), os.O_RDONLY|os.O_CREATE|syscall.O_NOFOLLOW, 0o600)
	return slot{file: file}
}

// tryAcquireSlot acquires any free slot without blocking, and reports whether
// it succeeded. A slot whose file can't be opened counts as free. The slot is
// released automatically after maxSlotHold.
func (r *request) tryAcquireSlot() (slot, bool) {
	for number := range numSlots() {
		s := r.openSlot(number)
		if s.file == nil || files.TryLock(s.file) {
			time.AfterFunc(maxSlotHold, s.release)
			return s, true
		}
		s.release()
	}
	return slot{}, false
}

// errClientGone means that a mail client hung up while waiting for a slot.
var errClientGone = errors.New("the client has disconnected")

// awaitSlot picks a slot at random and blocks until it's acquired or ctx is
// done. The slot is released automatically after maxSlotHold.
//
// A login also stops waiting, with errClientGone, if its client hangs up.
// Otherwise an overloaded server would only get to clients that had given up.
func (r *request) awaitSlot(ctx context.Context, p purpose) (slot, error) {
	s := r.openSlot(rand.N(numSlots()))
	if s.file == nil {
		return s, nil
	}

	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	if p == forLogin {
		go func() {
			// script-login passes the client's connection as standard input.
			if platform.AwaitHangUp(syscall.Stdin) {
				cancel(errClientGone)
			}
		}()
	}

	if err := files.AwaitLock(ctx, s.file); err != nil {
		s.release()
		return slot{}, cmp.Or(context.Cause(ctx), err)
	}
	time.AfterFunc(maxSlotHold, s.release)
	return s, nil
}

// chownSlots gives the slot files to LoginUser, so that it can open them. It
// does nothing if there is no such user, and ignores errors.
func (r *request) chownSlots() {
	o, err := parseOwner(r.LoginUser, "0" /* gid */)
	if err != nil {
		return
	}

	for number := range numSlots() {
		s := r.openSlot(number)
		_ = s.file.Chown(o.uid, o.gid)
		s.release()
	}
}
