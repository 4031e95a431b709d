package deliver

import (
	"slices"
	"time"
)

// This file limits the recipients in flight, both per pool and per mailbox. A
// few messages to a long list can reach either limit and then hang in their
// final step, where interrupting them would cause duplicates. Other mail gets
// past them in smaller transactions.

const (
	maxInFlightRecipients = 1000 // per pool; includes those whose outcome hasn't been applied yet
	reserveRecipients     = 200  // allowed in addition while slow deliveries hold at least as many
	reserveShare          = 10   // a job that's over the limits gets 1/reserveShare of what's free
)

// allowedRecipients returns how many of j's recipients can start now in class
// c, as a single transaction. d.mu must be held.
func (d *Deliverer) allowedRecipients(j *Job, c class) int {
	n := min(len(j.Recipients), j.TransactionSize())
	pool := d.poolFor(j.Destination)
	if n > 1 && j.Destination.Database != "" && pool.running[slow] >= MaxMailboxConcurrency {
		_, mayBeLocked := d.mailboxLoad()
		if slices.ContainsFunc(j.Recipients[:n], func(r Recipient) bool { return mayBeLocked[r.Mailbox()] }) {
			n = 1
		}
	}
	if pool.inFlight+n <= maxInFlightRecipients && pool.fitsRecipients(n, c) {
		return n
	}
	if !pool.mayUseReserve() {
		return 0 // the running deliveries will soon finish or become slow
	}

	share := max(0, (pool.freeRecipients(c)+reserveShare-1)/reserveShare)
	if n > share && c == slow && pool == &d.externalSlots && d.lookupCircuit(j.Destination).running > 0 {
		return 0 // splitting the job would only add uploads to a congested link
	}
	return min(n, share)
}

// fitsRecipients reports whether class c has room for n more recipients. Slow
// and untested deliveries only get fractions of maxInFlightRecipients.
func (s *slotPool) fitsRecipients(n int, c class) bool {
	total := s.recipients[untested] + s.recipients[slow] + n
	switch c {
	case untested:
		return s.recipients[untested]+n <= maxInFlightRecipients/4 && total <= maxInFlightRecipients*3/4
	case slow:
		return total <= maxInFlightRecipients/2
	}
	return true
}

func (s *slotPool) mayUseReserve() bool { return s.recipients[slow] >= reserveRecipients }

// freeRecipients returns how many more recipients can start in class c, which
// may be negative.
func (s *slotPool) freeRecipients(c class) int {
	free := maxInFlightRecipients - s.inFlight
	if s.mayUseReserve() {
		free += reserveRecipients
	}
	if c != fast {
		// Leave half of the reserve for fast deliveries.
		free = min(free, maxInFlightRecipients+reserveRecipients/2-s.recipients[untested]-s.recipients[slow])
	}
	return free
}

// mailboxLoad counts the running deliveries to each of our mailboxes. d.mu must
// be held.
//
// When a delivery to several mailboxes stalls, we can't tell which is locked.
// If such deliveries alone would make a mailbox busy, they aren't counted, and
// it's marked in mayBeLocked instead. It must then get transactions of its own,
// so that only the locked mailbox becomes busy.
func (d *Deliverer) mailboxLoad() (running map[string]int, mayBeLocked map[string]bool) {
	running, mayBeLocked = map[string]int{}, map[string]bool{}
	stalled := map[string]int{}
	for _, f := range d.flights {
		if f.transportReturned || f.job.Destination.Database == "" {
			continue
		}
		isStalled := time.Since(f.startedLocalClock) > stallThreshold
		subaddressed := map[string]bool{}
		for _, r := range f.job.Recipients {
			mailbox := r.Mailbox()
			if subaddressed[mailbox] {
				continue // many subaddresses in one delivery mustn't make their mailbox busy
			}
			if mailbox != r.Address {
				subaddressed[mailbox] = true
			}

			running[mailbox]++
			switch {
			case isStalled && len(f.job.Recipients) > 1:
				stalled[mailbox]++
			case isStalled && !f.circuit.responsive:
				running[mailbox] += MaxMailboxConcurrency // make it busy, so that the next probe is for another mailbox
			}
		}
	}

	for mailbox, n := range stalled {
		if n >= MaxMailboxConcurrency {
			running[mailbox] -= n
			mayBeLocked[mailbox] = true
		}
	}
	return running, mayBeLocked
}

// hasBusyMailbox reports whether one of j's mailboxes is at its limit or may be
// locked. d.mu must be held.
func (d *Deliverer) hasBusyMailbox(j *Job) bool {
	running, mayBeLocked := d.mailboxLoad()
	return j.Destination.Database != "" && slices.ContainsFunc(j.Recipients, func(r Recipient) bool {
		return running[r.Mailbox()] >= MaxMailboxConcurrency || mayBeLocked[r.Mailbox()]
	})
}
