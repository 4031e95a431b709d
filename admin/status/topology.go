package status

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"time"

	"mailraft/admin/api"
	"mailraft/internal/mail"

	"github.com/dustin/go-humanize/english"
)

// This file evaluates how the cluster's topology affects mail. Not every member
// stores every message, so a quorum doesn't guarantee that all mail can be
// delivered or would survive a disk failure.
//
// Mail is stranded if its shard's running members don't have it and can't fetch
// it, so it can only be on a member that's down.

// evaluateShards adds problems for shards whose mail is unavailable or on only
// one disk.
func (e *evaluator) evaluateShards() {
	isSharded := !e.IsUnsharded() // otherwise, the quorum checks cover members that are down or missing
	for _, s := range e.shards {
		// A new member doesn't protect the shard's older mail until it has
		// finished backfilling it.
		backfilled := slices.DeleteFunc(slices.Clone(s.Members), func(m *api.MemberInfo) bool { return e.isBackfilling[m.ID] })

		var p problem
		switch {
		case isSharded && len(s.Running) == 0:
			e.reportShardDown(s)
			continue
		// A draining or drained member is running but not MemberUp. It accepts
		// no new mail, so it needs no second member.
		case isSharded && len(s.Members) == 1 && s.Members[0].State == api.MemberUp:
			p.text = fmt.Sprintf("shard %d has only %s", s.Number, s.Members[0].Name)
			p.fixes = []fix{adviseAddingToShard("Add another member", s.Number)}
		case len(backfilled) == 1 && len(s.Members) > 1:
			p.text = fmt.Sprintf("older mail is only on %s until a new member has copied it", backfilled[0].Name)
		default:
			continue
		}

		p.protection = answerDegraded(unknownStartTime, sentence(p.text))
		e.add(p)
	}
}

// reportShardDown adds a problem for a shard with no running members. It's only
// critical if the shard may hold undelivered mail.
func (e *evaluator) reportShardDown(s api.Shard) {
	p := problem{text: fmt.Sprintf("no member of shard %d is running", s.Number)}

	// A non-voter hasn't started accepting mail yet.
	mayHaveMail := func(m *api.MemberInfo) bool { return isVoter(m.Role) && m.Drained == 0 }
	// Queue.Waiting covers all shards, so the messages may be this shard's.
	mailWaitsForContent := e.Queue.Waiting > 0
	if mailWaitsForContent || slices.ContainsFunc(s.Members, mayHaveMail) {
		effect := "Its mail is waiting for " + cmp.Or(english.WordSeries(namesOf(s.Members), "or"), "missing message content") + "."
		p.critical = true
		p.headline = sentence(p.text) + " " + effect
		p.delivery = answerPartly(fmt.Sprintf("not from shard %d", s.Number), unknownStartTime, effect)
		p.protection = answerDegraded(unknownStartTime, fmt.Sprintf("Do not erase the disks in shard %d; they hold its mail.", s.Number))
	}

	for _, m := range s.Members {
		p.fixes = append(p.fixes, e.adviseRestart(m))
	}
	if len(s.Members) == 0 {
		p.fixes = []fix{adviseAddingToShard("Rejoin its members with their old content directories", s.Number)}
	}
	e.add(p)
}

func adviseAddingToShard(label string, number int) fix {
	a := adviseAddingMember(label)
	a.Command += fmt.Sprint(" --shard ", number)
	return a
}

// detectStranded reports whether a shard has stranded mail. If so, it also
// returns the report of the running member that has failed to fetch the most
// messages (Refill.Unavailable). Nothing is stranded if any running member
// reports that it has all of the shard's mail.
func (e *evaluator) detectStranded(s api.Shard) (worst api.MemberReport, isStranded bool) {
	for _, m := range s.Running {
		// A member that didn't respond has a zero report, which passes neither
		// test below.
		report := e.reports[m.ID]
		if report.HasAllMail() {
			return api.MemberReport{}, false
		}
		if report.Refill.Unavailable > worst.Refill.Unavailable {
			worst = report
		}
	}
	return worst, worst.Refill.Unavailable > 0
}

func (e *evaluator) hasStrandedMail() bool {
	return slices.ContainsFunc(e.shards, func(s api.Shard) bool {
		_, isStranded := e.detectStranded(s)
		return isStranded
	})
}

// evaluateStranded adds a problem if some mail may exist only on members that
// are down. It names all down members, since even one in another shard may have
// acted as a stand-in.
func (e *evaluator) evaluateStranded() {
	var down []string
	var restarts []fix
	for i := range e.Members {
		if m := &e.Members[i]; m.State == api.MemberDown {
			down = append(down, m.Name)
			restarts = append(restarts, e.adviseRestart(m))
		}
	}
	if len(down) == 0 {
		return
	}

	anyDown := english.WordSeries(down, "or")
	warning := "Do not erase the disk on " + anyDown
	for _, s := range e.shards {
		report, isStranded := e.detectStranded(s)
		if !isStranded {
			continue
		}

		messages := english.Plural(int(report.Refill.Unavailable), "message", "" /* plural */)
		cause := fmt.Sprintf("%s is missing %s and cannot find a copy on any running member.", report.Name, messages)
		p := problem{
			critical:   true,
			key:        "some mail may exist only on a member that is down",
			text:       fmt.Sprintf("%s may exist only on %s; do not erase that disk", messages, anyDown),
			headline:   warning + ", which is down. " + cause,
			protection: answerDegraded(unknownStartTime, warning+". It may have the only copy of "+messages+"."),
			fixes:      restarts,
		}
		// Undelivered counts missing content that might belong to queued
		// messages. It's an upper bound, so cap it at the queue size.
		if queued := min(int(report.Refill.Undelivered), e.Queue.Messages); queued > 0 {
			p.delivery = answerDegraded(unknownStartTime, countMessages(queued, "is", "are")+" waiting for content from "+anyDown+".")
		}
		e.add(p)
	}
}

// describeStandIns explains where mail is stored for each shard that's down to
// one running member. It skips shards with stranded mail, which
// evaluateStranded covers. A non-empty result starts with a space so that it
// can be appended to other text.
//
// The cluster must have a quorum. If there's only one shard and it's down to
// one member, the other running voter must therefore be a witness.
func (e *evaluator) describeStandIns() (text string) {
	standIn := "a member of another shard"
	if len(e.shards) == 1 {
		standIn = "the witness"
	}
	for _, s := range e.shards {
		_, isStranded := e.detectStranded(s)
		needsStandIn := len(s.Running) == 1 && len(s.Members) > 1
		if needsStandIn && !isStranded {
			text += fmt.Sprintf(" Some older mail is only on %s. New mail is also stored on %s.", s.Running[0].Name, standIn)
		}
	}
	return text
}

// collectWarnings returns warnings about weaknesses in the topology, full
// mailboxes and routing. Unlike problems, these don't affect the cluster's health.
func (e *evaluator) collectWarnings() []string {
	return slices.Concat(e.witnessSpaceWarnings(), e.locationWarnings(), e.fullMailboxWarnings(),
		e.bounceRouteWarnings(), e.domains.notes(), e.heldMailNotes(), e.backlogNotes(), e.applicationNotes())
}

// witnessSpaceWarnings warns about any witness whose disk would fill up during
// a long member outage. As a stand-in, a witness keeps each message until the
// Safety Net hold time expires.
func (e *evaluator) witnessSpaceWarnings() (warnings []string) {
	if len(e.shards) != 1 {
		return nil // members of other shards are preferred as stand-ins
	}

	for _, m := range e.Members {
		if !m.Witness {
			continue
		}
		if hours, isKnown := e.estimateStorageHours(m.ID); isKnown && hours < e.SafetyNetHoldTime.Hours() {
			warnings = append(warnings, fmt.Sprintf(
				"Witness %s has space for only %s of mail. If %s is down for longer, new mail will be refused.",
				m.Name, english.Plural(int(hours), "hour", ""), english.WordSeries(namesOf(e.shards[0].Members), "or")))
		}
	}
	return warnings
}

// locationWarnings warns about any location, such as a data center, whose
// failure would cost the cluster its quorum. A member's location is its
// optional "site" setting. There's no warning if the voters name only one
// location, since that risk is obvious.
func (e *evaluator) locationWarnings() (warnings []string) {
	voters := map[string]int{}
	for _, m := range e.Members {
		if isVoter(m.Role) && m.Site != "" {
			voters[m.Site]++
		}
	}

	for _, location := range slices.Sorted(maps.Keys(voters)) {
		hasHalfOrMore := 2*voters[location] >= e.Boundary.Voters
		if len(voters) > 1 && hasHalfOrMore {
			warnings = append(warnings, fmt.Sprintf(
				"If site %s fails, mail will stop. Each site should have fewer than half of the voters; a witness at a third site counts as a voter.",
				location))
		}
	}
	return warnings
}

// estimateStorageHours estimates how many hours of new mail a member has space
// for. For example, if the last 48 hours of mail take up 10 GB, then 5 GB will
// last 24 hours. The volume of mail is taken from the member that stores the
// most, since a witness normally stores none. isKnown is false if the member
// didn't respond or couldn't measure its free space.
func (e *evaluator) estimateStorageHours(id mail.MemberID) (hours float64, isKnown bool) {
	report := e.reports[id]
	space := diskSpace(&report.MemberStatus)
	usable := max(space.Free-space.Min, 0) // the member stops accepting mail below Min

	stored := int64(1) // at least 1 to avoid dividing by zero
	for _, r := range e.reports {
		stored = max(stored, r.ContentBytes)
	}

	// Work out how long that volume took to accumulate. The Safety Net goes
	// back to HeldSince, or further for the databases in Retained, whose mail
	// is being kept for an outage. A new cluster's first few minutes aren't
	// representative, so assume at least a day (or the hold time, if shorter).
	period := max(e.now.Sub(e.SafetyNet.HeldSince), min(24*time.Hour, e.SafetyNetHoldTime))
	for _, kept := range e.SafetyNet.Retained {
		period = max(period, e.now.Sub(kept.From))
	}
	return float64(usable) / float64(stored) * period.Hours(), space.Free != api.DiskUnknown
}

// describeStorage returns a sentence describing where mail is stored, or "" if
// every member stores all mail.
func describeStorage(st *api.Status) string {
	switch shards := st.Shards(); {
	case len(shards) > 1:
		names := map[int]string{2: "half", 3: "a third", 4: "a quarter"}
		return fmt.Sprintf("Each member stores %s of the mail.", cmp.Or(names[len(shards)], fmt.Sprint("1/", len(shards))))
	case len(shards) == 1 && !st.IsUnsharded():
		return "Every message is on " + english.WordSeries(namesOf(shards[0].Members), "and") + "."
	}
	return ""
}
