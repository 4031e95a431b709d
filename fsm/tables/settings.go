package tables

import (
	"fmt"
	"iter"
	"slices"

	"mailraft/fsm/params"
	"mailraft/internal/mail"
)

// Settings is a cache of the rows that nearly every log entry and SMTP command
// needs, which saves decoding them each time. Writing any of those rows clears
// Tables.CachedSettings, and package fsm reloads it. Callers share a Settings
// and must not modify it.
type Settings struct {
	Params    params.Params
	Boundary  Boundary
	Members   []Member        // sorted by ID
	Suspended []mail.QueueKey // suspended queues; may include mail.EveryQueue
	// Lookups caches lookups in the recipient directory. Unlike the other
	// fields, it's filled on demand, and does its own locking.
	Lookups directoryCache
}

// Settings returns t.CachedSettings if it's set. Otherwise it loads the
// settings, without caching them.
func (t Tables) Settings() *Settings {
	if t.CachedSettings != nil {
		return t.CachedSettings
	}
	s := &Settings{Params: t.readParams()}
	s.Boundary, _ = t.Boundary()
	s.Members = slices.Collect(t.Members())
	for stop := range t.Suspensions() {
		s.Suspended = append(s.Suspended, stop.Key)
	}
	return s
}

// Member returns the member with the given ID, or nil if there isn't one.
func (s *Settings) Member(id mail.MemberID) *Member {
	i := slices.IndexFunc(s.Members, func(m Member) bool { return m.ID == id })
	if i < 0 {
		return nil
	}
	return &s.Members[i]
}

// IsSuspended reports whether delivery from queue is suspended.
func (s *Settings) IsSuspended(queue mail.QueueKey) bool {
	return slices.ContainsFunc(s.Suspended, func(suspended mail.QueueKey) bool { return suspended.Covers(queue) })
}

// Holds reports whether a lane's queue or application is suspended.
func (s *Settings) Holds(l Lane) bool {
	return s.IsSuspended(l.Queue) || s.HoldsApplication(l.Application)
}

// HoldsApplication reports whether the named application itself is suspended.
func (s *Settings) HoldsApplication(name string) bool {
	return name != "" && len(s.Suspended) > 0 && slices.Contains(s.Suspended, mail.QueueApplication.Key(name))
}

// IsVoter reports whether the member votes in Raft elections.
func (s *Settings) IsVoter(id mail.MemberID) bool { return slices.Contains(s.Boundary.Voters, id) }

// CanShadow reports whether m can be the shadow server for primary's messages.
// It must be a different member, be running, and be at a site that
// shadow-message-preference allows. A member that's receiving a message waits
// for such a member to store the content, because the Accept command is
// rejected without one.
//
// A member that's being drained isn't in service, but still qualifies as long
// as it's a voter. Otherwise, a cluster could have a quorum and yet be unable
// to accept mail. Callers should only use such a member as a last resort.
func (s *Settings) CanShadow(m *Member, primary mail.MemberID) bool {
	isDrainedVoter := m.Up && m.Draining && !m.IsRetired() && s.IsVoter(m.ID)
	// The exception is when one of only two voters is being drained for removal
	// (m.Leaving). There's nowhere to move its shadow messages, so if it kept
	// getting new ones, it could never leave.
	isLeavingPair := m.Leaving && len(s.Boundary.Voters) == 2
	isAvailable := m.InService() || isDrainedVoter && !isLeavingPair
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

// SameSite reports whether m and other are at the same site. It returns false
// if other isn't a member.
func (s *Settings) SameSite(m *Member, other mail.MemberID) bool {
	o := s.Member(other)
	return o != nil && m.Site == o.Site
}

// Params returns the cluster's parameters, using defaults for those that aren't set.
func (t Tables) Params() params.Params {
	if t.CachedSettings != nil {
		return t.CachedSettings.Params
	}
	return t.readParams()
}

func (t Tables) readParams() params.Params {
	p := params.Defaults
	k := Tab(tabParam)
	for pk, v := range t.ScanPrefix(k) {
		d, ok := params.Lookup(string(pk[len(k):]))
		if !ok {
			continue // set by a newer version
		}
		if err := d.Set(&p, string(v)); err != nil {
			t.Fatal(fmt.Errorf("read parameters: %w", err))
		}
	}
	return p
}

// PutParam sets a parameter. value must be in canonical form.
func (t *Tx) PutParam(name, value string) { t.Set(Tab(tabParam).Text(name), []byte(value)) }

// DeleteParam resets a parameter to its default.
func (t *Tx) DeleteParam(name string) { t.Delete(Tab(tabParam).Text(name)) }

// Suspension records that an administrator has suspended delivery to a destination.
type Suspension struct {
	Key    mail.QueueKey `cbor:"1,keyasint" json:"destination"` // mail.EveryQueue means all destinations
	Reason string        `cbor:"2,keyasint,omitempty" json:"reason"`
	By     string        `cbor:"3,keyasint,omitempty" json:"by"`
	At     mail.Time     `cbor:"4,keyasint" json:"at"`
}

// Suspensions iterates over the suspended destinations.
func (t Tables) Suspensions() iter.Seq[Suspension] { return Rows[Suspension](t, Tab(tabSuspension)) }

// PutSuspension suspends delivery to the destination s.Key.
func (t *Tx) PutSuspension(s Suspension) { t.Put(Tab(tabSuspension).Text(string(s.Key)), s) }

// DeleteSuspension resumes delivery to destination, and reports whether it was
// suspended.
func (t *Tx) DeleteSuspension(destination mail.QueueKey) bool {
	k := Tab(tabSuspension).Text(string(destination))
	found := t.Has(k)
	if found {
		t.Delete(k)
	}
	return found
}
