package files

import (
	"context"
	"os"
	"syscall"

	"golang.org/x/sys/unix"
)

// These functions wrap flock(2) to take an exclusive advisory lock on an open
// file or directory.

// TryLock tries to lock f without blocking and reports whether it succeeded.
func TryLock(f *os.File) bool {
	return syscall.Flock(int(f.Fd()), syscall.LOCK_EX|syscall.LOCK_NB) == nil
}

// AwaitLock blocks until it has locked f or ctx is done. In the latter case,
// the flock call keeps waiting in the background and may still succeed, so the
// caller must close f.
func AwaitLock(ctx context.Context, f *os.File) error {
	// The goroutine can outlive f, whose descriptor may then be reused for an
	// unrelated file. Give it a duplicate, which shares f's lock.
	fd, err := unix.FcntlInt(f.Fd(), unix.F_DUPFD_CLOEXEC, 0)
	if err != nil {
		return os.NewSyscallError("fcntl", err)
	}

	result := make(chan error, 1)
	go func() {
		err := syscall.Flock(fd, syscall.LOCK_EX)
		for err == syscall.EINTR && ctx.Err() == nil {
			err = syscall.Flock(fd, syscall.LOCK_EX)
		}
		_ = syscall.Close(fd) // before returning, so that closing f releases the lock
		result <- os.NewSyscallError("flock", err)
	}()

	select {
	case err := <-result:
		return err
	case <-ctx.Done():
		return ctx.Err()
	}
}

// Unlock releases the lock on f.
func Unlock(f *os.File) { _ = syscall.Flock(int(f.Fd()), syscall.LOCK_UN) } // can only fail if f is closed

// Release unlocks and closes f. Closing alone can leave the lock in place for a
// moment, because a child process that another goroutine is starting shares our
// descriptors until it calls exec.
func Release(f *os.File) {
	Unlock(f)
	f.Close()
}
