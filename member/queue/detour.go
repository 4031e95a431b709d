package queue

import (
	"context"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"mailraft/cluster/link"
	"mailraft/cluster/pki"
	"mailraft/deliver"
	"mailraft/fsm/command"
	"mailraft/fsm/tables"
	"mailraft/internal/await"
	"mailraft/internal/directory"
	"mailraft/internal/mail"
)

// A firewall rule or a missing route can cut one member off from a mailbox server or a next hop. Its mail
// would wait, and be returned in the end, although other members could deliver it. So if deliveries fail,
// this member asks the others to connect. If they can and it cannot, it gives them the mail for this
// destination. That is a detour. Only these probes decide, so no reply about a message moves any mail.

const (
	detourInterval = 5 * time.Second // between two looks at the failing destinations
	probeTime      = 5 * time.Second // for a connection and its greeting
	detourMax      = 10_000          // messages in one look, because deliveries are paused while they move

	// A message may have recipients at two destinations that no single member reaches. So that it does not go
	// back and forth, it moves only for an attempt that is due within detourLead, and then stays for detourStay.
	detourLead = 90 * time.Second // longer than the wait between two probes of a destination that is down
	detourStay = time.Minute
)

// reachMethod asks a member whether it can deliver to an address. Without an address, it asks whether the
// member delivers at all.
var reachMethod = link.Method[string, bool]{Kind: 0x38}

// HandleRequests answers other members that look for a member to deliver their mail.
func (q *Queue) HandleRequests(mux link.Mux) {
	reachMethod.Handle(mux, func(ctx context.Context, peer pki.Identity, addr string) (bool, error) {
		mayHelp := peer.Role == pki.RoleMember && !q.KeepsRestarting()
		return mayHelp && (addr == "" || q.probe(ctx, addr) == nil), nil
	})
}

func (q *Queue) probe(ctx context.Context, addr string) error {
	ctx, cancel := context.WithTimeout(ctx, probeTime)
	defer cancel()
	return q.Probe(ctx, addr)
}

// findHelpers returns the other members in service that can deliver to an address; see reachMethod. Only the
// members of this member's shard count, because only they have the content of its mail.
func (q *Queue) findHelpers(addr string) []mail.MemberID {
	peers := map[mail.MemberID]string{}
	s := q.State.Settings()
	for _, m := range s.Members {
		if m.ID != q.Self && m.InService() && m.InShard(shardOf(s, q.Self)) {
			peers[m.ID] = m.Contact()
		}
	}
	ctx, cancel := context.WithTimeout(q.ctx, probeTime)
	defer cancel()
	replies, _ := reachMethod.CallAll(ctx, q.Caller, peers, addr)
	maps.DeleteFunc(replies, func(_ mail.MemberID, reaches bool) bool { return !reaches })
	return slices.Sorted(maps.Keys(replies))
}

// findDetour returns the members that reach an address, and why this member does not. cause is nil if
// this member reaches the address, or if no member does.
func (q *Queue) findDetour(addr string) (helpers []mail.MemberID, cause error) {
	if addr == "" || strings.HasPrefix(addr, directory.MX+":") {
		return nil, nil
	}
	if helpers = q.findHelpers(addr); len(helpers) == 0 {
		return nil, nil
	}
	return helpers, q.probe(q.ctx, addr) // after the others, because the server may just have started
}

// HasDetour reports whether other members reach an address that this member does not reach.
func (q *Queue) HasDetour(addr string) bool {
	_, cause := q.findDetour(addr)
	return cause != nil
}

// DetourCause returns why other members deliver this member's mail for a destination, or nil if they do not.
func (q *Queue) DetourCause(key mail.QueueKey) error {
	stored, _ := q.detourCauses.Load(key)
	cause, _ := stored.(error)
	return cause
}

// WatchDestinations looks for detours to the destinations that fail, until the member stops.
func (q *Queue) WatchDestinations(d *deliver.Deliverer) {
	for await.Sleep(q.ctx, detourInterval) {
		var looks sync.WaitGroup
		for _, to := range d.Destinations() {
			if strings.HasPrefix(to.Addr, directory.MX+":") {
				continue // domains take no detour, and thousands of them may fail
			}
			if to.Failures > 0 || to.Stalled {
				looks.Go(func() { q.takeDetour(d, to.Key) })
			} else {
				q.detourCauses.Delete(to.Key)
			}
		}
		looks.Wait()
	}
}

// takeDetour has DrainSelf hand over the mail for a destination, if only other members reach it.
func (q *Queue) takeDetour(d *deliver.Deliverer, key mail.QueueKey) {
	addr, ids := q.listMovable(key)
	if len(ids) == 0 && q.DetourCause(key) == nil {
		return
	}
	helpers, cause := q.findDetour(addr)
	q.detourCauses.Store(key, cause)
	if cause == nil || len(ids) == 0 {
		return
	}
	q.Logger.Warn("cannot connect to destination, handing its mail over to other members", "destination", key, "error", cause)
	d.EndHanging(key) // a message in flight cannot be handed over, so the next look moves these
	select {
	case q.detours <- command.HandOver{IDs: ids, To: helpers, Queue: key}:
	case <-q.ctx.Done():
	}
}

// listMovable returns the present address of a destination, and those of its messages that may take a detour.
func (q *Queue) listMovable(key mail.QueueKey) (addr string, ids []mail.ID) {
	v := q.State.View()
	defer v.Close()
	to, _ := ResolveDestination(v, key)
	now := v.Applied().Time
	isRecentMove := func(e tables.Event) bool { return e.Kind == tables.EventTakeover && now.Sub(e.At) < detourStay }
	for w := range v.Due(q.Self, key) {
		if w.Next.Sub(now) > detourLead || len(ids) == detourMax {
			break
		}
		if m, ok := v.Message(w.ID); ok && !slices.ContainsFunc(m.Events, isRecentMove) {
			ids = append(ids, w.ID)
		}
	}
	return to.Addr, ids
}
