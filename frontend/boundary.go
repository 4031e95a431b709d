package frontend

import (
	"context"
	"errors"
	"maps"
	"math/rand/v2"
	"net"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"mailraft/cluster/link"
	"mailraft/cluster/port"
	"mailraft/frontend/protocol"
	"mailraft/internal/mail"
	"mailraft/internal/mail/reply"

	"github.com/hashicorp/go-hclog"
)

const (
	pollInterval = time.Second
	pollTimeout  = 2 * time.Second
	// silenceMax is how long a member may leave polls unanswered. After that it gets
	// no new transactions, and its open ones are aborted.
	silenceMax = 5 * time.Second
)

// dialFunc connects to a member's cluster port, for one of the protocols there.
type dialFunc func(ctx context.Context, addr, proto string) (net.Conn, error)

// boundary is the front end's view of the cluster that gets its mail. The project calls such a
// cluster a boundary, and its servers members. Members join, leave, fill up and fail at any time.
// So the front end polls each member every second, learns about further members from the
// answers, and chooses a working member for each transaction (chooseMember).
type boundary struct {
	cfg      BoundaryConfig
	hostname string // of the front end
	site     string // of the front end
	log      hclog.Logger
	identity *identity
	dial     dialFunc
	close    func()          // closes the dialer
	link     *link.Client    // for requests to members; mail uses streams instead
	problems func() []string // returns the front end's problems, which each poll reports; may be nil
	rejected rejections      // not reported to a member yet

	mu       sync.Mutex
	members  map[string]*member            // by address of the cluster port
	stopPoll map[string]context.CancelFunc // by the same address

	messageSizeMax atomic.Int64 // in bytes, as a member last reported it; 0 if there is no limit
	work           sync.WaitGroup
}

func openBoundary(c *Config, log hclog.Logger) (*boundary, error) {
	id, err := readIdentity(c.Dir)
	if err != nil {
		return nil, err
	}
	p, err := port.Dialer(port.Config{Credentials: id.current, Logger: log.Named("port")})
	if err != nil {
		return nil, err
	}
	b := newBoundary(c, id, p.Dial, log)
	b.close = func() { p.Close() }
	return b, nil
}

// newBoundary returns a boundary without members. addMembers adds them.
func newBoundary(c *Config, id *identity, dial dialFunc, log hclog.Logger) *boundary {
	b := &boundary{
		cfg:      c.Boundary,
		hostname: c.Hostname,
		site:     c.Site,
		log:      log,
		identity: id,
		dial:     dial,
		close:    func() {},
		members:  map[string]*member{},
		stopPoll: map[string]context.CancelFunc{},
	}
	b.link = b.newLink()
	return b
}

// newLink returns a client for requests to members, with connections of its own.
func (b *boundary) newLink() *link.Client {
	dial := func(ctx context.Context, addr string) (net.Conn, error) { return b.dial(ctx, addr, port.Front) }
	return link.NewClient(dial, b.log.Named("link"))
}

// run keeps the members and the certificate up to date until ctx ends. Then it closes
// all connections.
func (b *boundary) run(ctx context.Context) {
	b.addMembers(ctx, b.initialAddresses())
	b.work.Go(func() { b.reportRejections(ctx) })
	tick := time.NewTicker(pollInterval)
	defer tick.Stop()
	for ctx.Err() == nil {
		select {
		case <-tick.C:
			b.updateMembers(ctx)
			b.closeIdleStreams()
			if err := b.updateCertificate(ctx); err != nil {
				b.log.Warn("updating the certificate failed, will retry",
					"expires", b.identity.current().Cert.Leaf.NotAfter, "error", err)
			}
		case <-ctx.Done():
		}
	}
	b.work.Wait()
	b.link.Close()
	b.mu.Lock()
	for _, m := range b.members {
		m.remove()
	}
	b.mu.Unlock()
	b.close()
}

// initialAddresses returns the configured members, and those that were known when the
// front end ran last.
func (b *boundary) initialAddresses() []string {
	if b.cfg.Only || len(b.identity.Members) == 0 {
		return b.cfg.Members
	}
	return append(slices.Clone(b.cfg.Members), b.identity.Members...)
}

// addMembers starts to poll the members at these addresses, unless they are known.
func (b *boundary) addMembers(ctx context.Context, addrs []string) {
	b.mu.Lock()
	defer b.mu.Unlock()
	for _, addr := range addrs {
		if b.members[addr] != nil {
			continue
		}
		m := newMember(b, addr)
		pollCtx, stop := context.WithCancel(ctx)
		b.members[addr] = m
		b.stopPoll[addr] = stop
		b.work.Go(func() { b.pollMember(pollCtx, m) })
	}
}

// pollMember asks a member for its state until ctx ends. It logs when the member
// begins or ceases to accept mail.
func (b *boundary) pollMember(ctx context.Context, m *member) {
	polled, wasReady := false, false
	for ctx.Err() == nil {
		begun := time.Now()
		var self protocol.Frontend
		if b.problems != nil {
			self.Problems = b.problems()
		}
		s, err := protocol.StateMethod.Call(ctx, withTimeout(b.link, pollTimeout), m.addr, self)
		if ctx.Err() != nil {
			return
		}
		m.update(s, err, time.Now())
		if err == nil {
			b.messageSizeMax.Store(s.SizeMax)
		}
		err = m.checkReady(time.Now())
		ready := err == nil
		if !polled || ready != wasReady {
			b.logReadiness(m, err)
		}
		polled = true
		wasReady = ready
		select {
		case <-time.After(max(pollInterval-time.Since(begun), pollInterval/4)):
		case <-ctx.Done():
		}
	}
}

func (b *boundary) logReadiness(m *member, err error) {
	if err == nil {
		b.log.Info("member accepts mail", "member", m.name(), "address", m.addr)
		return
	}
	b.log.Warn("member accepts no mail", "member", m.name(), "address", m.addr, "reason", reasonText(err))
}

// updateMembers adds new members of the boundary and removes former ones, as reported
// by the members that answer. If none answers, it tries the initial addresses again.
// With cfg.Only, the configured list of members is final.
func (b *boundary) updateMembers(ctx context.Context) {
	if b.cfg.Only {
		return
	}
	reported := map[string]bool{}
	for _, m := range b.sortedMembers() {
		m.mu.Lock()
		if m.err == nil {
			for _, addr := range m.state.Members {
				reported[addr] = true
			}
		}
		m.mu.Unlock()
	}
	if len(reported) == 0 {
		b.addMembers(ctx, b.initialAddresses())
		return
	}
	addrs := slices.Sorted(maps.Keys(reported))
	b.addMembers(ctx, addrs)
	b.mu.Lock()
	for addr, m := range b.members {
		if !reported[addr] {
			b.stopPoll[addr]()
			delete(b.members, addr)
			delete(b.stopPoll, addr)
			m.remove()
		}
	}
	b.mu.Unlock()
	b.identity.saveMembers(addrs, b.log)
}

// closeIdleStreams closes the streams (SMTP connections to members) that were not used for idleTimeout.
func (b *boundary) closeIdleStreams() {
	for _, m := range b.sortedMembers() {
		m.mu.Lock()
		m.closeIdle(idleTimeout)
		m.mu.Unlock()
	}
}

// sortedMembers returns the members in the order of their addresses.
func (b *boundary) sortedMembers() []*member {
	b.mu.Lock()
	defer b.mu.Unlock()
	return slices.SortedFunc(maps.Values(b.members), func(a, b *member) int { return strings.Compare(a.addr, b.addr) })
}

// chooseMember returns a member that accepts mail and is not in exclude. It prefers
// members of the front end's site. Of two random ones it takes the one with fewer open
// transactions: if all front ends took the least busy member, they would all take the
// same one.
//
// A member that is full (its queue or disk is nearly full) is the last resort. It rejects new
// messages, but still answers requests. If there is no member, the error is the reply for the client.
func (b *boundary) chooseMember(exclude []*member) (*member, error) {
	var sameSite, otherSite, full []*member
	var reasons []string
	now := time.Now()
	for _, m := range b.sortedMembers() {
		switch err := m.checkReady(now); {
		case err != nil:
			reasons = append(reasons, m.name()+": "+reasonText(err))
		case slices.Contains(exclude, m):
		case m.isFull():
			full = append(full, m)
		case b.site != "" && m.site() == b.site:
			sameSite = append(sameSite, m)
		default:
			otherSite = append(otherSite, m)
		}
	}
	candidates := sameSite
	if len(candidates) == 0 {
		candidates = otherSite
	}
	if len(candidates) == 0 {
		candidates = full
	}
	switch len(candidates) {
	case 0:
		b.log.Debug("no member accepts mail", "reasons", reasons)
		return nil, reply.NoMember.Reply()
	case 1:
		return candidates[0], nil
	}
	i := rand.IntN(len(candidates))
	j := (i + 1 + rand.IntN(len(candidates)-1)) % len(candidates) // any index except i
	if candidates[j].load() < candidates[i].load() {
		return candidates[j], nil
	}
	return candidates[i], nil
}

// reasonText returns the text of a reply without its codes, or the text of another
// error.
func reasonText(err error) string {
	var r *mail.Reply
	if errors.As(err, &r) {
		return r.Text
	}
	return err.Error()
}

// timedCaller limits the time of each call.
type timedCaller struct {
	link    *link.Client
	timeout time.Duration
}

func withTimeout(l *link.Client, timeout time.Duration) link.Caller {
	return timedCaller{link: l, timeout: timeout}
}

func (c timedCaller) Call(ctx context.Context, addr string, kind byte, body []byte) ([]byte, error) {
	ctx, cancel := context.WithTimeout(ctx, c.timeout)
	defer cancel()
	return c.link.Call(ctx, addr, kind, body)
}
