package replication

import (
	"sync/atomic"
	"time"
)

// A sync can take days, so jobs have an idle timeout instead of a deadline. A
// job counts as making progress whenever a command finishes or "doveadm sync"
// transfers data.

const (
	// StallTimeout is the [Meter.StallDuration] at which the caller should
	// cancel a job. doveadm's own idle timeout is set to expire a little
	// earlier.
	StallTimeout = 15 * time.Minute
	// gracePerMessage is the extra time allowed for work that shows no
	// progress, such as a listing with a cold cache.
	gracePerMessage = 20 * time.Millisecond
)

// Meter tracks the progress of one mailbox's jobs. It is safe for concurrent use.
type Meter struct {
	lastProgress atomic.Int64 // Unix time in nanoseconds
	messages     atomic.Int64 // number of messages in the active mailbox

	HasTransferred atomic.Bool // whether any data has been transferred since Begin
	HasArchived    atomic.Bool // whether the passive mailbox has been archived since Begin
	// Size is the size of the active mailbox during an initial sync, in bytes,
	// or zero until a job has measured it. Copied estimates how much of it the
	// passive server has. Each measurement resets Copied to the passive
	// mailbox's size, and all sync traffic is then added, so it can exceed
	// Size.
	Size, Copied atomic.Int64
}

// Begin resets the stall timer and both flags. Call it before each job.
func (m *Meter) Begin() {
	m.recordProgress()
	m.HasTransferred.Store(false)
	m.HasArchived.Store(false)
}

// CountTraffic records bytes that a sync transferred in either direction.
func (m *Meter) CountTraffic(bytes int) {
	m.recordProgress()
	m.HasTransferred.Store(true)
	m.Copied.Add(int64(bytes))
}

// StallDuration returns the time since the job last made progress, minus a
// grace period that grows with the mailbox's size. It can be negative.
func (m *Meter) StallDuration() time.Duration {
	return time.Since(time.Unix(0, m.lastProgress.Load())) - m.gracePeriod()
}

func (m *Meter) recordProgress() { m.lastProgress.Store(time.Now().UnixNano()) }

// gracePeriod returns how long Dovecot may work on this mailbox without showing
// progress.
func (m *Meter) gracePeriod() time.Duration {
	return time.Duration(m.messages.Load()) * gracePerMessage
}
