package admin

import (
	"fmt"
	"slices"

	"mailraft/admin/api"
	"mailraft/fsm/tables"
	"mailraft/internal/mail"
	"mailraft/internal/phrase"

	"github.com/dustin/go-humanize/english"
)

// This file keeps administrators from accidentally leaving mail on a single
// disk when they remove or replace a member. Having a quorum isn't enough,
// because a message is only stored by one shard, and a shard may have just two
// members.
//
// The file also rejects requests that a witness must not serve.

// checkRedundancy requires confirmation if removing a member would leave any
// mail on fewer than two disks. If the member is compromised,
// removing it is urgent, so we only warn. A member is normally drained before
// it's removed, but req.Now removes it immediately.
func checkRedundancy(p *plan, removed tables.Member, req api.MemberRequest) error {
	staysInShard := func(o tables.Member) bool { return o.InShard(removed.Shard) && !o.Draining }
	if !removed.Witness && !slices.ContainsFunc(remainingMembers(p.view.Settings(), removed), staysInShard) {
		p.Warnf("removing the last member of shard %d loses its tracking records; \"mailraft message track\" will no longer find its mail",
			removed.Shard.Number())
	}

	text := "without " + removed.Name + ", some mail would no longer be on two disks"
	switch p.countDisksLeft(removed, req.Now) {
	case enoughDisks:
		return nil
	case 0:
		text = "without " + removed.Name + ", some mail may be LOST because no other member is known to have it"
	}

	if !req.Compromised && !p.confirmation(req.Confirm).Covers(removed.Name) {
		return api.Forbiddenf(
			"%s. First start any members that are down, or add one to the shard, and wait for them to fetch the mail. If %s has failed, "+
				"replace it instead. To remove a whole shard, drain its members and wait for its mail to expire. To accept the risk, "+
				"use %s",
			text, removed.Name, phrase.ShellCommand("--confirm", removed.Name))
	}
	p.Warn(text)
	return nil
}

// checkReplacement checks a request for a join token that replaces the member
// named in req.Replace. The old member is locked out when the new one joins, so
// while it's running, we reject the request if any mail would be left on fewer
// than two disks.
//
// If it's down, its disk may already be gone, so one disk is enough. If it may
// hold the last copy of some mail, we describe that mail in t and require
// confirmation.
func (c *call) checkReplacement(req api.TokenRequest, t *api.Token) error {
	// There's nothing to check unless req.Replace names a current member. The
	// state machine rejects an unknown name.
	m, isMember := c.view.MemberNamed(req.Replace)
	if !isMember {
		return nil
	}

	err := c.assessReplacement(m, t)
	if err != nil || t.Warning == "" || c.confirmation(req.Confirm).Covers(m.Name) {
		return err
	}
	return api.Forbiddenf("%s. To list the messages at risk, use --dry-run. To create the token anyway, use %s",
		t.Warning, phrase.ShellCommand("--confirm", m.Name))
}

// assessReplacement returns an error if m must not be replaced. If that would
// need confirmation, it sets t.Warning and t.MissingContent instead.
func (c *call) assessReplacement(m tables.Member, t *api.Token) error {
	const immediately = true // the member is locked out as soon as its successor joins
	disks := c.countDisksLeft(m, immediately)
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

	// Some mail isn't known to be on any other member, so ask them. MissingContent
	// fails if one of them doesn't respond.
	var err error
	t.MissingContent, err = c.Contents.MissingContent(c.ctx, m.ID)
	doubt := c.checkDisksAreSound(reports, m.ID)
	switch {
	case len(t.MissingContent) > 0:
		t.Warning = fmt.Sprintf("no other member has the content of %s, including %s",
			english.Plural(len(t.MissingContent), "message", ""), t.MissingContent[0].ID)
	case err != nil:
		t.Warning = fmt.Sprintf("cannot determine whether other members have all of %s's mail (%v)", m.Name, err)
	case doubt != nil:
		t.Warning = doubt.Error()
	default:
		return nil
	}

	t.Warning += fmt.Sprintf(". Do not erase %s's disk. Start that member, or salvage the mail in its data directory", m.Name)
	return nil
}

// checkDisksAreSound returns an error if a member other than the given one might
// claim to have content that's corrupt. MissingContent doesn't read the content, so
// it can only be trusted if no scrub was pending in reports collected before the call.
func (c *call) checkDisksAreSound(reports api.Reports, except mail.MemberID) error {
	for _, m := range c.view.Settings().Members {
		report, hasResponded := reports.ByMember[m.ID]
		switch {
		case m.ID == except || m.IsRetired():
		case report.Scrub.IsPending():
			return fmt.Errorf("%s has disk problems and has not finished checking its messages", m.Name)
		case !hasResponded:
			return fmt.Errorf("%s has not reported on the state of its disk", m.Name)
		}
	}
	return nil
}

// enoughDisks is the number of disks that every message should be stored on.
const enoughDisks = 2

// countDisksLeft returns the smallest number of disks that any of m's messages
// would be left on without m, up to enoughDisks. m's messages are those of its
// shard and any that it stores as a stand-in for another shard, except those
// already declared lost.
//
// A member counts as a disk if it's known to have the content, even while it's
// down. A running member of the message's shard also counts, because it will
// fetch any content it's missing. That can take hours, though, so if m is
// leaving immediately, we only count members that pass both of these tests:
//   - The member itself reports that it has all its mail, so one that didn't
//     respond doesn't count. This catches a restored or corrupt disk, which the
//     replicated state still credits with what it used to have.
//   - The replicated state shows that it has fetched the mail from before it
//     last came up (its Since time). This catches a returning member that
//     hasn't yet started looking for the content it missed.
func (c *call) countDisksLeft(m tables.Member, immediately bool) int {
	v, reports := c.view, c.Host.Reports(c.ctx).ByMember
	isMissingMail := func(o tables.Member) bool {
		return immediately && (!reports[o.ID].HasAllMail() || v.IsBackfilling(&o, o.Since))
	}
	others := slices.DeleteFunc(remainingMembers(v.Settings(), m), isMissingMail)

	// There may be millions of messages, so only scan them if some shard is
	// short of members.
	isShort := func(shard tables.Shard) bool {
		return tables.Count(others, func(o tables.Member) bool { return o.Up && o.InShard(shard) }) < enoughDisks
	}
	disks := enoughDisks
	if !slices.ContainsFunc(v.Settings().Shards(), isShort) {
		return disks
	}

	for msg := range v.Messages(mail.ID{}) {
		stores := func(o tables.Member) bool { return o.HasContent(msg) || o.Up && o.InShard(msg.Shard) }
		if m.MustStore(msg) && !msg.Lost() {
			disks = min(disks, tables.Count(others, stores))
		}
	}
	return disks
}

// remainingMembers returns the members that will remain once removed is gone.
// It also excludes those that are retired (already removed) or leaving (to be
// removed once drained).
func remainingMembers(s *tables.Settings, removed tables.Member) []tables.Member {
	return slices.DeleteFunc(slices.Clone(s.Members), func(m tables.Member) bool {
		return m.ID == removed.ID || m.IsRetired() || m.Leaving
	})
}

// rejectOnWitness returns an error if this member is a witness. reason
// completes the sentence "NAME is a witness and ...".
func (s *Server) rejectOnWitness(reason string) error {
	v := s.State.View()
	defer v.Close()
	if self, _ := v.Member(s.Self); self.Witness {
		return api.BadRequestf("%s is a witness and %s; run this command on another member", self.Name, reason)
	}
	return nil
}
