package maildir

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"syscall"
	"time"
)

// Several processes may deliver to the same Maildirs. File locks keep them from
// racing to store the same message or create the same mailbox.

const lockFile = ".mailraft-lock"

// lockTimeout is how long to wait for a lock. Locks are held only for a few
// synced writes, never while receiving a message.
const lockTimeout = 30 * time.Second

// lock takes an exclusive flock on dir's lock file, excluding both other
// goroutines and other processes. The kernel releases it if the process exits.
// We avoid a mutex because a hung file system would then block deliveries to
// other database copies.
func (s *Store) lock(dir string) (unlock func(), err error) {
	path := filepath.Join(dir, lockFile)
	f, err := os.OpenFile(path, os.O_RDWR|os.O_CREATE, 0o600)
	if err != nil {
		return nil, err
	}
	start := time.Now()
	for wait := time.Duration(0); ; wait += time.Millisecond {
		err = syscall.Flock(int(f.Fd()), syscall.LOCK_EX|syscall.LOCK_NB)
		if err == nil {
			return func() { f.Close() }, nil
		}
		isBusy := errors.Is(err, syscall.EWOULDBLOCK) || errors.Is(err, syscall.EINTR)
		if !isBusy || time.Since(start) > lockTimeout {
			f.Close()
			return nil, fmt.Errorf("lock %s: %w", path, err)
		}
		time.Sleep(wait)
	}
}
