package hook

import (
	"context"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"runtime"
	"syscall"
	"time"

	"mailraft/internal/files"
)

// After a failover, all users reconnect at once. If all their raises ran together, each would end only with the last one. So the
// processes of the hook share a semaphore: a few files, of which a raise must lock one. They wait in a blocking lock, because
// polling costs a crowd a fifth more.
//
// Each account that can open such a file can lock it for ever. So the files belong to root, or to the one user that runs all logins.
// A hook that cannot open them raises without a slot.

// slotTime is how long a raise keeps its slot. A huge or locked mailbox then goes on without one, and holds up no others.
const slotTime = 3 * time.Second

func countSlots() int { return 2 * runtime.NumCPU() }

// slot is a locked file, or nil if the hook cannot open the files.
type slot struct{ file *os.File }

func (s slot) release() { s.file.Close() } // a second call, or one for nil, only returns an error

func (r *request) openSlot(number int) slot {
	file, _ := os.OpenFile(filepath.Join(r.roleDir, fmt.Sprint("slot-", number)), os.O_RDONLY|os.O_CREATE|syscall.O_NOFOLLOW, 0o600)
	return slot{file: file}
}

// trySlots takes a free slot, and returns false if there is none.
func (r *request) trySlots() (slot, bool) {
	for number := range countSlots() {
		s := r.openSlot(number)
		if s.file == nil || files.TryLock(s.file) {
			time.AfterFunc(slotTime, s.release)
			return s, true
		}
		s.release()
	}
	return slot{}, false
}

// awaitSlot waits for a random slot until ctx ends.
func (r *request) awaitSlot(ctx context.Context) (slot, error) {
	s := r.openSlot(rand.N(countSlots()))
	if s.file == nil {
		return s, nil
	}

	if err := files.AwaitLock(ctx, s.file); err != nil {
		s.release()
		return slot{}, err
	}
	time.AfterFunc(slotTime, s.release)
	return s, nil
}

// shareSlots gives the files to the user that runs all logins, if there is one. It is best effort.
func (r *request) shareSlots() {
	o, err := parseOwner(r.LoginUser, "0")
	if err != nil {
		return
	}

	for number := range countSlots() {
		s := r.openSlot(number)
		_ = s.file.Chown(o.uid, o.gid)
		s.release()
	}
}
