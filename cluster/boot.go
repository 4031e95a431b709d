package cluster

import (
	"fmt"
	"time"

	"golang.org/x/sys/unix"

	"mailraft/internal/mail"
	"mailraft/internal/platform"
)

// Clock provides the two times that a node needs: a steady time that measures leases (a member's
// permission to deliver mail for some seconds), and the time of day. Tests replace the Clock.
type Clock interface {
	// Boot returns the time since the host was started, including the time in which it was
	// suspended. So the leases of a paused process or a suspended host have ended when it
	// continues. Go's monotonic time stops while a host is suspended.
	Boot() time.Duration
	// Wall returns the wall clock, which may be wrong.
	Wall() mail.Time
}

// systemClock is the clock of this host.
type systemClock struct{}

// Boot implements Clock.
func (systemClock) Boot() time.Duration { return BootTime() }

// Wall implements Clock.
func (systemClock) Wall() mail.Time { return WallNow() }

// BootTime returns the time since the host was started.
func BootTime() time.Duration {
	var t unix.Timespec
	if err := unix.ClockGettime(platform.BootClock, &t); err != nil {
		panic(fmt.Sprintf("read boot-time clock: %v", err)) // Linux has it since 2.6.39
	}
	return time.Duration(t.Nano())
}

// WallTime returns the time of this host's clock, which may be wrong. It is a
// function of its own so that tests can change the clock of one process.
func WallTime() time.Time { return time.Now() }

// WallNow returns WallTime in the form in which it is stored.
func WallNow() mail.Time { return mail.At(WallTime()) }
