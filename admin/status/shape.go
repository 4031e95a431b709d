package status

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"time"

	"mailraft/admin/api"

	"github.com/dustin/go-humanize/english"
)

// A quorum alone does not tell whether mail flows, because only the members of one shard store a message. If too few
// of them run, another member stands in, for example the witness. This file says what the shape of the boundary means
// for mail: its shards, its witness and its sites.

// judgeShards reports shards without a running member, and shards with a single member.
func (j *judgement) judgeShards() {
	if j.st.IsUniform() { // judgeQuorum has said everything
		return
	}
	for _, s := range j.shards {
		switch {
		case len(s.Running) == 0:
			j.reportShardDown(s)
		case len(s.Members) == 1 && s.Members[0].State == api.MemberUp:
			text := fmt.Sprintf("shard %d has only %s", s.Number, s.Members[0].Name)
			j.add(problem{
				text:     text,
				answers:  api.Answers{Protected: yesBut("", unknownSince, sentence(text+", so its mail waits if this member fails"))},
				remedies: []api.Action{addToShard("Add another member", s.Number)},
			})
		}
	}
}

// reportShardDown reports that the mail of a shard is out of reach. That is not critical if no mail waits, and the
// members have not started yet or were drained.
func (j *judgement) reportShardDown(s api.Shard) {
	p := problem{text: fmt.Sprintf("no member of shard %d is running", s.Number)}
	p.critical = slices.ContainsFunc(s.Members, func(m *api.MemberInfo) bool { return m.Role != api.RoleNonVoter && m.Drained == 0 })
	effect := "Its delivered mail cannot be sent again."
	if waiting := j.byShard[s.Number].inShard; waiting > 0 {
		names := cmp.Or(english.WordSeries(namesOf(s.Members), "or"), "a new member with their content")
		effect = countMessages(waiting, "waits", "wait") + " for " + names + "."
		p.critical = true
		p.answers.Delivered = yesBut(fmt.Sprintf("not from shard %d", s.Number), unknownSince, effect)
	}
	p.headline = sentence(p.text) + " " + effect
	if accepting, _ := j.findAccepting(); len(accepting) > 0 {
		p.headline += " New mail flows."
	}
	p.answers.Protected = yesBut("", unknownSince, fmt.Sprintf("Do not erase the disks of shard %d. Only they have its mail.", s.Number))
	for _, m := range s.Members {
		p.remedies = append(p.remedies, j.restartMember(m))
	}
	if len(s.Members) == 0 {
		p.remedies = []api.Action{addToShard("Let its members join again, with their old content directories", s.Number)}
	}
	j.add(p)
}

func addToShard(label string, number int) api.Action {
	a := addMember(label)
	a.Command += fmt.Sprint(" --shard ", number)
	return a
}

// describeStandIns returns sentences about the shards that need a stand-in for new mail, because members are down.
func (j *judgement) describeStandIns() (sentences []string) {
	for _, s := range j.shards {
		isShort := len(s.Running) < min(j.st.Boundary.Copies, len(s.Members))
		if !isShort || len(s.Running) == 0 {
			continue
		}
		running := english.WordSeries(namesOf(s.Running), "and")
		text := fmt.Sprintf("New mail of shard %d is stored on %s and on a member of another shard.", s.Number, running)
		if w := j.st.Witness(); w != nil && len(j.shards) == 1 {
			text = fmt.Sprintf("New mail is stored on %s and on the witness %s", running, w.Name)
			if room, isKnown := j.estimateRoom(w); isKnown {
				text += ", which has room for " + formatRoom(room)
			}
		}
		sentences = append(sentences, sentence(text))
		if n := j.byShard[s.Number].withoutStandIn; n > 0 {
			sentences = append(sentences, fmt.Sprintf("%s only on %s.",
				english.Plural(n, "undelivered message is", "undelivered messages are"), running))
		}
	}
	return sentences
}

const (
	day     = 24 * time.Hour
	roomMax = 99 * day
)

// estimateRoom returns for how long the witness can store all new mail, at most roomMax. It assumes that mail arrives
// as it has in the time whose mail the members keep. It returns false if the free space of the witness is unknown.
func (j *judgement) estimateRoom(witness *api.MemberInfo) (room time.Duration, isKnown bool) {
	report := j.reports[witness.ID]
	space := spaceOf(&report.MemberStatus)
	stored := int64(1)
	for _, r := range j.reports {
		stored = max(stored, r.ContentBytes)
	}
	// The first minutes of a new boundary say little about a whole day.
	kept := max(j.now.Sub(j.st.SafetyNet.HeldSince), min(day, j.holdTime))
	ratio := float64(max(space.Free-space.Min, 0)) / float64(stored)
	return time.Duration(min(ratio*float64(kept), float64(roomMax))), space.Free != api.DiskUnknown
}

func formatRoom(room time.Duration) string {
	if room < 2*day {
		return english.Plural(int(room/time.Hour), "hour", "")
	}
	return english.Plural(int(room/day), "day", "")
}

// findWarnings returns the weaknesses of the shape. They are no faults, so they do not change the health.
func (j *judgement) findWarnings() (warnings []string) {
	if w := j.st.Witness(); w != nil && len(j.shards) == 1 { // with several shards, other members stand in first
		if room, isKnown := j.estimateRoom(w); isKnown && room < j.holdTime {
			warnings = append(warnings, fmt.Sprintf(
				"The witness %s has room for only %s of mail. If %s is down for longer, new mail is refused.",
				w.Name, formatRoom(room), english.WordSeries(namesOf(j.shards[0].Members), "or")))
		}
	}
	voters := map[string]int{} // by site
	for _, m := range j.st.Members {
		if m.Role != api.RoleNonVoter && m.Site != "" {
			voters[m.Site]++
		}
	}
	for _, site := range slices.Sorted(maps.Keys(voters)) {
		if len(voters) == 1 || 2*voters[site] < j.st.Boundary.Voters {
			continue
		}
		advice := "To prevent that, no site may have half of the members."
		if 2*voters[site] == j.st.Boundary.Voters && j.st.Witness() == nil {
			advice = "Add a witness at another site."
		}
		warnings = append(warnings, fmt.Sprintf("If site %s fails, mail stops. %s", site, advice))
	}
	return warnings
}

// describeStorage returns a sentence about where mail is stored, or "" if all members store all mail.
func describeStorage(st *api.Status) string {
	switch shards := st.Shards(); {
	case len(shards) > 1:
		names := map[int]string{2: "half", 3: "a third", 4: "a quarter"}
		return fmt.Sprintf("Each member stores %s of the mail.", cmp.Or(names[len(shards)], fmt.Sprint("1/", len(shards))))
	case len(shards) == 1 && st.Witness() != nil:
		return "Every message is on " + english.WordSeries(namesOf(shards[0].Members), "and") + "."
	}
	return ""
}
