package queue

import (
	"context"
	"maps"
	"slices"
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

// A firewall rule or a missing route can leave one member unable to reach a
// mailbox server or next hop. Its mail would sit in the queue and eventually
// bounce, even though other members could deliver it.
//
// When deliveries to a destination fail or stall, we ask the other members to
// probe it. If they can connect and we can't, we hand that destination's mail
// over to them. We call this a detour, and those members helpers. The decision
// depends only on these probes, never on the server's reply to a message.
//
// An outdated password strands a member's mail in the same way. Probes never log
// in, since that could lock the account. Instead, we go by the last login of our
// deliveries, and choose helpers whose own last login succeeded.

const (
	detourInterval    = 5 * time.Second // how often failing destinations are checked
	probeTimeout      = 5 * time.Second // for connecting and reading the greeting
	maxDetourMessages = 10_000          // messages per detour, limited because deliveries pause during the handover

	// A message can have recipients at two destinations, and it's possible that
	// no member can reach both. To keep it from moving back and forth, we only
	// move it if its next attempt is due within detourLookahead, and it hasn't
	// moved to another member in the last detourCooldown.
	detourLookahead = 90 * time.Second // must exceed the interval between probes of a down destination
	detourCooldown  = time.Minute
)

// reachMethod is the RPC that asks a member whether it can reach an address.
// With an empty address, it asks whether the member can take over deliveries at
// all. RunHandOvers asks that when this member is in a restart loop. A member
// in a restart loop always says no.
var reachMethod = link.Method[directory.Addr, bool]{Kind: 0x38}

// canLogInMethod is like reachMethod, but also asks whether the member can log in.
var canLogInMethod = link.Method[directory.Addr, bool]{Kind: 0x55}

// Logins knows whether this member can log in to next hops. It's implemented by
// remote.Transport.
type Logins interface {
	// LoginFailure returns the reason why we can't log in to addr, if we know
	// of one. It doesn't contact the server.
	LoginFailure(addr directory.Addr) error
	// CanLogIn only logs in if we haven't tried recently.
	CanLogIn(ctx context.Context, addr directory.Addr) bool
}

// LoginError is the cause of a detour around a member that can't log in.
type LoginError struct {
	error
	Addr directory.Addr // the next hop
}

// loginFailure returns a LoginError if we're known to be unable to log in to addr.
func (q *Queue) loginFailure(addr directory.Addr) error {
	if q.Logins == nil {
		return nil
	}
	if err := q.Logins.LoginFailure(addr); err != nil {
		return LoginError{error: err, Addr: addr}
	}
	return nil
}

// HandleRequests registers the handlers that probe destinations on behalf of
// other members.
func (q *Queue) HandleRequests(mux link.Mux) {
	reachMethod.Handle(mux, func(ctx context.Context, peer pki.Identity, addr directory.Addr) (bool, error) {
		mayHelp := peer.Role == pki.RoleMember && !q.InRestartLoop()
		return mayHelp && (addr == "" || q.probe(ctx, addr) == nil), nil
	})
	canLogInMethod.Handle(mux, func(ctx context.Context, peer pki.Identity, addr directory.Addr) (bool, error) {
		mayHelp := peer.Role == pki.RoleMember && !q.InRestartLoop() && q.Logins != nil
		return mayHelp && q.probe(ctx, addr) == nil && q.Logins.CanLogIn(ctx, addr), nil
	})
}

func (q *Queue) probe(ctx context.Context, addr directory.Addr) error {
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	return q.Probe(ctx, addr)
}

// findHelpers returns the other in-service members that answer yes when method
// is called for addr. It only queries this member's shard, since the others
// don't have the message content.
func (q *Queue) findHelpers(method link.Method[directory.Addr, bool], addr directory.Addr) []mail.MemberID {
	peers := map[mail.MemberID]string{}
	s := q.State.Settings()
	for _, m := range s.Members {
		if m.ID != q.Self && m.InService() && m.InShard(shardOf(s, q.Self)) {
			peers[m.ID] = m.Contact()
		}
	}
	ctx, cancel := context.WithTimeout(q.ctx, probeTimeout)
	defer cancel()
	replies, _ := method.CallAll(ctx, q.Caller, peers, addr)
	maps.DeleteFunc(replies, func(_ mail.MemberID, reaches bool) bool { return !reaches })
	return slices.Sorted(maps.Keys(replies))
}

// findDetour checks whether mail for addr needs a detour. If so, it returns the
// members that can reach addr, and this member's own probe error or LoginError
// as the cause.
//
// A nil cause means no detour: this member can reach addr, no other member can,
// or addr is empty or resolved by MX lookup. Only the first case returns helpers.
func (q *Queue) findDetour(addr directory.Addr) (helpers []mail.MemberID, cause error) {
	if addr == "" || addr.IsMX() {
		return nil, nil
	}
	if cause := q.loginFailure(addr); cause != nil {
		if helpers = q.findHelpers(canLogInMethod, addr); len(helpers) == 0 {
			return nil, nil
		}
		return helpers, cause
	}
	if helpers = q.findHelpers(reachMethod, addr); len(helpers) == 0 {
		return nil, nil
	}
	return helpers, q.probe(q.ctx, addr) // probe last, in case the server has only just come up
}

// HasDetour reports whether other members can reach addr while this member
// can't. It blocks while the members probe the address.
func (q *Queue) HasDetour(addr directory.Addr) bool {
	_, cause := q.findDetour(addr)
	return cause != nil
}

// DetourCause returns the probe error or LoginError that caused a destination's mail to be
// detoured through other members, or nil if there is no detour.
func (q *Queue) DetourCause(key mail.QueueKey) error {
	stored, _ := q.detourCauses.Load(key)
	cause, _ := stored.(error)
	return cause
}

// WatchDestinations periodically looks for detours to d's failing or stalled
// destinations. It runs until the member stops, and relies on [Queue.RunHandOvers]
// to perform the handovers.
func (q *Queue) WatchDestinations(d *deliver.Deliverer) {
	for await.Sleep(q.ctx, detourInterval) {
		var wg sync.WaitGroup
		for _, to := range d.Destinations() {
			if to.Addr.IsMX() || to.Addr.IsWebhook() {
				continue // these are never detoured, and thousands of MX domains may be failing
			}
			if to.Failures > 0 || to.Stalled || to.Fallback != "" { // held mail can't use the fallback
				wg.Go(func() { q.takeDetour(d, to) })
			} else {
				q.detourCauses.Delete(to.Key)
			}
		}
		wg.Wait()
	}
}

// takeDetour checks whether only other members can reach a destination, which is
// a mailbox database or next hop. If so, it sends the messages to RunHandOvers,
// which pauses deliveries and hands them over. Either way, it records the result
// for DetourCause.
func (q *Queue) takeDetour(d *deliver.Deliverer, to deliver.DestinationStatus) {
	key := to.Key
	candidates := func(limit int) (directory.Addr, []mail.ID) {
		v := q.State.View()
		defer v.Close()
		return detourCandidates(v, q.Self, key, limit)
	}
	addr, ids := candidates(1) // usually nobody can help, so don't read the whole queue yet
	// Even with no mail to move, keep probing while a detour is recorded, so
	// that it's cleared once we can reach the destination again.
	if len(ids) == 0 && q.DetourCause(key) == nil {
		return
	}
	if q.loginFailure(addr) != nil && (len(ids) == 0 || to.Failures == 1) {
		// Only have other members log in for mail that's waiting, and not after
		// a single failure, which may be a glitch at the provider.
		return
	}

	helpers, cause := q.findDetour(addr)
	if cause == nil && len(helpers) > 0 && q.DetourCause(key) != nil {
		d.CloseCircuit(key) // the detour is ending because our own probe passed
	}
	q.detourCauses.Store(key, cause)
	if cause == nil {
		return
	}
	current, ids := candidates(maxDetourMessages)
	if current != addr || len(ids) == 0 {
		return
	}
	q.Logger.Warn("cannot use destination, handing its mail over to other members", "destination", key, "error", cause)
	d.InterruptStalled(key) // in-flight messages can't be handed over, so free them for the next check
	select {
	case q.detours <- command.HandOver{IDs: ids, To: helpers, Queue: key}:
	case <-q.ctx.Done():
	}
}

// detourCandidates returns a destination's current address and up to total
// queued messages that are eligible for a detour.
func detourCandidates(v *tables.View, self mail.MemberID, key mail.QueueKey, total int) (addr directory.Addr, ids []mail.ID) {
	to, _ := ResolveDestination(v, key)
	now := v.Applied().Time
	isRecentMove := func(e tables.Event) bool { return e.Kind == tables.EventTakeover && now.Sub(e.At) < detourCooldown }
	lanes := slices.DeleteFunc(v.LanesOf(self, key), func(l tables.Lane) bool { return v.Settings().HoldsApplication(l.Application) })
	for _, lane := range lanes {
		// Each lane gets its share, so that a flood doesn't keep the others here.
		limit := min(total, len(ids)+max(1, total/len(lanes)))
		for entry := range v.LaneEntries(self, lane, 0 /* from */) {
			if entry.Next.Sub(now) > detourLookahead || len(ids) == limit {
				break
			}
			if m, ok := v.Message(entry.ID); ok && !slices.ContainsFunc(m.Events, isRecentMove) {
				ids = append(ids, entry.ID)
			}
		}
	}
	return to.Addr, ids
}
