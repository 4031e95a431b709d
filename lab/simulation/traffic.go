package simulation

import (
	"cmp"
	"fmt"
	"slices"
	"sync"
	"time"

	"mailraft/cluster"
)

// This file generates a scenario's mail and checks its timing against
// docs/queue/guarantees.md. Retries would hide an outage, so each member is
// sent messages at a fixed rate, with only one attempt per message.

const (
	acceptLimit  = 40 * time.Second // from the start of the fault until a healthy majority accepts mail again
	deliverLimit = 2 * time.Minute  // from the 250 reply until the message reaches the mailbox server
	promptLimit  = 3 * time.Second  // a slower 250 reply counts toward an outage; must be less than slowSync
	sendInterval = 2 * time.Second  // per member
)

// traffic sends and tracks a scenario's messages.
type traffic struct {
	*world
	done     chan struct{} // closed to stop sending
	clients  sync.WaitGroup
	byMember [][]*testMessage // indexed by machine, excluding the witness; oldest first; only safe to read after stop
}

// testMessage is a message that is submitted once, without retries.
type testMessage struct {
	messageID string
	sent      time.Time
	accepted  time.Time // zero if the message wasn't accepted
	err       error
}

func (l *testMessage) wasPrompt() bool { return l.err == nil && l.accepted.Sub(l.sent) <= promptLimit }

func (w *world) startTraffic() *traffic {
	members := w.mailMembers()
	t := &traffic{world: w, done: make(chan struct{}), byMember: make([][]*testMessage, len(members))}
	t.clients.Go(func() {
		for n := 0; !sleep(t.done, sendInterval/time.Duration(len(members))); n++ {
			m := members[n%len(members)]
			l := &testMessage{messageID: fmt.Sprintf("<%d.%s@episode>", n, m.name), sent: time.Now()}
			t.byMember[m.i] = append(t.byMember[m.i], l)
			t.clients.Go(func() { l.send(m) })
		}
	})
	return t
}

// stop stops sending and waits for outstanding replies.
func (t *traffic) stop() {
	close(t.done)
	t.clients.Wait()
}

func (l *testMessage) send(m *machine) {
	if l.err = m.sendOnce(&submission{messageID: l.messageID, rcpts: []string{"user@example.test"}}); l.err == nil {
		l.accepted = time.Now()
	}
}

// queuedMessageID identifies the message that's in the victim's queue when the
// fault begins.
const queuedMessageID = "<queued@episode>"

// queueDeferred submits a message to m and has the mailbox server defer it for
// one lease period. Without it, a member would finish delivering all its mail
// before losing its lease, leaving nothing for the others to take over.
func (t *traffic) queueDeferred(m *machine) *testMessage {
	t.lmtp.deferQueued.Store(true)
	time.AfterFunc(cluster.MaxLease, func() { t.lmtp.deferQueued.Store(false) })
	l := &testMessage{messageID: queuedMessageID, sent: time.Now()}
	l.send(m)
	if l.err != nil {
		t.violate("%s rejected mail before the fault: %v", m.name, l.err)
	}
	return l
}

// healthyMembers returns the members that must keep accepting mail during the
// fault, which is all of those not in failed. If failed is empty, it excludes
// the member with the longest outage instead, because the cluster may drop
// either end of a broken link.
func (t *traffic) healthyMembers(failed []*machine, began time.Time) []*machine {
	members := t.mailMembers()
	if len(failed) == 0 {
		outageOf := func(m *machine) time.Duration {
			outage, _ := measureOutage(t.byMember[m.i], began)
			return outage
		}
		failed = []*machine{slices.MaxFunc(members, func(a, b *machine) int { return cmp.Compare(outageOf(a), outageOf(b)) })}
	}
	return slices.DeleteFunc(members, func(m *machine) bool { return slices.Contains(failed, m) })
}

// checkAccepting checks that every healthy member resumed accepting mail
// promptly within acceptLimit of began. It returns the longest outage.
func (t *traffic) checkAccepting(healthy []*machine, began time.Time) (longest time.Duration) {
	for _, m := range healthy {
		outage, last := measureOutage(t.byMember[m.i], began)
		if outage > acceptLimit {
			t.violate("%s is still slow or rejecting mail after %v (error: %v)", m.name, last.sent.Sub(began), last.err)
		}
		longest = max(longest, outage)
	}
	return longest
}

// rejectedBy returns the messages that the given members didn't accept.
func (t *traffic) rejectedBy(healthy []*machine) (rejected []*testMessage) {
	for _, m := range healthy {
		for _, l := range t.byMember[m.i] {
			if l.err != nil {
				rejected = append(rejected, l)
			}
		}
	}
	return rejected
}

// measureOutage finds the last message that wasn't accepted promptly. It
// returns the time from began until the following message was accepted, along
// with the message it found. If there is no following message, outage is the
// constant never. If every message was prompt, it returns 0 and nil.
func measureOutage(messages []*testMessage, began time.Time) (outage time.Duration, last *testMessage) {
	for i, l := range slices.Backward(messages) {
		switch {
		case l.wasPrompt():
		case i == len(messages)-1:
			return never, l
		default:
			return max(messages[i+1].accepted.Sub(began), 0), l
		}
	}
	return 0, nil
}

// checkDelivering checks that each accepted message arrives within
// deliverLimit, waiting if necessary. It returns the longest delivery time.
func (t *traffic) checkDelivering(messages ...*testMessage) (longest time.Duration) {
	for _, l := range messages {
		if l.err != nil {
			continue
		}
		took := t.awaitArrival(l)
		// Exempt a message whose final dot is still awaiting a reply. The
		// server may have it, so no other member is allowed to send it in the
		// meantime.
		if _, awaitingReply := t.lmtp.awaitingReply.Load(l.messageID); took == never && awaitingReply {
			continue
		}
		if took > deliverLimit {
			t.violate("%s, accepted at %v, was not delivered within %v", l.messageID, l.accepted.Sub(t.began), deliverLimit)
		}
		longest = max(longest, took)
	}
	return longest
}

// awaitArrival waits for l to reach the mailbox server and returns the time
// since its 250 reply. It returns the constant never if l still hasn't arrived
// after deliverLimit.
func (t *traffic) awaitArrival(l *testMessage) time.Duration {
	for {
		if at, ok := t.lmtp.arrivals.Load(l.messageID); ok {
			return at.(time.Time).Sub(l.accepted)
		}
		if time.Since(l.accepted) > deliverLimit {
			return never
		}
		time.Sleep(time.Second)
	}
}
