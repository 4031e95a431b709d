package replication

import (
	"sync/atomic"
	"time"
)

// A copy can take days, so a job has an idle timeout instead of a deadline. It makes progress while its commands end, or while
// "doveadm sync" sends data.

const (
	// StallTimeout is the stall after which the caller should cancel a job. doveadm gives up a little earlier.
	StallTimeout = 15 * time.Minute
	// silencePerMessage allows for the work that shows no progress, such as a listing with a cold cache.
	silencePerMessage = 20 * time.Millisecond
)

// Meter measures the jobs of one mailbox. It is safe for concurrent use.
type Meter struct {
	activeAt atomic.Int64 // the last progress, in Unix nanoseconds
	messages atomic.Int64 // in the active mailbox

	HasSent atomic.Bool // there was traffic since Begin
	// Size and Copied count the bytes of a mailbox that is being seeded. They are zero until a job has measured it.
	Size, Copied atomic.Int64
}

// Begin prepares the meter for the next job.
func (m *Meter) Begin() {
	m.noteProgress()
	m.HasSent.Store(false)
}

// CountTraffic records that a run has transferred some bytes.
func (m *Meter) CountTraffic(bytes int) {
	m.noteProgress()
	m.HasSent.Store(true)
	m.Copied.Add(int64(bytes))
}

// MeasureStall returns for how long progress has been overdue.
func (m *Meter) MeasureStall() time.Duration {
	return time.Since(time.Unix(0, m.activeAt.Load())) - m.allowSilence()
}

func (m *Meter) noteProgress() { m.activeAt.Store(time.Now().UnixNano()) }

// allowSilence returns for how long Dovecot may work on this mailbox without a sign of progress.
func (m *Meter) allowSilence() time.Duration {
	return time.Duration(m.messages.Load()) * silencePerMessage
}
