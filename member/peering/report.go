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
)

// A member that is refused, or that does not vote, looks like one that is down. This file tells the operator
// the real reason in "mailraft status", and what to do.
//
// Members learn these reasons when they greet each other before a Raft connection. A member can be:
//
//   - rolled back: its disk was restored from an older image, so it does not vote until it has caught up;
//   - waiting: the cluster was recovered without it, and an operator must decide what becomes of it;
//   - refused: this member does not connect to it (p.refused), or it does not connect to this member (p.denies).
//
// A "clone" is a second process with the identity of a member, for example from a cloned disk.

// cloneReported is for how long a refused clone of a member is reported. The clone stops at once, but
// an operator should find the reason.
const cloneReported = time.Hour

// refuseClone remembers that a process was refused because it uses the identity of a running
// member. It returns the error for the connection.
func (g *Greeter) refuseClone(who pki.Identity, c net.Conn, reason string) error {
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

// Notices returns the unusual conditions of all members that this member knows about.
func (g *Greeter) Notices() (list []api.Notice) {
	add := func(id mail.MemberID, name, text string) {
		list = append(list, api.Notice{Member: id, Name: name, Text: text})
	}

	g.mu.Lock()
	defer g.mu.Unlock()

	if text := describe(g.condition.kind, g.condition.reason); text != "" {
		add(g.Identity.ID, g.Identity.Name, text)
	}

	// g.greeted is false while too few voters have answered since the start of this process.
	isFirstSurveyOver := time.Since(g.started) > 2*surveyTime // the first attempt to greet all voters has ended
	if !g.greeted && isFirstSurveyOver {
		add(g.Identity.ID, g.Identity.Name,
			"waiting up to a minute for the other members before voting, because it was down for some time")
	}

	for id, p := range g.peers {
		recorded := "" // the address in the state; empty if the peer is no member any more
		if m := g.State.Settings().Member(id); m != nil && m.Retired == 0 {
			recorded = m.Addr
		}
		isMember := recorded != ""
		namesOtherAddress := p.Address != "" && p.Address != recorded

		// Most reasons are shown only after a recent greeting. Those that need an operator stay while the peer is a member.
		switch isRecent := p.isRecent(); {
		case isMember && p.refused != "":
			add(id, p.name, "rejected: "+p.refused+
				"; replace it and salvage the mail on its disk: "+mail.ShellCommand("mailraft boundary token --replace", p.name))
		case isRecent && p.refused != "":
			add(id, p.name, "rejected: "+p.refused)
		case isRecent && p.denies != "":
			add(g.Identity.ID, g.Identity.Name, "rejected by "+p.name+": "+p.denies)
		case isRecent && p.waits != "":
			add(id, p.name, describe(waiting, p.waits))
		case isRecent && p.RolledBack:
			add(id, p.name, describe(rolledBack, "its disk was corrupted or rolled back to an older image"))
		case isMember && namesOtherAddress:
			add(id, p.name, "advertises "+p.Address+", but its recorded address is "+recorded+"; "+
				"if this persists, check advertise under [cluster] in its configuration")
		}
	}

	maps.DeleteFunc(g.clones, func(_ api.Notice, at time.Time) bool { return time.Since(at) > cloneReported })
	list = slices.AppendSeq(list, maps.Keys(g.clones))
	slices.SortFunc(list, func(a, b api.Notice) int {
		return cmp.Or(strings.Compare(a.Name, b.Name), strings.Compare(a.Text, b.Text))
	})
	return list
}

// describe returns the text for a condition of a member, with the reason, or "".
func describe(k kind, reason string) string {
	switch k {
	case rolledBack:
		return "will not vote until it has caught up: " + reason
	case waiting:
		return "waiting for an administrator: " + reason + "; see: mailraft boundary reinstate --help"
	}
	return ""
}
