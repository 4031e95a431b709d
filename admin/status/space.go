package status

import (
	"fmt"
	"slices"
	"strings"

	"mailraft/admin/api"
	"mailraft/fsm/tables"
	"mailraft/internal/mail"
	"mailraft/internal/phrase"
)

// As a member's disk fills up, it first defers mail from the SMTP clients that
// are using the most space, so that one flood can't block everyone else. Once
// space is low, an authenticated user or untrusted client is deferred if it has
// stored more than the free space still available to it (see
// mail.Space.ShouldDefer). This file tells the administrator whose mail is
// being deferred and how to free up space.

// diskSpace returns the disk space that a member reported, with Free set to
// api.DiskUnknown if there's no measurement.
//
// The disk's thresholds for medium and high back pressure are amounts of free
// space, so High is smaller than Medium. High is the minimum: with less free
// space than that, the member stops accepting mail altogether.
func diskSpace(m *api.MemberStatus) mail.Space {
	for _, r := range m.Pressure.Resources {
		if r.Name == api.ResourceDisk && !r.Unknown {
			return mail.Space{Free: r.Value, Min: r.High, Medium: r.Medium}
		}
	}
	return mail.Space{Free: api.DiskUnknown}
}

// loadLargestClients returns the value for evaluator.largestClients: the SMTP
// clients and the size of their stored mail, largest first. The list can be
// long, so it returns nil unless some member is low on space.
func loadLargestClients(v *tables.View, reports api.Reports) []tables.Stored {
	for _, report := range reports.ByMember {
		if diskSpace(&report.MemberStatus).IsLow() {
			return v.ClientsBySize()
		}
	}
	return nil
}

// evaluateSpace adds a problem if member m is deferring mail from the largest
// clients or from all untrusted ones. If it's deferring all mail, that's
// reported as back pressure instead. host is m's host, where the suggested
// commands must be run.
func (e *evaluator) evaluateSpace(m *api.MemberStatus, proc process) {
	space := diskSpace(m)
	isAccepted := func(s tables.Stored) bool { return !space.ShouldDefer(s.Client, s.Bytes) }
	deferred := slices.DeleteFunc(slices.Clone(e.largestClients), isAccepted)

	// Part of the free space is reserved for users. When only that is left, the
	// member defers even untrusted clients that haven't stored anything yet. A
	// client is untrusted unless it has authenticated, or its network is
	// allowed to relay or exempt from limits.
	const nothingStored = 0
	defersAllUntrusted := space.ShouldDefer(mail.Client{Kind: mail.UntrustedClient}, nothingStored)
	isDeferring := len(deferred) > 0 || defersAllUntrusted
	if !isDeferring || m.Pressure.Level == api.PressureHigh {
		return
	}

	who := "the largest senders"
	if defersAllUntrusted {
		who = "all senders except your users and listed networks"
	}

	key := m.Name + ": disk space is low, so mail from " + who + " is being deferred"
	headline := fmt.Sprintf("Disk space on %s is low, so mail from %s is being deferred.", m.Name, who)
	e.add(problem{
		key:        key,
		text:       key + phrase.Prefix(": ", describeClients(deferred)),
		headline:   headline,
		acceptance: answerDegraded(unknownStartTime, headline),
		fixes:      e.adviseFullDisk(proc),
	})
}

func describeClients(clients []tables.Stored) string {
	const shown = 3
	var names []string
	for _, s := range clients[:min(len(clients), shown)] {
		names = append(names, fmt.Sprintf("%s (%s)", s.Client.Name, api.FormatBytes(s.Bytes)))
	}
	return strings.Join(names, ", ")
}

// adviseFullWitness suggests fixes for a witness with a full disk.
//
// A witness only stores mail while another member can't, but then keeps it
// for the full hold time. We don't suggest shortening the hold time, because
// the other members would also delete delivered mail that a failover may need.
func (e *evaluator) adviseFullWitness(witness *api.MemberInfo) []fix {
	fixes := []fix{advise("Expand the witness's disk, or delete unrelated files", showDisks).on(hostOf(witness))}

	// The witness may have the only copy of some mail, so only suggest wiping
	// its disk if all other members have responded and have all of their mail.
	mayBeMissingMail := func(m api.MemberInfo) bool { return m.ID != witness.ID && !e.reports[m.ID].HasAllMail() }
	if !slices.ContainsFunc(e.Members, mayBeMissingMail) {
		return append(fixes, e.processOf(witness).adviseReplacing("Or rejoin it with an empty disk, since the other members have its mail"))
	}

	// If too few disks have free space, the administrator may prefer to risk
	// storing mail on a single disk.
	tooFewDisks := countVotersWithSpace(e.Members) < e.Boundary.Holders
	if e.RequiresShadow() && tooFewDisks {
		fixes = append(fixes,
			advise("Or accept mail on a single disk until all members are back",
				"mailraft config set reject-message-on-shadow-failure=false").
				withEffect("That mail will be lost if the disk fails. Revert this setting afterward."))
	}
	return fixes
}

// showDisks includes inodes because a disk that has run out of them counts as full.
const showDisks = "df -h --output=target,size,avail,iavail"

var freeSpace = task{
	systemd: fix{Command: showDisks, Effect: "Mail will be accepted again within seconds."},
	pod: fix{
		Label:   "Expand the pod's volume",
		Command: "kubectl describe pod",
		Effect:  "Shows its volume claim. Raise the claim's size with kubectl edit pvc.",
	},
}

func (e *evaluator) adviseFullDisk(proc process) []fix {
	fixes := []fix{proc.advise("Check disk usage and delete unrelated files", freeSpace)}

	if len(e.largestClients) > 0 {
		largest := e.largestClients[0].Client.Name
		fixes = append(fixes,
			advise("Or purge the largest sender's delivered mail", "mailraft safetynet purge --client", largest).
				withEffect("Shows how much space would be freed and asks for confirmation. The largest senders are "+
					describeClients(e.largestClients)+"."))
	}

	// A database's mail is retained past the hold time during and after an outage.
	for _, kept := range e.SafetyNet.Retained {
		fixes = append(fixes,
			advise("Or purge the mail retained for an outage of "+kept.Database, "mailraft safetynet purge --retained", kept.Database).
				withEffect("Requires confirmation, because a restore may need this mail. A shorter hold time alone doesn't release it."))
	}

	return append(fixes, advise("Or shorten the hold time for all delivered mail",
		"mailraft config set safety-net-hold-time=1d").
		withEffect("Deletes older mail, usually within a minute. That mail can no longer be resubmitted."))
}
