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

// A quorum alone does not tell whether mail flows, because only the members of one shard store a message. If too few
// of them run, another member stands in, for example the witness. This file says what the shape of the boundary means
// for mail: its shards, its witness and its sites.

// judgeShards reports shards whose mail is out of reach, or is on a single disk.
func (j *judgement) judgeShards() {
	if j.IsUniform() { // judgeQuorum has said everything
		return
	}

	for _, s := range j.shards {
		filled := slices.DeleteFunc(slices.Clone(s.Members), func(m *api.MemberInfo) bool { return j.filling[m.ID] })
		var p problem
		switch {
		case len(s.Running) == 0:
			j.reportShardDown(s)
			continue
		case len(s.Members) == 1 && s.Members[0].State == api.MemberUp:
			p.text = fmt.Sprintf("shard %d has only %s", s.Number, s.Members[0].Name)
			p.remedies = []remedy{addToShard("Add another member", s.Number)}
		case len(filled) == 1 && len(s.Members) > 1:
			p.text = fmt.Sprintf("older mail is only on %s, until a new member has copied it", filled[0].Name)
		default:
			continue
		}

		p.protected = yesBut("", unknownSince, sentence(p.text))
		j.add(p)
	}
}

// reportShardDown reports that the mail of a shard is out of reach. That is not critical if no mail waits, and the
// members have not started yet or were drained.
func (j *judgement) reportShardDown(s api.Shard) {
	p := problem{text: fmt.Sprintf("no member of shard %d is running", s.Number)}
	hadMail := func(m *api.MemberInfo) bool { return m.Role != api.RoleNonVoter && m.Drained == 0 }
	if j.Queue.Waiting > 0 || slices.ContainsFunc(s.Members, hadMail) {
		effect := "Its mail waits for " + cmp.Or(english.WordSeries(namesOf(s.Members), "or"), "its content") + "."
		p.critical = true
		p.headline = sentence(p.text) + " " + effect
		p.delivered = yesBut(fmt.Sprintf("not from shard %d", s.Number), unknownSince, effect)
		p.protected = yesBut("", unknownSince, fmt.Sprintf("Do not erase the disks of shard %d, which have its mail.", s.Number))
	}

	for _, m := range s.Members {
		p.remedies = append(p.remedies, j.restartMember(m))
	}
	if len(s.Members) == 0 {
		p.remedies = []remedy{addToShard("Let its members join again, with their old content directories", s.Number)}
	}
	j.add(p)
}

func addToShard(label string, number int) remedy {
	a := addMember(label)
	a.Command += fmt.Sprint(" --shard ", number)
	return a
}

// findStranded returns the running member of a shard that has failed to fetch the most content, unless another
// running member has all mail of the shard. Such content is called stranded, because only a member that is down can still have it.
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
	warning := "Do not erase the disk of " + anyDown
	for _, s := range j.shards {
		lacking, isStranded := j.findStranded(s)
		if !isStranded {
			continue
		}

		messages := english.Plural(int(lacking.Refill.Unavailable), "message", "")
		cause := fmt.Sprintf("%s lacks %s, and has found no copy on a running member.", lacking.Name, messages)
		p := problem{
			critical:  true,
			key:       "mail may be only on a member that is down",
			text:      fmt.Sprintf("%s may be only on %s; do not erase that disk", messages, anyDown),
			headline:  warning + ", which is down. " + cause,
			protected: yesBut("", unknownSince, warning+". It may have the only copy of "+messages+"."),
			remedies:  restarts,
		}
		if queued := min(int(lacking.Refill.Undelivered), j.Queue.Messages); queued > 0 {
			p.delivered = yesBut("", unknownSince, countMessages(queued, "waits", "wait")+" for content from "+anyDown+".")
		}
		j.add(p)
	}
}

// describeStandIns returns sentences about the shards of which a single member is running, each after a space.
func (j *judgement) describeStandIns() (text string) {
	standIn := "a member of another shard"
	if len(j.shards) == 1 {
		standIn = "the witness"
	}
	for _, s := range j.shards {
		_, isStranded := j.findStranded(s)
		if len(s.Running) == 1 && len(s.Members) > 1 && !isStranded {
			text += fmt.Sprintf(" Some older mail is only on %s. New mail is also stored on %s.", s.Running[0].Name, standIn)
		}
	}
	return text
}

// findWarnings returns the weaknesses of the shape. They are no faults, so they do not change the health.
func (j *judgement) findWarnings() (warnings []string) {
	voters := map[string]int{} // by site
	for _, m := range j.Members {
		if m.Role != api.RoleNonVoter && m.Site != "" {
			voters[m.Site]++
		}
		standsInFirst := m.Witness && len(j.shards) == 1
		if hours, isKnown := j.estimateRoom(m.ID); standsInFirst && isKnown && hours < j.SafetyNetHoldTime.Hours() {
			warnings = append(warnings, fmt.Sprintf(
				"The witness %s has room for only %s of mail. If %s is down for longer, new mail is refused.",
				m.Name, english.Plural(int(hours), "hour", ""), english.WordSeries(namesOf(j.shards[0].Members), "or")))
		}
	}

	for _, site := range slices.Sorted(maps.Keys(voters)) {
		if len(voters) > 1 && 2*voters[site] >= j.Boundary.Voters {
			warnings = append(warnings, fmt.Sprintf(
				"If site %s fails, mail stops. Each site needs fewer than half of the voters; a witness at a third site counts.", site))
		}
	}
	return warnings
}

// estimateRoom returns for how many hours a member can store all new mail. It assumes that mail arrives as it has in
// the time whose mail the members keep. It returns false if the free space of the member is unknown.
func (j *judgement) estimateRoom(id mail.MemberID) (hours float64, isKnown bool) {
	report := j.reports[id]
	space := spaceOf(&report.MemberStatus)
	stored := int64(1)
	for _, r := range j.reports {
		stored = max(stored, r.ContentBytes)
	}

	// The first minutes of a new boundary say little about a whole day.
	kept := max(j.now.Sub(j.SafetyNet.HeldSince), min(24*time.Hour, j.SafetyNetHoldTime))
	ratio := float64(max(space.Free-space.Min, 0)) / float64(stored)
	return ratio * kept.Hours(), space.Free != api.DiskUnknown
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
