package maildir

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"syscall"
	"time"
)

// Several processes may deliver to the same Maildirs. They take a lock so that two of them do not
// store the same message, or create the same mailbox, at the same time.

const lockFile = ".mailraft-lock"

// lockWait limits the wait for another delivery. A lock is held only for a few synced writes,
// not while a message is received.
const lockWait = 30 * time.Second

// lock locks a directory against other goroutines and processes. The system unlocks it
// if the process ends. It does not use a mutex, because a file system that hangs would then
// block deliveries to other copies.
func (s *Store) lock(dir string) (unlock func(), err error) {
	path := filepath.Join(dir, lockFile)
	f, err := os.OpenFile(path, os.O_RDWR|os.O_CREATE, 0o600)
	if err != nil {
		return nil, err
	}
	begun := time.Now()
	for wait := time.Duration(0); ; wait += time.Millisecond {
		err = syscall.Flock(int(f.Fd()), syscall.LOCK_EX|syscall.LOCK_NB)
		if err == nil {
			return func() { f.Close() }, nil
		}
		isBusy := errors.Is(err, syscall.EWOULDBLOCK) || errors.Is(err, syscall.EINTR)
		if !isBusy || time.Since(begun) > lockWait {
			f.Close()
			return nil, fmt.Errorf("lock %s: %w", path, err)
		}
		time.Sleep(wait)
	}
}
