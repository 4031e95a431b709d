package console

import (
	"context"
	"errors"
	"net/url"
	"slices"
	"sync"
	"time"

	"mailraft/admin/api"
)

// members are the members of the boundary that the console can ask. The console is needed most while members
// fail, so it must not depend on one of them. It asks the first member of the list, and moves that member to the
// end when it does not reply.
type members struct {
	open func(address string) *api.Client

	mu    sync.Mutex
	list  []*api.Client   // guarded by mu
	known map[string]bool // guarded by mu; addresses that were added
}

const (
	replyTime  = 5 * time.Second  // for a member that answers from its state
	searchTime = 30 * time.Second // for requests that search or plan
)

func (m *members) all() []*api.Client {
	m.mu.Lock()
	defer m.mu.Unlock()
	return slices.Clone(m.list)
}

func (m *members) first() *api.Client { return m.all()[0] }

// role returns the role of the console's certificate, which any member that has replied knows. The Unix socket of a
// member gives the same rights as the role client.
func (m *members) role() api.TokenRole {
	for _, c := range m.all() {
		if role := c.Role(); role != "" {
			return role
		}
	}
	return api.TokenClient
}

// isHelpdesk reports whether the pages are for a helpdesk, which has no shell and cannot operate the boundary. The
// pages then leave out the actions that the role forbids. The members enforce the role.
func (m *members) isHelpdesk() bool { return m.role() == api.TokenHelpdesk }

// skip moves the unreachable member c to the end of the list, unless another request has done so already.
func (m *members) skip(c *api.Client) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.list[0] == c {
		m.list = append(m.list[1:], c)
	}
}

// prefer makes a member the first one.
func (m *members) prefer(c *api.Client) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if i := slices.Index(m.list, c); i > 0 {
		m.list = slices.Concat([]*api.Client{c}, m.list[:i], m.list[i+1:])
	}
}

// learn adds the members of the boundary, so that the console continues when all members that it was given are
// down. It leaves out the witness, which cannot show the content of messages.
func (m *members) learn(list []api.MemberInfo) {
	if m.open == nil {
		return
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, member := range list {
		if member.State != api.MemberRetired && !member.Witness && !m.known[member.Address] {
			m.known[member.Address] = true
			m.list = append(m.list, m.open(member.Address))
		}
	}
}

// read sends a GET request to the first member, and then to each next member as long as they are unreachable. Each
// member has the time limit to reply.
func read[T any](r *pageRequest, limit time.Duration, path string, q url.Values) (doc T, err error) {
	for range r.members.all() {
		client := r.members.first()
		ctx, cancel := context.WithTimeout(r.Context(), limit)
		err = client.Get(ctx, path, q, &doc)
		cancel()
		if !errors.Is(err, api.ErrUnreachable) {
			break
		}
		r.members.skip(client)
	}
	return doc, err
}

// send sends a POST request to the first member. It does not try another member, because the first member may
// have carried out the request.
func send[T any](r *pageRequest, path string, body any) (reply T, err error) {
	ctx, cancel := context.WithTimeout(r.Context(), searchTime)
	defer cancel()
	err = r.members.first().Post(ctx, path, nil, body, &reply)
	return reply, err
}

// statusAge is how long a status is reused, so that several open pages cost a member no more than one page.
const statusAge = 900 * time.Millisecond

func (r *pageRequest) recentStatus() (api.Status, error) {
	return r.status.get(statusAge, func() (api.Status, error) {
		q := url.Values{"recent": {"true"}}
		st, err := read[api.Status](r, replyTime, "/v1/status", q)
		if err != nil {
			return st, err
		}
		r.members.learn(st.Members)
		if st.Member.Leader == 0 {
			st = r.findLeader(st, q)
		}
		return st, nil
	})
}

// findLeader asks the other members after the first member has replied without a leader. They still have a leader
// if only the first member is disconnected. findLeader returns the status of the member that is asked from now on.
func (r *pageRequest) findLeader(st api.Status, q url.Values) api.Status {
	ctx, cancel := context.WithTimeout(r.Context(), time.Second)
	defer cancel()

	var found sync.Once
	var asked sync.WaitGroup
	for _, client := range r.members.all()[1:] {
		asked.Go(func() {
			var other api.Status
			if err := client.Get(ctx, "/v1/status", q, &other); err != nil || other.Member.Leader == 0 {
				return
			}
			found.Do(func() {
				st = other
				r.members.prefer(client)
			})
		})
	}

	asked.Wait()
	return st
}

// recent keeps the last reply of a member for a short time.
type recent[T any] struct {
	mu    sync.Mutex
	at    time.Time
	value T
}

// get returns the last value if it is not older than age. Otherwise it loads a new one, once for all callers
// that wait.
func (r *recent[T]) get(age time.Duration, load func() (T, error)) (T, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if time.Since(r.at) < age {
		return r.value, nil
	}
	value, err := load()
	if err == nil {
		r.value, r.at = value, time.Now()
	}
	return value, err
}

// read returns the reply to a GET request, which may be as old as age. It is empty if the certificate does not allow the request.
func (r *recent[T]) read(request *pageRequest, age time.Duration, path string, q url.Values) (T, error) {
	return r.get(age, func() (T, error) {
		doc, err := read[T](request, replyTime, path, q)
		return doc, ignoreForbidden(err)
	})
}
