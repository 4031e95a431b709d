package report

import (
	"fmt"
	"slices"
	"time"

	"mailraft/admin/api"
	"mailraft/fsm/tables"
	"mailraft/internal/limit"
	"mailraft/internal/mail"
	"mailraft/member/config"
	"mailraft/member/peering"
	"mailraft/member/queue"
	"mailraft/resubmit"
	"mailraft/smtpd/ingress"
	"mailraft/smtpd/milter"
)

// Checks returns the conditions under which this member accepts mail. /readyz shows them to load balancers
// and operators. A check that fails has a reason, and a command with which the operator can continue.
// A witness passes them while it can vote and stand in for a member.
func Checks(cfg *config.Config, q *queue.Queue, greeter *peering.Greeter) []api.Check {
	v := q.State.View()
	defer v.Close()
	b, _ := v.Boundary()
	self, _ := v.Member(q.Self)
	free := q.Content.Stats().Free
	pressure := q.Pressure()
	settings := q.State.Settings()
	worst, _ := pressure.Worst()

	checks := []api.Check{
		checkQuorum(q.Lease, greeter),
		{
			Name:    api.CheckVoters,
			OK:      b.Opened,
			Reason:  fmt.Sprintf("%d of %d voters (min-voters) have joined", len(b.Voters), v.Params().MinVoters),
			Command: "mailraft boundary token",
		},
		{Name: api.CheckMember, OK: self.Up, Reason: "the cluster has marked this member as down", Command: listMembers},
		{
			Name:    api.CheckDisk,
			OK:      free == api.DiskUnknown || free >= cfg.Disk.MinBytes,
			Reason:  fmt.Sprintf("only %d bytes are free in %s (space-min is %s)", free, cfg.Dir, cfg.Disk.SpaceMin),
			Command: mail.ShellCommand("df -h", cfg.Dir),
		},
		{
			Name:     api.CheckPressure,
			OK:       pressure.Level < resubmit.High || self.Witness,
			Reason:   "back pressure is high: " + pressure.Reason(),
			Resource: worst.Name,
			Command:  "mailraft queue list",
		},
		{
			Name:    api.CheckInService,
			OK:      !q.Stopping() && !self.Draining,
			Reason:  "it is being drained or shut down",
			Command: listMembers,
		},
		{Name: api.CheckVoter, OK: settings.Voter(q.Self), Reason: "this member is not a voter yet", Command: listMembers},
		{
			Name: api.CheckShadow,
			OK:   canBeShadowed(settings, q.Self) || self.Witness,
			Reason: fmt.Sprintf("no other member can store its messages (shadow-message-preference is %s)",
				settings.Params.ShadowMessagePreference),
			Command: listMembers,
		},
		{
			Name:    api.CheckHolders,
			OK:      self.Witness || !q.Replica.LacksRoom(),
			Reason:  "the other members that could store its messages are down or full",
			Command: listMembers,
		},
	}

	for i, c := range checks {
		if c.OK { // the other fields describe a failure
			checks[i] = api.Check{Name: c.Name, OK: true}
		}
	}
	return checks
}

const listMembers = "mailraft boundary members"

// checkQuorum checks that this member has a lease, which proves recent contact with a majority. It finds the
// most likely reason if the member has none.
func checkQuorum(lease queue.Lease, greeter *peering.Greeter) api.Check {
	c := api.Check{
		Name:    api.CheckQuorum,
		OK:      lease.Valid(),
		Reason:  "no lease: this member cannot reach a quorum or has fallen behind",
		Command: listMembers,
	}
	// The greeter knows whether this member waits for an operator, or has an older disk and may not vote yet.
	if why, waits := greeter.Limits(); waits {
		c.Reason, c.Command = why, "mailraft boundary reinstate --help"
	} else if why != "" {
		c.Reason = "it will not vote until it has caught up: " + why
	}
	return c
}

// canBeShadowed reports whether the messages of a member can have a shadow server, or need none. They need none if
// shadow servers are switched off, or if the operator accepts mail that has none.
func canBeShadowed(s *tables.Settings, primary mail.MemberID) bool {
	return !s.Params.RequiresShadow() ||
		slices.ContainsFunc(s.Members, func(m tables.Member) bool { return s.CanShadow(&m, primary) })
}

// FindRefusal returns why this member accepts no mail, or nil. A member that is ready may
// still refuse all mail, for example because a mail filter does not answer.
func FindRefusal(checks []api.Check, milters []api.Milter, ports *ingress.Ports, q *queue.Queue, diskDelay time.Duration) *api.Check {
	for _, c := range checks {
		if !c.OK {
			return &api.Check{Name: c.Name, Reason: c.Reason, Resource: c.Resource}
		}
	}

	for _, f := range milters {
		if f.Away && f.WhenAway == milter.Tempfail.String() {
			return &api.Check{Reason: fmt.Sprintf("mail filter %s (%s) is not responding: %s", f.Name, f.Address, f.Error)}
		}
	}

	if why, _ := ports.Closed(); why != "" {
		return &api.Check{Reason: why}
	}
	if diskDelay >= limit.HangTime {
		return &api.Check{Reason: "its disk is not responding"}
	}
	if reason, refusesAll := q.Refusal(); refusesAll {
		return &api.Check{Reason: reason}
	}
	return nil
}

// slowWrite is the time for a write from which a disk is reported as slow.
const slowWrite = 2 * time.Second

// FindHandicaps returns notices about a member that accepts mail only slowly or in part.
func FindHandicaps(q *queue.Queue, diskDelay time.Duration) (notices []string) {
	if diskDelay >= slowWrite {
		notices = append(notices, "its disk is slow: writes are taking "+mail.FormatDuration(diskDelay.Round(time.Second)))
	}
	if reason, refusesAll := q.Refusal(); reason != "" && !refusesAll {
		notices = append(notices, reason)
	}
	return notices
}
