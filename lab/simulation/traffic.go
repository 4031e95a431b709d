package simulation

import (
	"fmt"
	"slices"
	"sync"
	"time"

	"mailraft/cluster"
)

// A client that retries hides an outage. So in an episode each member gets messages at a fixed pace, and each
// message gets one attempt. This file sends these messages, and compares their times with docs/guarantees.md.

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
	byMember [][]*letter // oldest first; may be read after stop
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
	t := &traffic{world: w, done: make(chan struct{}), byMember: make([][]*letter, len(w.machines))}
	t.clients.Go(func() {
		for n := 0; !sleep(t.done, sendInterval/time.Duration(len(w.machines))); n++ {
			m := w.machines[n%len(w.machines)]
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
	p := m.process()
	if p == nil || !p.enter() {
		l.err = errRefused
		return
	}
	defer p.leave()
	if l.err = p.engine.Queue().Ready(); l.err != nil {
		return
	}
	s := &submission{field: l.field, rcpts: []string{"user@example.test"}}
	if _, l.err = p.enqueue(s, []byte("Subject: episode\r\n\r\n"+l.field+"\r\n")); l.err == nil {
		l.accepted = time.Now()
	}
}

// queuedField is the Message-ID of the letter that the victim has in its queue when the fault begins.
const queuedField = "<queued@episode>"

// queueLetter gives a member a letter that the mailbox server defers for as long as a lease lasts. Otherwise a member
// that loses its lease would have delivered all its mail by then, and the others would have nothing to take over.
func (t *traffic) queueLetter(m *machine) (*letter, error) {
	t.lmtp.defers.Store(true)
	time.AfterFunc(cluster.LeaseMax, func() { t.lmtp.defers.Store(false) })
	l := &letter{field: queuedField, sent: time.Now()}
	l.send(m)
	return l, l.err
}

// checkAccepting returns how long after the fault all members but one have accepted each further message promptly.
// It does not say which member may fail, because either end of a broken link may be the one that is left out.
func (t *traffic) checkAccepting(began time.Time) time.Duration {
	var outages []time.Duration
	var details []string
	for i, letters := range t.byMember {
		outage, last := findOutage(letters, began)
		outages = append(outages, outage)
		if outage > acceptLimit {
			details = append(details, fmt.Sprintf("%s after %v (error: %v)", t.machines[i].name, last.sent.Sub(began), last.err))
		}
	}
	slices.Sort(outages)
	outage := outages[len(outages)-2] // the second longest, because one member may fail
	if outage > acceptLimit {
		t.violate("several members are slow or refuse mail for more than %v: %q", acceptLimit, details)
	}
	return outage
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
			t.violate("%s, accepted at %v, is not delivered within %v", l.field, l.accepted.Sub(t.began), deliverLimit)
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
