package report

import (
	"fmt"
	"slices"
	"time"

	"mailraft/admin/api"
	"mailraft/fsm/tables"
	"mailraft/internal/limit"
	"mailraft/internal/mail"
	"mailraft/internal/phrase"
	"mailraft/internal/pressure"
	"mailraft/member/config"
	"mailraft/member/peering"
	"mailraft/member/queue"
	"mailraft/smtpd/ingress"
	"mailraft/smtpd/milter"
)

// Checks evaluates the readiness checks that this member must pass to accept
// mail. They're served at /readyz for load balancers and operators. Each failed
// check includes a reason and a suggested command to run.
//
// A witness never accepts mail, so it's exempt from the checks for back
// pressure, for a shadow server, and for holders.
func Checks(cfg *config.Config, q *queue.Queue, greeter *peering.Greeter) []api.Check {
	v := q.State.View()
	defer v.Close()
	// b.Opened is set once the cluster has reached min-voters.
	b, _ := v.Boundary()
	self, _ := v.Member(q.Self)
	free := q.Content.Stats().Free
	load := q.Pressure()
	settings := q.State.Settings()
	worst, _ := load.Worst()

	checks := []api.Check{
		checkQuorum(q.Lease, greeter),
		{
			Name:    api.CheckMinVoters,
			OK:      b.Opened,
			Reason:  fmt.Sprintf("%d of %d voters (min-voters) have joined", len(b.Voters), v.Params().MinVoters),
			Command: "mailraft boundary token",
		},
		{Name: api.CheckMember, OK: self.Up, Reason: "the cluster has marked this member as down", Command: listMembersCommand},
		{
			Name:    api.CheckDisk,
			OK:      free == api.DiskUnknown || free >= cfg.Disk.MinBytes,
			Reason:  fmt.Sprintf("only %d bytes are free in %s (space-min is %s)", free, cfg.Dir, cfg.Disk.MinSpace),
			Command: phrase.ShellCommand("df -h", cfg.Dir),
		},
		{
			Name:     api.CheckPressure,
			OK:       load.Level < pressure.High || self.Witness,
			Reason:   "back pressure is high: " + load.Reason(),
			Resource: worst.Name,
			Command:  "mailraft queue list",
		},
		{
			Name:    api.CheckInService,
			OK:      !q.Stopping() && !self.Draining,
			Reason:  "it is being drained or shut down",
			Command: listMembersCommand,
		},
		{Name: api.CheckIsVoter, OK: settings.IsVoter(q.Self), Reason: "this member is not a voter yet", Command: listMembersCommand},
		{
			Name: api.CheckShadow,
			OK:   canBeShadowed(settings, q.Self) || self.Witness,
			Reason: fmt.Sprintf("no other member can store its messages (shadow-message-preference is %s)",
				settings.Params.ShadowMessagePreference),
			Command: listMembersCommand,
		},
		{
			Name:    api.CheckHolders,
			OK:      self.Witness || !q.Replica.PeersOutOfSpace(),
			Reason:  "the other members that could store its messages are down or full",
			Command: listMembersCommand,
		},
	}
	if b.AwaitsSettings {
		checks = append(checks, api.Check{
			Name:    api.CheckSettings,
			Reason:  "the settings file has not been applied yet",
			Command: "mailraft status", // only the leader knows why; the file itself may be valid
		})
	}

	for i, c := range checks {
		if c.OK { // clear the fields that only apply to failures
			checks[i] = api.Check{Name: c.Name, OK: true}
		}
	}
	return checks
}

const listMembersCommand = "mailraft boundary members"

// checkQuorum checks that this member has a valid lease. The result includes
// the most likely reason for a failure.
func checkQuorum(lease queue.Lease, greeter *peering.Greeter) api.Check {
	c := api.Check{
		Name:    api.CheckQuorum,
		OK:      lease.Valid(),
		Reason:  "no lease: this member cannot reach a quorum or has fallen behind",
		Command: listMembersCommand,
	}
	// The greeter may have a more specific reason. The cluster could have been
	// recovered without this member, which takes an operator to resolve, or the
	// member's disk could have been restored from an old image.
	if why, needsOperator := greeter.Restriction(); needsOperator {
		c.Reason, c.Command = why, "mailraft boundary reinstate --help"
	} else if why != "" {
		c.Reason = "it will not vote until it has caught up: " + why
	}
	return c
}

// canBeShadowed reports whether some member can be the shadow server for
// primary's messages. It also returns true if the parameters don't require a
// shadow server.
func canBeShadowed(s *tables.Settings, primary mail.MemberID) bool {
	return !s.Params.RequiresShadow() ||
		slices.ContainsFunc(s.Members, func(m tables.Member) bool { return s.CanShadow(&m, primary) })
}

// RejectionReason returns the first reason that this member can't accept any
// mail, or nil if it can. Besides the readiness checks, it considers problems
// that affect a ready member: a hung disk, an SMTP port that couldn't be
// opened, a run of deferred or stuck submissions, or an unreachable milter
// that's configured to defer mail while it's away. diskLatency is the current
// write latency.
func RejectionReason(checks []api.Check, milters []*milter.Filter, ports *ingress.Ports, q *queue.Queue,
	diskLatency time.Duration) *api.Check {
	for _, c := range checks {
		if !c.OK {
			return &api.Check{Name: c.Name, Reason: c.Reason, Resource: c.Resource}
		}
	}

	// A milter that's reachable but failing needs more mail to show that it has
	// recovered, so don't turn clients away.
	for _, filter := range milters {
		if f := filter.State(); !f.Reachable && f.DefaultAction == milter.Tempfail {
			reason := fmt.Sprintf("mail filter %s (%s) is not responding: %s", f.Name, f.Address, f.Error)
			return &api.Check{Kind: "unreachable-milter", Subject: f.Name, Reason: reason}
		}
	}

	if why, _ := ports.Closed(); why != "" {
		return &api.Check{Kind: "closed-listeners", Reason: why}
	}
	if diskLatency >= limit.HangThreshold {
		return &api.Check{Kind: "hung-disk", Reason: "its disk is not responding"}
	}
	if reason, defersAll := q.DeferralReason(); defersAll {
		return &api.Check{Kind: "defers-all-mail", Reason: reason}
	}
	return nil
}

// slowWriteThreshold is the write latency at which a disk is reported as slow.
const slowWriteThreshold = 2 * time.Second

// DegradationNotices returns status notices if this member's disk is slow, or
// if it's deferring mail although it's ready. diskLatency is the current write
// latency.
func DegradationNotices(q *queue.Queue, diskLatency time.Duration) (notices []mail.MemberProblem) {
	if diskLatency >= slowWriteThreshold {
		latency := mail.FormatDuration(diskLatency.Round(time.Second))
		notices = append(notices, mail.Problemf("slow-disk", "", "its disk is slow: writes are taking %s", latency))
	}
	if reason, defersAll := q.DeferralReason(); reason != "" && !defersAll {
		notices = append(notices, mail.MemberProblem{Kind: "defers-most-mail", Text: reason})
	}
	if q.DefersForLackOfDomains() {
		notices = append(notices, mail.Problemf("no-domains", "", "is deferring incoming mail, because the directory has no domains").
			WithFixes(mail.Fix{Label: "Add your domains, or import an earlier export", Command: "mailraft directory import FILE"}))
	}
	return notices
}
