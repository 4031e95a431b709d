package frontend

import (
	"context"
	"fmt"
	"time"

	"mailraft/internal/mail"
	"mailraft/internal/mail/reply"
	"mailraft/smtpd/handover"
)

const (
	lookupTimeout = 10 * time.Second
	// routeLifetime is how long the boundary of a recipient is cached. If the
	// recipient moves in that time, the old boundary rejects it, and it is looked up
	// again.
	routeLifetime = 30 * time.Second
	routesMax     = 10_000 // cached recipients of a boundary
)

// lookupResult contains the answers of the boundaries about a recipient.
type lookupResult struct {
	boundary *boundary // the first one that accepts the recipient; nil if there is none
	verdicts []Verdict // in the order of the configuration
}

// Verdict is the answer of one boundary about a recipient.
type Verdict struct {
	Boundary string      `json:"boundary"`
	Taken    bool        `json:"taken"`             // the boundary accepts the recipient
	Refusal  *mail.Reply `json:"refusal,omitempty"` // otherwise the reply to RCPT
	Why      string      `json:"why,omitempty"`     // object of the directory that decides, for people
	Error    string      `json:"error,omitempty"`   // why the boundary could not be asked
}

// notOwned is the enhanced code with which a boundary rejects a recipient outside its
// domains.
const notOwned = "5.7.1"

// temporaryRefusal returns a temporary reply if a boundary could not be asked or does
// not know, and nil if all boundaries have decided.
func (r *lookupResult) temporaryRefusal() *mail.Reply {
	for _, v := range r.verdicts {
		switch {
		case v.Error != "":
			return reply.BoundaryUnavailable.Reply()
		case v.Refusal != nil && v.Refusal.Temporary():
			return v.Refusal
		}
	}
	return nil
}

// refusal returns the reply for a recipient that no boundary accepts. It is permanent
// only if all boundaries have decided. The refusal by the boundary that owns the domain
// takes precedence, because it is more specific.
func (r *lookupResult) refusal() *mail.Reply {
	if temporary := r.temporaryRefusal(); temporary != nil {
		return temporary
	}
	var refusal *mail.Reply
	for _, v := range r.verdicts {
		if refusal == nil || refusal.Enhanced == notOwned {
			refusal = v.Refusal
		}
	}
	return refusal
}

// isExternal reports whether no boundary is known to own the domain of the recipient. A
// boundary that cannot be asked does not count, because outgoing mail must not wait for
// it. If it does own the domain, the relaying boundary sends the mail back to it.
func (r *lookupResult) isExternal() bool {
	for _, v := range r.verdicts {
		if v.Taken || v.Refusal != nil && v.Refusal.Enhanced != notOwned {
			return false
		}
	}
	return true
}

// findBoundary returns the boundary that accepts a recipient, or the reply for the
// client if there is none.
func (f *Frontend) findBoundary(ctx context.Context, c handover.Client, to mail.Address) (*boundary, error) {
	for _, b := range f.boundaries {
		if b.hasRoute(to) {
			return b, nil
		}
	}
	r := f.lookUp(ctx, c, to, nil, false)
	if r.boundary == nil {
		return nil, r.refusal()
	}
	r.boundary.addRoute(to)
	return r.boundary, nil
}

// lookUp asks all boundaries except one about a recipient. If the client may relay, and
// no boundary owns the domain, it asks again which boundary relays the mail.
//
// If needAll is false, it returns as soon as the result is known.
func (f *Frontend) lookUp(ctx context.Context, c handover.Client, to mail.Address, except *boundary, needAll bool) lookupResult {
	r := f.askBoundaries(ctx, false, to, except, needAll)
	if c.Relay && r.isExternal() {
		return f.askBoundaries(ctx, true, to, except, needAll)
	}
	return r
}

// askBoundaries asks all boundaries except one at the same time. Unless needAll is set,
// it does not wait for those after the first that accepts the recipient.
func (f *Frontend) askBoundaries(ctx context.Context, relay bool, to mail.Address, except *boundary, needAll bool) lookupResult {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	var asked []*boundary
	var answers []chan Verdict
	for _, b := range f.boundaries {
		if b != except {
			answer := make(chan Verdict, 1)
			go func() { answer <- b.ask(ctx, relay, to) }()
			asked, answers = append(asked, b), append(answers, answer)
		}
	}
	var r lookupResult
	for i, b := range asked {
		v := <-answers[i]
		r.verdicts = append(r.verdicts, v)
		if v.Taken && r.boundary == nil {
			r.boundary = b
		}
		if r.boundary != nil && !needAll {
			break
		}
	}
	return r
}

// ask asks a member of the boundary about a recipient. If the member does not answer,
// it asks another one.
func (b *boundary) ask(ctx context.Context, relay bool, to mail.Address) Verdict {
	v := Verdict{Boundary: b.cfg.Name}
	var failed []*member
	for range attemptsMax {
		m, err := b.chooseMember(failed)
		if err != nil {
			v.Error = fmt.Sprintf("no member answers: %v", err)
			return v
		}
		r, err := call[handover.Route](ctx, b.link, m, handover.KindRoute, handover.RouteRequest{Address: to.String(), Relay: relay}, lookupTimeout)
		if err == nil {
			v.Taken, v.Refusal, v.Why, v.Error = r.Refusal == nil, r.Refusal, r.Why, ""
			return v
		}
		failed, v.Error = append(failed, m), err.Error()
	}
	return v
}

// hasRoute reports whether the cache contains the recipient.
func (b *boundary) hasRoute(to mail.Address) bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	found, ok := b.routes[to.String()]
	return ok && time.Since(found) < routeLifetime
}

func (b *boundary) addRoute(to mail.Address) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if len(b.routes) >= routesMax {
		clear(b.routes)
	}
	b.routes[to.String()] = time.Now()
}

// forgetRoute removes a recipient from the cache of all boundaries.
func (f *Frontend) forgetRoute(to mail.Address) {
	for _, b := range f.boundaries {
		b.mu.Lock()
		delete(b.routes, to.String())
		b.mu.Unlock()
	}
}
