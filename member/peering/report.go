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
	"mailraft/internal/phrase"
	"mailraft/member/datadir"
)

// A member that's rejected or isn't voting looks just like one that's down.
// This file produces the notices in "mailraft status" that give the real reason
// and what to do about it.

// cloneNoticeTTL is how long a rejected clone is reported. The clone exits
// right away, so the notice has to outlive it for an administrator to see why.
const cloneNoticeTTL = time.Hour

// rejectClone records a notice that the peer on c is a clone of a running
// member, and returns the error to close the connection with.
func (g *Greeter) rejectClone(who pki.Identity, c net.Conn, reason string) error {
	host, _, err := net.SplitHostPort(c.RemoteAddr().String())
	if err != nil {
		host = c.RemoteAddr().String()
	}
	notice := api.Notice{Member: who.Member, Name: who.Name, Text: "a clone of this member at " + host + " was rejected: " + reason}

	g.mu.Lock()
	defer g.mu.Unlock()
	if g.clones[notice].IsZero() {
		g.Logger.Warn("member clone rejected", "member", who.Name, "host", host, "reason", reason)
	}
	g.clones[notice] = time.Now()
	return fmt.Errorf("a clone of %s was rejected", who.Name)
}

// Notices returns status notices about this member and the peers it has
// greeted, sorted by member name.
func (g *Greeter) Notices() (list []api.Notice) {
	add := func(id mail.MemberID, name, text string) {
		list = append(list, api.Notice{Member: id, Name: name, Text: text})
	}

	g.mu.Lock()
	defer g.mu.Unlock()

	if text := describeCondition(g.condition.kind, g.condition.reason); text != "" {
		add(g.Identity.ID, g.Identity.Name, text)
	}

	// After starting, a member may hold off voting for up to maxStartupWait while
	// it checks with the others that it wasn't rolled back. Don't report this
	// until its first survey has had time to finish, or for a sole voter's much
	// shorter wait.
	isFirstSurveyOver := time.Since(g.started) > 2*peerTimeout
	if !g.startupChecked && isFirstSurveyOver && len(g.State.Settings().Boundary.Voters) > 1 {
		add(g.Identity.ID, g.Identity.Name,
			"waiting up to a minute for the other members before voting, because it was down for some time")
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
		case isMember && p.ourDenial != "":
			add(id, p.name, "rejected: "+p.ourDenial+"; "+datadir.NewestMailWarning+
				"; otherwise, replace it and salvage the mail on its disk: "+
				phrase.ShellCommand("mailraft boundary token --replace", p.name))
		case isRecent && p.theirDenial != "" && p.isSuspect && !p.isFormer:
			add(g.Identity.ID, g.Identity.Name, "rejected by "+p.name+", which is not a current member: "+p.theirDenial+
				"; if this member's disk is an old image, stop it; otherwise, stop "+p.name+" and rotate the CA if you don't control it")
		case isRecent && p.ourDenial != "":
			add(id, p.name, "rejected: "+p.ourDenial)
		case isRecent && p.theirDenial != "":
			add(g.Identity.ID, g.Identity.Name, "rejected by "+p.name+": "+p.theirDenial)
		case isRecent && p.waitReason != "":
			add(id, p.name, describeCondition(waiting, p.waitReason))
		case isRecent && p.RolledBack:
			add(id, p.name, describeCondition(rolledBack, "its disk was corrupted or rolled back to an older image"))
		case isMember && addressDiffers:
			add(id, p.name, "advertises "+p.Address+", but its recorded address is "+recordedAddr+"; "+
				"if this persists, check advertise under [cluster] in its configuration")
		}
	}

	maps.DeleteFunc(g.clones, func(_ api.Notice, at time.Time) bool { return time.Since(at) > cloneNoticeTTL })
	list = slices.AppendSeq(list, maps.Keys(g.clones))
	slices.SortFunc(list, func(a, b api.Notice) int {
		return cmp.Or(strings.Compare(a.Name, b.Name), strings.Compare(a.Text, b.Text))
	})
	return list
}

// describeCondition returns the notice text for a member that's rolled back or
// waiting, or "" for any other condition.
func describeCondition(k kind, reason string) string {
	switch k {
	case rolledBack:
		return "will not vote until it has caught up: " + reason
	case waiting:
		return "waiting for an administrator: " + reason +
			"; rejoin it, or if the recovery was a mistake, see: mailraft boundary reinstate --help"
	}
	return ""
}
