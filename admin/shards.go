package admin

import (
	"fmt"
	"slices"

	"mailraft/admin/api"
	"mailraft/fsm/tables"
	"mailraft/internal/mail"

	"github.com/dustin/go-humanize/english"
)

// A quorum does not protect mail, because only the members of one shard store a message, and a shard may have only two
// members. This file keeps administrators from leaving mail on a single disk by accident. It also refuses the requests
// that a witness, the member without a shard, must not serve.

// planSingleDisk requires consent to a removal that leaves mail on fewer than two disks. The removal of a stolen member
// only gets a warning, because it is urgent.
func planSingleDisk(p *plan, removed tables.Member, order api.MemberOrder) error {
	staysInShard := func(o tables.Member) bool { return o.InShard(removed.Shard) && !o.Draining }
	if !removed.Witness && !slices.ContainsFunc(findRemaining(p.v.Settings(), removed), staysInShard) {
		p.warnf("removing the last member of shard %d loses its tracking records; \"mailraft message track\" will no longer find its mail",
			removed.Shard.Number())
	}

	text := "without " + removed.Name + ", some mail would no longer be on two disks"
	switch p.countDisksLeft(removed, order.Now) {
	case enoughDisks:
		return nil
	case 0:
		text = "without " + removed.Name + ", some mail may be LOST because no other member is known to have it"
	}

	if !order.Stolen && !p.hasConsent(order.Consent, removed.Name) {
		return api.Forbiddenf(
			"%s. First start any members that are down, or add one to the shard, and wait for them to fetch the mail. If %s has failed, "+
				"replace it instead. To remove a whole shard, drain its members and wait for its mail to expire. To accept the risk, "+
				"use %s",
			text, removed.Name, mail.ShellCommand("--confirm", removed.Name))
	}
	p.warn(text)
	return nil
}

// checkReplacement refuses a token that would shut out a member whose disk is still needed. If the member is down, its
// disk may be gone, so the administrator can consent. The reply t then says what is at risk.
func (c *call) checkReplacement(order api.TokenOrder, t *api.Token) error {
	m, isMember := c.v.MemberNamed(order.Replace)
	if !isMember {
		return nil
	}

	const atOnce = true // the member is shut out as soon as its successor joins
	disks := c.countDisksLeft(m, atOnce)
	reports := c.Host.Reports(c.ctx)
	if _, isRunning := reports.ByMember[m.ID]; isRunning && disks < enoughDisks {
		return api.Conflictf(
			"%s is running, and without it some mail would no longer be on two disks. If another member is still fetching mail, "+
				"wait for it to finish. Otherwise, add the new member under a different name and then remove %s. "+
				"To discard its data now, stop it first", m.Name, m.Name)
	}
	if disks > 0 {
		return nil
	}

	// No other member is known to have all mail, so ask the members for each message.
	var err error
	t.Unstored, err = c.Contents.Unstored(c.ctx, m.ID)
	isChecking := func(o tables.Member) bool { return reports.ByMember[o.ID].Scrub.IsPending() }
	switch {
	case len(t.Unstored) > 0:
		t.Warning = fmt.Sprintf("no other member has the content of %s, including %s",
			english.Plural(len(t.Unstored), "message", ""), t.Unstored[0].ID)
	case err != nil:
		t.Warning = fmt.Sprintf("cannot determine whether other members have all of %s's mail (%v)", m.Name, err)
	case slices.ContainsFunc(c.v.Settings().Members, isChecking):
		t.Warning = "another member has disk problems and has not finished checking its messages"
	default:
		return nil
	}

	t.Warning += fmt.Sprintf(". Do not erase %s's disk. Start that member, or salvage the mail in its data directory", m.Name)
	if c.hasConsent(order.Consent, m.Name) {
		return nil
	}
	return api.Forbiddenf("%s. To list the messages at risk, use --dry-run. To create the token anyway, use %s",
		t.Warning, mail.ShellCommand("--confirm", m.Name))
}

const enoughDisks = 2

// countDisksLeft returns on how many disks the worst protected message of a member remains without it, but at most
// enoughDisks. A running member of the message's shard counts, because it fetches missing content. A new or returning
// member may need hours for that. So if the member leaves at once, another one counts only if it says that it lacks nothing.
// The state cannot tell that, because it does not forget what a restored or damaged disk once had. The report alone is not
// enough either, because a member learns of the mail of its outage a moment before it looks for the content.
func (c *call) countDisksLeft(m tables.Member, atOnce bool) int {
	v, reports := c.v, c.Host.Reports(c.ctx).ByMember
	lacksMail := func(o tables.Member) bool { return atOnce && (!reports[o.ID].HasAllMail() || v.IsFilling(&o, o.Since)) }
	others := slices.DeleteFunc(findRemaining(v.Settings(), m), lacksMail)

	// The messages, which may be millions, are read only if a shard is short of members.
	isShort := func(shard tables.Shard) bool {
		return tables.Count(others, func(o tables.Member) bool { return o.Up && o.InShard(shard) }) < enoughDisks
	}
	disks := enoughDisks
	if !slices.ContainsFunc(v.Settings().Shards(), isShort) {
		return disks
	}

	for msg := range v.Messages(mail.ID{}) {
		stores := func(o tables.Member) bool { return o.Has(msg) || o.Up && o.InShard(msg.Shard) }
		if m.Keeps(msg) && !msg.Lost() {
			disks = min(disks, tables.Count(others, stores))
		}
	}
	return disks
}

// findRemaining returns the members that stay when the given one and those that are already leaving are gone.
func findRemaining(s *tables.Settings, removed tables.Member) []tables.Member {
	return slices.DeleteFunc(slices.Clone(s.Members), func(m tables.Member) bool {
		return m.ID == removed.ID || m.Retired != 0 || m.Leaving
	})
}

// refuseOnWitness returns an error with the reason if this member is a witness.
func (s *Server) refuseOnWitness(reason string) error {
	v := s.State.View()
	defer v.Close()
	if self, _ := v.Member(s.Self); self.Witness {
		return api.BadRequestf("%s is a witness and %s; run this command on another member", self.Name, reason)
	}
	return nil
}
