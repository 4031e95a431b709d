package simulation

import (
	"cmp"
	"fmt"
	"slices"
	"sync"
	"time"

	"mailraft/cluster"
)

// A client that retries hides an outage. So in an episode each member gets messages at a fixed pace, and each
// message gets one attempt. This file sends these messages, and compares their times with docs/reference/guarantees.md.

const (
	acceptLimit  = 40 * time.Second // from the fault until a healthy majority accepts mail again
	deliverLimit = 2 * time.Minute  // from the 250 until the mailbox server has the message
	promptLimit  = 3 * time.Second  // a later 250 counts like a refusal; below slowSync
	sendInterval = 2 * time.Second  // for each member
)

// traffic is the mail of an episode.
type traffic struct {
	*world
	done     chan struct{} // closed to stop sending
	clients  sync.WaitGroup
	byMember [][]*letter // oldest first, without the witness; may be read after stop
}

// letter is a message that is submitted once.
type letter struct {
	field    string // Message-ID
	sent     time.Time
	accepted time.Time // zero if the message was not accepted
	err      error
}

func (l *letter) wasPrompt() bool { return l.err == nil && l.accepted.Sub(l.sent) <= promptLimit }

func (w *world) startTraffic() *traffic {
	members := w.mailMembers()
	t := &traffic{world: w, done: make(chan struct{}), byMember: make([][]*letter, len(members))}
	t.clients.Go(func() {
		for n := 0; !sleep(t.done, sendInterval/time.Duration(len(members))); n++ {
			m := members[n%len(members)]
			l := &letter{field: fmt.Sprintf("<%d.%s@episode>", n, m.name), sent: time.Now()}
			t.byMember[m.i] = append(t.byMember[m.i], l)
			t.clients.Go(func() { l.send(m) })
		}
	})
	return t
}

// stop sends no more messages, and waits for the replies.
func (t *traffic) stop() {
	close(t.done)
	t.clients.Wait()
}

func (l *letter) send(m *machine) {
	if l.err = m.sendOnce(&submission{field: l.field, rcpts: []string{"user@example.test"}}); l.err == nil {
		l.accepted = time.Now()
	}
}

// queuedField is the Message-ID of the letter that the victim has in its queue when the fault begins.
const queuedField = "<queued@episode>"

// queueLetter gives a member a letter that the mailbox server defers for as long as a lease lasts. Otherwise a member
// that loses its lease would have delivered all its mail by then, and the others would have nothing to take over.
func (t *traffic) queueLetter(m *machine) *letter {
	t.lmtp.defers.Store(true)
	time.AfterFunc(cluster.LeaseMax, func() { t.lmtp.defers.Store(false) })
	l := &letter{field: queuedField, sent: time.Now()}
	l.send(m)
	if l.err != nil {
		t.violate("%s rejected mail before the fault: %v", m.name, l.err)
	}
	return l
}

// findHealthy returns the members that must accept mail during the fault: all that have not failed. If no member is
// known to have failed, the one with the longest outage is excused, because either end of a broken link may be left out.
func (t *traffic) findHealthy(failed []*machine, began time.Time) []*machine {
	members := t.mailMembers()
	if len(failed) == 0 {
		outageOf := func(m *machine) time.Duration {
			outage, _ := findOutage(t.byMember[m.i], began)
			return outage
		}
		failed = []*machine{slices.MaxFunc(members, func(a, b *machine) int { return cmp.Compare(outageOf(a), outageOf(b)) })}
	}
	return slices.DeleteFunc(members, func(m *machine) bool { return slices.Contains(failed, m) })
}

// checkAccepting returns how long after the fault the healthy members have accepted each further message promptly.
func (t *traffic) checkAccepting(healthy []*machine, began time.Time) (longest time.Duration) {
	for _, m := range healthy {
		outage, last := findOutage(t.byMember[m.i], began)
		if outage > acceptLimit {
			t.violate("%s is still slow or rejecting mail after %v (error: %v)", m.name, last.sent.Sub(began), last.err)
		}
		longest = max(longest, outage)
	}
	return longest
}

// findRefused returns the letters that the healthy members have not accepted.
func (t *traffic) findRefused(healthy []*machine) (refused []*letter) {
	for _, m := range healthy {
		for _, l := range t.byMember[m.i] {
			if l.err != nil {
				refused = append(refused, l)
			}
		}
	}
	return refused
}

// findOutage returns the last letter that a member has not accepted promptly, and how long after began the member has
// accepted the next one. It returns zero and nil if all were prompt, and never if there is no next one.
func findOutage(letters []*letter, began time.Time) (outage time.Duration, last *letter) {
	for i, l := range slices.Backward(letters) {
		switch {
		case l.wasPrompt():
		case i == len(letters)-1:
			return never, l
		default:
			return max(letters[i+1].accepted.Sub(began), 0), l
		}
	}
	return 0, nil
}

// checkDelivering waits until the accepted letters have arrived, and returns the longest time that one has taken.
func (t *traffic) checkDelivering(letters ...*letter) (longest time.Duration) {
	for _, l := range letters {
		if l.err != nil {
			continue
		}
		took := t.awaitArrival(l)
		// If the end of the message was sent, the server may have it, so no other member may send it meanwhile.
		if _, isUnanswered := t.lmtp.unanswered.Load(l.field); took == never && isUnanswered {
			continue
		}
		if took > deliverLimit {
			t.violate("%s, accepted at %v, was not delivered within %v", l.field, l.accepted.Sub(t.began), deliverLimit)
		}
		longest = max(longest, took)
	}
	return longest
}

// awaitArrival returns how long after its 250 a letter has arrived, or never if that takes more than deliverLimit.
func (t *traffic) awaitArrival(l *letter) time.Duration {
	for {
		if at, ok := t.lmtp.arrivals.Load(l.field); ok {
			return at.(time.Time).Sub(l.accepted)
		}
		if time.Since(l.accepted) > deliverLimit {
			return never
		}
		time.Sleep(time.Second)
	}
}
