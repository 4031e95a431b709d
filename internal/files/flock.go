package files

import (
	"context"
	"os"
	"syscall"
)

// These functions lock an open file or directory against other processes: see flock(2). Closing the file ends the lock too.

// TryLock takes the lock if it is free, and reports whether it has.
func TryLock(f *os.File) bool {
	return syscall.Flock(int(f.Fd()), syscall.LOCK_EX|syscall.LOCK_NB) == nil
}

// AwaitLock waits for the lock without polling. If ctx ends first, the caller must close the file, because the wait goes on.
func AwaitLock(ctx context.Context, f *os.File) error {
	fd, result := int(f.Fd()), make(chan error, 1)
	go func() {
		err := syscall.Flock(fd, syscall.LOCK_EX)
		for err == syscall.EINTR && ctx.Err() == nil {
			err = syscall.Flock(fd, syscall.LOCK_EX)
		}
		result <- os.NewSyscallError("flock", err)
	}()

	select {
	case err := <-result:
		return err
	case <-ctx.Done():
		return ctx.Err()
	}
}

// Unlock ends the lock.
func Unlock(f *os.File) { _ = syscall.Flock(int(f.Fd()), syscall.LOCK_UN) } // it fails only for a closed file
