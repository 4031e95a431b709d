package replication

import (
	"context"
	"hash/crc32"
	"time"
)

// Listing all messages is the most expensive step of a job. It takes about 2 KB
// of memory per message and may make Dovecot read every file. To limit the
// load, a semaphore (Site.listings) bounds concurrent listings of large
// mailboxes, and daily scans are staggered.

const (
	// largeMailbox is the message count above which a listing has to acquire
	// the semaphore.
	largeMailbox = 10_000
	// maxListings is the semaphore's capacity. It's more than one so that a
	// single hung mailbox can't block the rest.
	maxListings = 2

	// scanInterval is the time between scans, which check that every message's
	// file exists. It's an hour short of a day, because a scan that's due may
	// have to wait for the mailbox's next hourly job.
	scanInterval = 23 * time.Hour
)

// updateIsLarge updates isLarge from the folder counters.
func (a *mailAccess) updateIsLarge(f statusBySide) {
	a.isLarge = max(f[Local].countMessages(), f[Peer].countMessages()) > largeMailbox
}

// acquireListingSlot waits for a listing slot if the mailbox is large. It's
// idempotent, and fails only if ctx is canceled.
func (a *mailAccess) acquireListingSlot(ctx context.Context) error {
	if !a.isLarge || a.holdsListingSlot {
		return nil
	}

	a.listingsOnce.Do(func() { a.listings = make(chan struct{}, maxListings) })
	select {
	case a.listings <- struct{}{}:
		a.holdsListingSlot = true
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

// releaseListingSlot releases the listing slot, if one is held.
func (a *mailAccess) releaseListingSlot() {
	if a.holdsListingSlot {
		<-a.listings
		a.holdsListingSlot = false
	}
}

// isScanDue reports whether it's time for the daily scan of all message files.
// Without it, Dovecot may not notice that a file is missing until it's needed.
//
// Scans are scheduled every scanInterval, at an offset derived from the
// username. Counting from the previous scan wouldn't spread the load, because
// all mailboxes have their first scan at the same time.
func (j *job) isScanDue() bool {
	if j.IsSwitching { // a scan could keep everyone locked out, or make the switchover fail
		return false
	}

	offset := time.Duration(crc32.ChecksumIEEE([]byte(j.user))) * time.Second % scanInterval
	lastScheduledAt := j.Began.Add(-offset).Truncate(scanInterval).Add(offset)
	return j.checkpoint.ScannedAt.Before(lastScheduledAt)
}
