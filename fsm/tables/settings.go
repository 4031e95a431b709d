package tables

import (
	"fmt"
	"iter"
	"slices"

	"mailraft/fsm/params"
	"mailraft/internal/mail"
)

// Settings caches the rows that nearly every log entry and every SMTP command needs, so that they are not
// decoded each time. They are read once, and again after one of them has changed. All callers share them
// and must not change them.
type Settings struct {
	Params   params.Params
	Boundary Boundary
	Members  []Member        // by id
	Stopped  []mail.QueueKey // suspended queues, or mail.EveryQueue
	Names    directoryCache
}

// Settings returns the cached settings, or reads them.
func (t Tables) Settings() *Settings {
	if t.CachedSettings != nil {
		return t.CachedSettings
	}
	s := &Settings{Params: t.readParams()}
	s.Boundary, _ = t.Boundary()
	s.Members = slices.Collect(t.Members())
	for stop := range t.Suspensions() {
		s.Stopped = append(s.Stopped, stop.Key)
	}
	return s
}

// Member returns a member, or nil if there is none.
func (s *Settings) Member(id mail.MemberID) *Member {
	i := slices.IndexFunc(s.Members, func(m Member) bool { return m.ID == id })
	if i < 0 {
		return nil
	}
	return &s.Members[i]
}

// IsSuspended reports whether the delivery of the mail in a queue is suspended.
func (s *Settings) IsSuspended(queue mail.QueueKey) bool {
	return slices.ContainsFunc(s.Stopped, func(stopped mail.QueueKey) bool { return stopped.Covers(queue) })
}

// Voter reports whether the member has a vote.
func (s *Settings) Voter(id mail.MemberID) bool { return slices.Contains(s.Boundary.Voters, id) }

// CanShadow reports whether a member can be the shadow server for messages that the primary server delivers: it is
// another running member, and shadow-message-preference allows its site. Uploads wait for such a member to store the
// content, because Accept is refused without one.
//
// A drained member counts as long as it votes, so that a working quorum can accept mail. It is only the
// last resort: callers prefer members that are in service.
func (s *Settings) CanShadow(m *Member, primary mail.MemberID) bool {
	isDrainedVoter := m.Up && m.Draining && m.Retired == 0 && s.Voter(m.ID)
	// If one of two voters leaves, no other member can take its shadow messages. New mail would keep it from ever leaving.
	leavesAPair := m.Leaving && len(s.Boundary.Voters) == 2
	isAvailable := m.InService() || isDrainedVoter && !leavesAPair
	if m.ID == primary || !isAvailable {
		return false
	}
	switch s.Params.ShadowMessagePreference {
	case params.LocalOnly:
		return s.SameSite(m, primary)
	case params.RemoteOnly:
		return !s.SameSite(m, primary)
	}
	return true
}

// SameSite reports whether a member is at the site of the other one.
func (s *Settings) SameSite(m *Member, other mail.MemberID) bool {
	o := s.Member(other)
	return o != nil && m.Site == o.Site
}

// Params returns the parameters of the boundary, with defaults for those that were
// not set.
func (t Tables) Params() params.Params {
	if t.CachedSettings != nil {
		return t.CachedSettings.Params
	}
	return t.readParams()
}

func (t Tables) readParams() params.Params {
	p := params.Standard
	k := Tab(tabParam)
	for pk, v := range t.ScanPrefix(k) {
		d, ok := params.FindParameter(string(pk[len(k):]))
		if !ok {
			continue // a newer version has set it
		}
		if err := d.Set(&p, string(v)); err != nil {
			t.Fatal(fmt.Errorf("read parameters: %w", err))
		}
	}
	return p
}

// PutParam sets a parameter to a value in its canonical form.
func (t *Tx) PutParam(name, value string) { t.Set(Tab(tabParam).Text(name), []byte(value)) }

// DeleteParam sets a parameter to its default.
func (t *Tx) DeleteParam(name string) { t.Delete(Tab(tabParam).Text(name)) }

// Suspension is an operator's order not to deliver to a destination.
type Suspension struct {
	Key    mail.QueueKey `cbor:"1,keyasint" json:"destination"` // "" means all destinations
	Reason string        `cbor:"2,keyasint,omitempty" json:"reason"`
	By     string        `cbor:"3,keyasint,omitempty" json:"by"`
	At     mail.Time     `cbor:"4,keyasint" json:"at"`
}

// Suspensions iterates over the suspended destinations.
func (t Tables) Suspensions() iter.Seq[Suspension] { return Rows[Suspension](t, Tab(tabQueueStop)) }

// PutSuspension suspends a destination.
func (t *Tx) PutSuspension(s Suspension) { t.Put(Tab(tabQueueStop).Text(string(s.Key)), s) }

// DeleteSuspension resumes a destination. It returns false if that was not suspended.
func (t *Tx) DeleteSuspension(destination mail.QueueKey) bool {
	k := Tab(tabQueueStop).Text(string(destination))
	found := t.Has(k)
	if found {
		t.Delete(k)
	}
	return found
}
