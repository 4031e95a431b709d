package console

import (
	"context"
	"encoding/json"
	"errors"
	"net/url"
	"slices"
	"sync"
	"time"

	"mailraft/admin/api"
)

// memberPool holds API clients for the members that the console can use. The
// console matters most during an outage, so it can't depend on any one member.
// Requests go to the first client in the list, which moves to the back if a
// read finds its member unreachable.
//
// The list starts out as Config.Clients, which is never empty, and clients are
// never removed. An initial member gets a second client when it's discovered.
type memberPool struct {
	// open returns a client for a newly discovered member. If it's nil, the
	// pool never grows.
	open func(address string) *api.Client

	mu      sync.Mutex
	clients []*api.Client   // guarded by mu
	known   map[string]bool // guarded by mu; addresses added by addDiscovered
}

const (
	readTimeout   = 5 * time.Second  // for reads that a member serves directly from its state
	searchTimeout = 30 * time.Second // for searches and dry runs
	changeTimeout = 5 * time.Minute  // a switchover has two phases of up to two minutes each
)

func (m *memberPool) all() []*api.Client {
	m.mu.Lock()
	defer m.mu.Unlock()
	return slices.Clone(m.clients)
}

func (m *memberPool) first() *api.Client { return m.all()[0] }

// role returns the role of the console's certificate, as reported by any member
// that has responded. If none has reported one, it returns api.TokenClient.
// That's also what a connection over a member's Unix socket gets.
func (m *memberPool) role() api.TokenRole {
	for _, c := range m.all() {
		if role := c.Role(); role != "" {
			return role
		}
	}
	return api.TokenClient
}

// isHelpdesk reports whether the console has the helpdesk role. Helpdesk users
// have no shell and can't operate the cluster, so pages hide the actions they
// aren't allowed to take. Enforcement is up to the members.
func (m *memberPool) isHelpdesk() bool { return m.role() == api.TokenHelpdesk }

// demote moves the unreachable client c to the back of the list, unless a
// concurrent request already has.
func (m *memberPool) demote(c *api.Client) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.clients[0] == c {
		m.clients = append(m.clients[1:], c)
	}
}

// promote moves c to the front of the list.
func (m *memberPool) promote(c *api.Client) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if i := slices.Index(m.clients, c); i > 0 {
		m.clients = slices.Concat([]*api.Client{c}, m.clients[:i], m.clients[i+1:])
	}
}

// addDiscovered adds a client for each member in list that it hasn't seen
// before, so the console keeps working if all of its initial members go down.
// It skips retired members, and also witnesses, which are there to vote and
// can't serve message content.
func (m *memberPool) addDiscovered(list []api.MemberInfo) {
	if m.open == nil {
		return
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, member := range list {
		if member.State != api.MemberRetired && !member.Witness && !m.known[member.Address] {
			m.known[member.Address] = true
			m.clients = append(m.clients, m.open(member.Address))
		}
	}
}

// read sends a GET request to the API and decodes the response. If a member is
// unreachable, it tries the next one. The timeout applies to each attempt.
func read[T any](r *pageRequest, timeout time.Duration, path string, q url.Values) (doc T, err error) {
	for range r.members.all() {
		client := r.members.first()
		ctx, cancel := context.WithTimeout(r.Context(), timeout)
		err = client.Get(ctx, path, q, &doc)
		cancel()
		if !errors.Is(err, api.ErrUnreachable) {
			break
		}
		r.members.demote(client)
	}
	return doc, err
}

// send sends a POST request to the first member and decodes the response. It
// never retries on another member, because the change may already have been
// applied. It saves the response in r.last, so that no dialog can omit its warnings.
func send[T any](r *pageRequest, path string, body any) (resp T, err error) {
	timeout := changeTimeout
	if r.isPreview() {
		timeout = searchTimeout
	}
	ctx, cancel := context.WithTimeout(r.Context(), timeout)
	defer cancel()

	var raw json.RawMessage
	if err := r.members.first().Post(ctx, path, nil, body, &raw); err != nil {
		return resp, err
	}

	r.last = dryRun{}
	err = errors.Join(json.Unmarshal(raw, &resp), json.Unmarshal(raw, &r.last))
	if r.last.Plan != nil {
		r.last.Warnings = append(r.last.Warnings, r.last.Plan.Shortcomings()...)
	}
	return resp, err
}

// statusTTL is how long the status is cached. All requests share the Console's
// cache, so several open pages put no more load on a member than one.
const statusTTL = 900 * time.Millisecond

// cachedStatus returns the cluster's status, preferably from a member that's in
// contact with a leader, since any other member's status may be stale.
func (r *pageRequest) cachedStatus() (api.Status, error) {
	return r.status.get(statusTTL, func() (api.Status, error) {
		// "recent" lets the member reuse queue counts that are up to a minute old.
		q := url.Values{"recent": {"true"}}
		st, err := read[api.Status](r, readTimeout, "/v1/status", q)
		if err != nil {
			return st, err
		}
		r.memberName.Store(&st.Member.Name)
		r.members.addDiscovered(st.Members)
		if st.Member.Leader == 0 {
			st = r.findMemberWithLeader(st, q)
		}
		return st, nil
	})
}

// findMemberWithLeader looks for a better status than st, in which the first
// member reported that it has no leader. That member may just be partitioned
// from the rest, so the others are queried in parallel. If one of them has a
// leader, it moves to the front of the pool and its status is returned.
// Otherwise the result is st.
func (r *pageRequest) findMemberWithLeader(st api.Status, q url.Values) api.Status {
	ctx, cancel := context.WithTimeout(r.Context(), time.Second)
	defer cancel()

	var found sync.Once
	var wg sync.WaitGroup
	for _, client := range r.members.all()[1:] {
		wg.Go(func() {
			var other api.Status
			if err := client.Get(ctx, "/v1/status", q, &other); err != nil || other.Member.Leader == 0 {
				return
			}
			found.Do(func() {
				st = other
				r.members.promote(client)
			})
		})
	}

	wg.Wait()
	return st
}

// cache briefly holds a single API response. The zero value is an empty cache,
// and it's safe for concurrent use.
type cache[T any] struct {
	mu       sync.Mutex
	loadedAt time.Time
	value    T
}

// get returns the cached value if it's newer than ttl, and otherwise calls load
// to refresh it. Concurrent callers wait for that call and share its value.
// Errors aren't cached.
func (r *cache[T]) get(ttl time.Duration, load func() (T, error)) (T, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if time.Since(r.loadedAt) < ttl {
		return r.value, nil
	}
	value, err := load()
	if err == nil {
		r.value, r.loadedAt = value, time.Now()
	}
	return value, err
}

// read returns the response to a GET request, cached for up to ttl. If the
// certificate doesn't permit the request, it returns the zero value and no
// error.
func (r *cache[T]) read(req *pageRequest, ttl time.Duration, path string, q url.Values) (T, error) {
	return r.get(ttl, func() (T, error) {
		doc, err := read[T](req, readTimeout, path, q)
		return doc, ignoreForbidden(err)
	})
}
