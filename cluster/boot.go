package cluster

import (
	"fmt"
	"time"

	"golang.org/x/sys/unix"

	"mailraft/internal/mail"
	"mailraft/internal/platform"
)

// Clock is a node's source of time. Tests can substitute their own.
type Clock interface {
	// SinceBoot returns the time elapsed since the host started, which this
	// package calls the "boot time" after Linux's CLOCK_BOOTTIME. Unlike Go's
	// monotonic clock, it keeps running while the host is suspended. Leases are
	// measured in boot time so that they expire even if the process is paused
	// or the host is asleep.
	SinceBoot() time.Duration
	// Wall returns the wall-clock time, which may be wrong.
	Wall() mail.Time
}

// systemClock implements Clock using the host's clocks.
type systemClock struct{}

// SinceBoot implements Clock.
func (systemClock) SinceBoot() time.Duration { return BootTime() }

// Wall implements Clock.
func (systemClock) Wall() mail.Time { return WallNow() }

// BootTime returns the time elapsed since the host started, including time
// spent suspended.
func BootTime() time.Duration {
	var t unix.Timespec
	if err := unix.ClockGettime(platform.BootClock, &t); err != nil {
		panic(fmt.Sprintf("read boot-time clock: %v", err)) // available since Linux 2.6.39
	}
	return time.Duration(t.Nano())
}

// WallTime returns the host's wall-clock time, which may be wrong. Test builds
// replace this function to skew a single process's clock.
func WallTime() time.Time { return time.Now() }

// WallNow returns WallTime as a mail.Time.
func WallNow() mail.Time { return mail.At(WallTime()) }
