package resubmit

import (
	"cmp"
	"maps"
	"slices"
	"time"

	"mailraft/internal/mail"
)

// Here the leader notices that the active copy of a mailbox database may have stopped storing mail.
// Members report signs: when the copy last stored a delivery, and which ones it has refused since.
// Refusals prove nothing, because one broken mailbox or a stranger can cause them. So they only make
// the leader ask all members to send a test message (storetest.go), and that decides.
//
// Three things follow from refusals that are newer than the last stored delivery:
//
//   - The database becomes a suspect (Suspects), which means that the members must send test messages. This
//     ends when a member reports that its message was stored, or had an unclear result.
//   - If a refusal is temporary, or the test message is refused, there is a Suspicion, which the status shows to
//     the operator. Permanent refusals alone cause only a test.
//   - The inquiry, the leader's record of both, starts a pause before the next test.

// The pause between two tests of an active copy doubles, so that strangers cannot cause many test messages.
const (
	testPauseMin   = 15 * time.Second
	testPauseMax   = 15 * time.Minute
	testPauseReset = time.Hour // without a test, after which the pause is short again
)

// Suspicion describes an active copy that has refused mail, and has stored none since then.
type Suspicion struct {
	Since            mail.Time // zero: there is no suspicion
	Text             string    // the last refusal
	SeveralMailboxes bool      // it has deferred the mail of several mailboxes
	TestRefused      bool      // a majority of the members finds that it refuses the test message
}

// inquiry is what the leader remembers about the refusals of the active copy of a database.
type inquiry struct {
	Suspicion
	activation uint64
	storedAt   mail.Time // when the copy last stored a message, or was activated
	testing    bool      // the members are asked to send a test message
	// Refusals for one mailbox and for several have separate pauses, so that one broken mailbox does
	// not delay the test after a failure of the whole server.
	forOne, forSeveral testPause
}

type testPause struct {
	last   time.Time // of a test
	length time.Duration
}

// tryTest reports whether the pause is over. If it is, the next one begins.
func (p *testPause) tryTest() bool {
	waited := time.Since(p.last)
	if waited < p.length {
		return false
	}
	p.last = time.Now()
	p.length = min(2*p.length, testPauseMax)
	if waited >= testPauseReset {
		p.length = testPauseMin
	}
	return true
}

// updateInquiry combines the signs of all members about the active copy of a database, and decides
// whether the members test it.
func (m *Manager) updateInquiry(s *State, d *Database) {
	m.mu.Lock()
	defer m.mu.Unlock()
	active := d.copy(d.Active)
	now := time.Now()
	if active == nil {
		return
	}

	inq := m.inquiries[d.Name]
	if inq == nil || inq.activation != d.Activation {
		inq = &inquiry{activation: d.Activation, storedAt: d.Since}
		m.inquiries[d.Name] = inq
	}

	var signs []mail.StorageSign
	for _, v := range m.votes[copyKey{database: d.Name, copy: d.Active}] {
		if !v.isCurrent(s, active, now) {
			continue
		}
		signs = append(signs, v.Signs...)
		if v.Test == TestStored {
			signs = append(signs, mail.StorageSign{At: s.Now, Stored: true})
		}
		if v.Test == TestStored || v.Test == TestUnclear {
			inq.testing = false
		}
	}

	found := m.countVotes(s, d.Name, active, now)
	inq.TestRefused = found.storesNothing
	hasRefusals := inq.weighSigns(signs, s.Now)
	inq.Text = cmp.Or(inq.Text, found.text)

	// Refusals start a test, unless it is too soon after the last one.
	pause := &inq.forOne
	if inq.SeveralMailboxes {
		pause = &inq.forSeveral
	}
	if hasRefusals && !inq.testing {
		inq.testing = pause.tryTest()
	}
}

// weighSigns updates the suspicion. It reports whether the copy has refused mail since it last stored some.
func (inq *inquiry) weighSigns(signs []mail.StorageSign, now mail.Time) (hasRefusals bool) {
	// Mail that was stored ends the suspicion, and makes all earlier refusals irrelevant.
	for _, sign := range signs {
		if sign.Stored && sign.At > inq.storedAt {
			inq.storedAt = sign.At
			inq.Since = 0
		}
	}

	deferred := map[string]bool{} // by mailbox
	var latest mail.StorageSign
	for _, sign := range signs {
		if sign.Stored || sign.At < inq.storedAt {
			continue
		}
		hasRefusals = true
		if sign.Permanent {
			continue
		}
		deferred[sign.Mailbox] = true
		if sign.At >= latest.At {
			latest = sign
		}
	}

	inq.Text = mail.CleanText(latest.Text, textMax)
	inq.SeveralMailboxes = len(deferred) > 1
	if len(deferred) == 0 && !inq.TestRefused {
		inq.Since = 0
	} else if inq.Since == 0 {
		inq.Since = now
	}
	return hasRefusals
}

// Suspects returns the sorted names of the databases whose active copy the members must test.
func (m *Manager) Suspects() []string {
	m.mu.Lock()
	defer m.mu.Unlock()
	names := slices.Sorted(maps.Keys(m.inquiries))
	return slices.DeleteFunc(names, func(name string) bool { return !m.inquiries[name].testing })
}

// Suspicions returns by database the active copies that seem to store no mail.
func (m *Manager) Suspicions() map[string]Suspicion {
	m.mu.Lock()
	defer m.mu.Unlock()
	all := map[string]Suspicion{}
	for name, q := range m.inquiries {
		if q.Since != 0 {
			all[name] = q.Suspicion
		}
	}
	return all
}
