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

// This file says what the shape of the boundary means for mail. A quorum alone does not tell whether mail flows, because not
// every member stores every message:
//
//   - A shard is a group of members that store the same messages. A large boundary divides its mail among several shards.
//   - A witness is a member that votes, but belongs to no shard.
//   - A stand-in stores new mail for a shard while too few members of that shard run. It is the witness, or a member of another shard.
//   - Mail is stranded if the running members of its shard lack it and cannot fetch it. Only a member that is down can have it.
//
// A problem can make two answers of the status worse: whether mail is delivered, and whether it is protected against the loss of
// a disk (see problem in judge.go).

// judgeShards reports shards whose mail is out of reach, or is on a single disk.
func (j *judgement) judgeShards() {
	if j.IsUniform() { // all members store all mail, so judgeQuorum has said everything
		return
	}

	for _, s := range j.shards {
		// A new member fetches the older mail of its shard after it has joined. Until then it does not protect that mail.
		filled := slices.DeleteFunc(slices.Clone(s.Members), func(m *api.MemberInfo) bool { return j.isFilling[m.ID] })

		var p problem
		switch {
		case len(s.Running) == 0:
			j.reportShardDown(s)
			continue
		case len(s.Members) == 1 && s.Members[0].State == api.MemberUp:
			p.text = fmt.Sprintf("shard %d has only %s", s.Number, s.Members[0].Name)
			p.remedies = []remedy{addToShard("Add another member", s.Number)}
		case len(filled) == 1 && len(s.Members) > 1:
			p.text = fmt.Sprintf("older mail is only on %s until a new member has copied it", filled[0].Name)
		default:
			continue
		}

		p.protection = answerDegraded(unknownSince, sentence(p.text))
		j.add(p)
	}
}

// reportShardDown reports that no member of a shard is running. That is critical only if the shard may have undelivered mail.
func (j *judgement) reportShardDown(s api.Shard) {
	p := problem{text: fmt.Sprintf("no member of shard %d is running", s.Number)}

	// A member without a vote has not begun to accept mail, and a drained member has handed its mail over.
	mayHaveMail := func(m *api.MemberInfo) bool { return isVoter(m.Role) && m.Drained == 0 }
	mailWaitsForContent := j.Queue.Waiting > 0
	if mailWaitsForContent || slices.ContainsFunc(s.Members, mayHaveMail) {
		effect := "Its mail is waiting for " + cmp.Or(english.WordSeries(namesOf(s.Members), "or"), "missing message content") + "."
		p.critical = true
		p.headline = sentence(p.text) + " " + effect
		p.delivery = answerPartly(fmt.Sprintf("not from shard %d", s.Number), unknownSince, effect)
		p.protection = answerDegraded(unknownSince, fmt.Sprintf("Do not erase the disks in shard %d; they hold its mail.", s.Number))
	}

	for _, m := range s.Members {
		p.remedies = append(p.remedies, j.restartMember(m))
	}
	if len(s.Members) == 0 {
		p.remedies = []remedy{addToShard("Rejoin its members with their old content directories", s.Number)}
	}
	j.add(p)
}

// addToShard returns the remedy for a shard with too few members.
func addToShard(label string, number int) remedy {
	a := addMember(label)
	a.Command += fmt.Sprint(" --shard ", number)
	return a
}

// findStranded reports whether a shard has stranded mail. If so, it also returns the report of the running member that has failed
// to fetch the most messages. Nothing is stranded if any running member of the shard has all its mail.
func (j *judgement) findStranded(s api.Shard) (lacking api.MemberReport, isStranded bool) {
	for _, m := range s.Running {
		report := j.reports[m.ID]
		if report.HasAllMail() {
			return api.MemberReport{}, false
		}
		if report.Refill.Unavailable > lacking.Refill.Unavailable {
			lacking = report
		}
	}
	return lacking, lacking.Refill.Unavailable > 0
}

// hasStrandedMail reports whether some mail may be only on members that are down.
func (j *judgement) hasStrandedMail() bool {
	return slices.ContainsFunc(j.shards, func(s api.Shard) bool {
		_, isStranded := j.findStranded(s)
		return isStranded
	})
}

// judgeStranded reports mail that may be only on members that are down. It names all of them, because even a member
// of another shard may have stood in.
func (j *judgement) judgeStranded() {
	var down []string
	var restarts []remedy
	for i := range j.Members {
		if m := &j.Members[i]; m.State == api.MemberDown {
			down = append(down, m.Name)
			restarts = append(restarts, j.restartMember(m))
		}
	}
	if len(down) == 0 {
		return
	}

	anyDown := english.WordSeries(down, "or")
	warning := "Do not erase the disk on " + anyDown
	for _, s := range j.shards {
		lacking, isStranded := j.findStranded(s)
		if !isStranded {
			continue
		}

		messages := english.Plural(int(lacking.Refill.Unavailable), "message", "")
		cause := fmt.Sprintf("%s is missing %s and cannot find a copy on any running member.", lacking.Name, messages)
		p := problem{
			critical:   true,
			key:        "some mail may exist only on a member that is down",
			text:       fmt.Sprintf("%s may exist only on %s; do not erase that disk", messages, anyDown),
			headline:   warning + ", which is down. " + cause,
			protection: answerDegraded(unknownSince, warning+". It may have the only copy of "+messages+"."),
			remedies:   restarts,
		}
		// Undelivered counts the missing contents that may belong to queued messages, so it can exceed the queue.
		if queued := min(int(lacking.Refill.Undelivered), j.Queue.Messages); queued > 0 {
			p.delivery = answerDegraded(unknownSince, countMessages(queued, "is", "are")+" waiting for content from "+anyDown+".")
		}
		j.add(p)
	}
}

// describeStandIns says where the mail of each shard is stored that has only one running member left. Each sentence begins with
// a space, so that the caller can append the text. It leaves out shards with stranded mail, which judgeStranded reports.
func (j *judgement) describeStandIns() (text string) {
	standIn := "a member of another shard"
	if len(j.shards) == 1 {
		standIn = "the witness"
	}
	for _, s := range j.shards {
		_, isStranded := j.findStranded(s)
		needsStandIn := len(s.Running) == 1 && len(s.Members) > 1
		if needsStandIn && !isStranded {
			text += fmt.Sprintf(" Some older mail is only on %s. New mail is also stored on %s.", s.Running[0].Name, standIn)
		}
	}
	return text
}

// findWarnings returns the weaknesses of the shape, and the full mailboxes. They are no faults, so they do not change the health.
func (j *judgement) findWarnings() []string {
	return slices.Concat(j.findSmallWitnesses(), j.findCriticalLocations(), j.findFullMailboxes())
}

// findSmallWitnesses warns of a witness whose disk would fill up during a long outage of a member. As a stand-in, it keeps each
// message until the hold time for delivered mail is over.
func (j *judgement) findSmallWitnesses() (warnings []string) {
	if len(j.shards) != 1 {
		return nil // the members of other shards stand in before the witness does
	}

	for _, m := range j.Members {
		if !m.Witness {
			continue
		}
		if hours, isKnown := j.estimateRoom(m.ID); isKnown && hours < j.SafetyNetHoldTime.Hours() {
			warnings = append(warnings, fmt.Sprintf(
				"Witness %s has space for only %s of mail. If %s is down for longer, new mail will be refused.",
				m.Name, english.Plural(int(hours), "hour", ""), english.WordSeries(namesOf(j.shards[0].Members), "or")))
		}
	}
	return warnings
}

// findCriticalLocations warns of a location, such as a data center, whose failure would take the quorum with it. Each member
// names its location in the setting "site". A boundary at a single location gets no warning, because that risk is obvious.
func (j *judgement) findCriticalLocations() (warnings []string) {
	voters := map[string]int{} // by location
	for _, m := range j.Members {
		if isVoter(m.Role) && m.Site != "" {
			voters[m.Site]++
		}
	}

	for _, location := range slices.Sorted(maps.Keys(voters)) {
		hasHalfOrMore := 2*voters[location] >= j.Boundary.Voters
		if len(voters) > 1 && hasHalfOrMore {
			warnings = append(warnings, fmt.Sprintf(
				"If site %s fails, mail will stop. Each site should have fewer than half of the voters; a witness at a third site counts as a voter.",
				location))
		}
	}
	return warnings
}

// estimateRoom returns for how many hours a member can store all new mail. For example, if the mail of the last 48 hours takes
// 10 GB, then 5 GB of free space last for 24 hours. It returns false if the free space of the member is unknown.
func (j *judgement) estimateRoom(id mail.MemberID) (hours float64, isKnown bool) {
	report := j.reports[id]
	space := spaceOf(&report.MemberStatus)
	usable := max(space.Free-space.Min, 0) // the member refuses mail below Min

	// The fullest member shows how much mail has arrived.
	stored := int64(1) // never 0, because it is a divisor
	for _, r := range j.reports {
		stored = max(stored, r.ContentBytes)
	}

	// That mail has arrived since HeldSince. But the first minutes of a new boundary say little, so assume a day at least.
	period := max(j.now.Sub(j.SafetyNet.HeldSince), min(24*time.Hour, j.SafetyNetHoldTime))
	for _, kept := range j.SafetyNet.Retained {
		period = max(period, j.now.Sub(kept.From))
	}
	return float64(usable) / float64(stored) * period.Hours(), space.Free != api.DiskUnknown
}

// describeStorage returns a sentence about where mail is stored, or "" if all members store all mail.
func describeStorage(st *api.Status) string {
	switch shards := st.Shards(); {
	case len(shards) > 1:
		names := map[int]string{2: "half", 3: "a third", 4: "a quarter"}
		return fmt.Sprintf("Each member stores %s of the mail.", cmp.Or(names[len(shards)], fmt.Sprint("1/", len(shards))))
	case len(shards) == 1 && !st.IsUniform():
		return "Every message is on " + english.WordSeries(namesOf(shards[0].Members), "and") + "."
	}
	return ""
}
