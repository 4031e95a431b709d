package replication

import (
	"context"
	"hash/crc32"
	"time"
)

// A listing of all messages is the costly step of a job: it needs about 2 KB of memory for each message, and may make Dovecot read
// each file. So a semaphore limits the listings of large mailboxes, and the daily readings have a jitter.

const (
	// largeMailbox is the number of messages above which a listing needs the semaphore.
	largeMailbox = 10_000
	// listingsMax is more than one, so that a single mailbox that hangs does not hold up the others.
	listingsMax = 2

	// readingInterval leaves room for the wait until the next hourly check, so that each mailbox is read once a day.
	readingInterval = 23 * time.Hour
)

// noteSize sets isLarge from the status of the folders.
func (a *account) noteSize(f folders) {
	a.isLarge = max(f[Local].countMessages(), f[Peer].countMessages()) > largeMailbox
}

// beginListing waits until the messages of the mailbox may be held in memory. It is idempotent, and fails only if ctx ends.
func (a *account) beginListing(ctx context.Context) error {
	if !a.isLarge || a.isListing {
		return nil
	}

	a.listingsOnce.Do(func() { a.listings = make(chan struct{}, listingsMax) })
	select {
	case a.listings <- struct{}{}:
		a.isListing = true
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

// endListing lets the next large mailbox be listed. It is idempotent.
func (a *account) endListing() {
	if a.isListing {
		<-a.listings
		a.isListing = false
	}
}

// isReadingDue reports whether Dovecot must be made to look at all files. It may believe its index until it needs one.
// The name of the user sets the time, because all mailboxes have their first reading together.
func (j *job) isReadingDue() bool {
	offset := time.Duration(crc32.ChecksumIEEE([]byte(j.user))) * time.Second % readingInterval
	dueAt := j.Began.Add(-offset).Truncate(readingInterval).Add(offset)
	return j.last.ReadAt.Before(dueAt)
}
