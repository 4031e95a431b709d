package peering

import (
	"cmp"
	"fmt"
	"maps"
	"net"
	"slices"
	"strings"
	"time"

	"mailraft/admin/api"
	"mailraft/cluster/pki"
	"mailraft/internal/mail"
	"mailraft/member/datadir"
)

// A member that's rejected or isn't voting looks just like one that's down.
// This file produces the notices in "mailraft status" that give the real reason
// and what to do about it.

// cloneNoticeTTL is how long a rejected clone is reported. The clone exits
// right away, so the notice has to outlive it for an administrator to see why.
const cloneNoticeTTL = time.Hour

// exitGracePeriod is how long a removed member may keep greeting us before it's reported.
const exitGracePeriod = 15 * time.Second

// A clone is a process that was rejected for using a running member's identity.
type clone struct {
	id                 mail.MemberID
	name, host, reason string
}

// rejectClone records a notice that the peer on c is a clone of a running
// member, and returns the error to close the connection with.
func (g *Greeter) rejectClone(who pki.Identity, c net.Conn, reason string) error {
	host, _, err := net.SplitHostPort(c.RemoteAddr().String())
	if err != nil {
		host = c.RemoteAddr().String()
	}
	key := clone{id: who.Member, name: who.Name, host: host, reason: reason}

	g.mu.Lock()
	defer g.mu.Unlock()
	if g.clones[key].IsZero() {
		g.Logger.Warn("member clone rejected", "member", who.Name, "host", host, "reason", reason)
	}
	g.clones[key] = time.Now()
	return fmt.Errorf("a clone of %s was rejected", who.Name)
}

// Notices returns status notices about this member and the peers it has
// greeted, sorted by member name.
func (g *Greeter) Notices() (list []api.Notice) {
	add := func(id mail.MemberID, name string, p mail.MemberProblem) {
		list = append(list, api.Notice{Member: id, Name: name, MemberProblem: p})
	}
	self := g.Identity

	g.mu.Lock()
	defer g.mu.Unlock()

	if p := describeCondition(self.Name, g.condition.kind, g.condition.reason); p.Kind != "" {
		add(self.ID, self.Name, p)
	}

	// After starting, a member may hold off voting for up to maxStartupWait while
	// it checks with the others that it wasn't rolled back. Don't report this
	// until its first survey has had time to finish, or for a sole voter's much
	// shorter wait.
	isFirstSurveyOver := time.Since(g.started) > 2*peerTimeout
	if !g.startupChecked && isFirstSurveyOver && len(g.State.Settings().Boundary.Voters) > 1 {
		const text = "waiting up to a minute for the other members before voting, because it was down for some time"
		add(self.ID, self.Name, mail.MemberProblem{Kind: "startup-wait", Text: text})
	}

	for id, p := range g.peers {
		recordedAddr := "" // from the replicated state; empty if it's no longer a member
		if m := g.State.Settings().Member(id); m != nil && !m.IsRetired() {
			recordedAddr = m.Addr
		}
		isMember := recordedAddr != ""
		addressDiffers := p.Address != "" && p.Address != recordedAddr

		// Most notices require a greeting from the last few seconds. Those that
		// need an administrator's attention remain for as long as the peer is a
		// member.
		switch isRecent := p.isRecent(); {
		case p.greetedAt.Sub(p.toldOfRemovalAt) < exitGracePeriod:
			// A rejection is how a removed member learns that it should stop.
		case isMember && p.ourDenial != "":
			const text = "rejected: %s; %s; otherwise, replace it and salvage the mail on its disk"
			replace := datadir.ReplaceFix("Unless its disk has the newest mail, replace " + p.name)
			add(id, p.name, mail.Problemf("rejected", "", text, p.ourDenial, datadir.NewestMailWarning).WithFixes(replace))
		case isRecent && p.theirDenial != "" && p.isSuspect && !p.isFormer:
			const text = "rejected by %s, which is not a current member: %s; " +
				"if this member's disk is an old image, stop it; otherwise, stop %[1]s and rotate the CA if you don't control it"
			add(self.ID, self.Name, mail.Problemf("rejected-by-stranger", p.name, text, p.name, p.theirDenial))
		case isRecent && p.ourDenial != "":
			add(id, p.name, mail.Problemf("rejected", "", "rejected: %s", p.ourDenial))
		case isRecent && p.theirDenial != "":
			add(self.ID, self.Name, mail.Problemf("rejected-by", p.name, "rejected by %s: %s", p.name, p.theirDenial))
		case isRecent && p.waitReason != "":
			add(id, p.name, describeCondition(p.name, waiting, p.waitReason))
		case isRecent && p.RolledBack:
			add(id, p.name, describeCondition(p.name, rolledBack, "its disk was corrupted or rolled back to an older image"))
		case isMember && addressDiffers:
			const text = "advertises %s, but its recorded address is %s; if this persists, check advertise under [cluster] in its configuration"
			add(id, p.name, mail.Problemf("changed-address", "", text, p.Address, recordedAddr))
		}
	}

	maps.DeleteFunc(g.clones, func(_ clone, at time.Time) bool { return time.Since(at) > cloneNoticeTTL })
	for c := range g.clones {
		add(c.id, c.name, mail.Problemf("clone", c.host, "a clone of this member at %s was rejected: %s", c.host, c.reason))
	}
	slices.SortFunc(list, func(a, b api.Notice) int {
		return cmp.Or(strings.Compare(a.Name, b.Name), strings.Compare(a.Text, b.Text))
	})
	return list
}

// describeCondition returns the problem of a member that's rolled back or
// waiting, or the zero value for any other condition.
func describeCondition(member string, k kind, reason string) mail.MemberProblem {
	switch k {
	case rolledBack:
		return mail.Problemf("rolled-back", "", "will not vote until it has caught up: %s", reason)
	case waiting:
		const text = "waiting for an administrator: %s; rejoin it, or if the recovery was a mistake, reinstate it"
		return mail.Problemf("left-out", "", text, reason).WithFixes(
			datadir.ReplaceFix("Rejoin "+member),
			mail.Fix{Label: "Only if the recovery was a mistake", Task: mail.TaskRun, Command: "mailraft boundary reinstate --help"})
	}
	return mail.MemberProblem{}
}
