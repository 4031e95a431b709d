package admin

import (
	"cmp"
	"fmt"
	"iter"
	"net/http"
	"slices"
	"strings"
	"time"

	"mailraft/admin/api"
	"mailraft/admin/status"
	"mailraft/admin/view"
	"mailraft/fsm/command"
	"mailraft/fsm/tables"
	"mailraft/internal/mail"
	"mailraft/internal/mail/ops"
	"mailraft/internal/phrase"

	"github.com/dustin/go-humanize/english"
)

// This file handles requests about the members and the cluster as a whole, such
// as draining or removing a member, creating a join token, and finishing an
// upgrade.
//
// A change that would lose mail, or leave the cluster unable to accept it, is
// rejected unless the administrator explicitly overrides the check.

func listMembers(c *call) (iter.Seq[api.MemberInfo], error) {
	return slices.Values(status.Members(c.view, c.Host.Reports(c.ctx))), nil
}

// lookupMember returns the current member with the given name or member ID, or
// a 404 error. A removed member is listed in v.FormerMembers for good, but also
// lingers in v.Members for a while, with RetiredAt set.
func lookupMember(v *tables.View, name string) (tables.Member, error) {
	for m := range v.Members() {
		if !m.IsRetired() && (strings.EqualFold(m.Name, name) || m.ID.String() == name) {
			return m, nil
		}
	}
	return tables.Member{}, api.NotFoundf("member %q not found", name)
}

// planMember plans to drain, undrain or remove a member. Removal can also apply
// to a former member; see planFormerRemoval.
func planMember(p *plan, req api.MemberRequest) error {
	m, err := lookupMember(p.view, p.r.PathValue("name"))
	if err != nil && p.op == ops.Remove {
		return planFormerRemoval(p, p.r.PathValue("name"), req, err)
	}
	if err != nil {
		return err
	}

	item := newItem(ops.Member, m.Name, p.op)
	drain := command.Drain{Member: m.ID, Undrain: p.op == ops.Undrain, Linger: !req.Now, By: req.By, Reason: req.Reason}
	switch p.op {
	case ops.Remove:
		return planRemoval(p, m, req)
	case ops.Drain:
		// A member that keeps restarting never gets to end its own lingering.
		drain.EndsLinger = m.Lingering && req.Now
		if m.Draining && !drain.EndsLinger {
			item = skipItem(item, "already being drained")
		} else if err := p.checkShadowServers(m); err != nil && !req.Now {
			return err
		}
		p.warnTooFewMembers(m)
		p.warnLowTolerance(m)
	case ops.Undrain:
		if !m.Draining {
			item = skipItem(item, "not being drained")
		}
	}

	p.AddItemAndStep(item, command.KindDrain, drain)
	return nil
}

// planFormerRemoval plans the removal of a member that's no longer in the
// cluster, which is useful in two cases:
//
//   - Its disk was stolen (req.Compromised), and the theft needs to be recorded.
//   - It was dropped when the cluster was recovered from a loss of quorum, and
//     the cluster is still waiting for it to come back with its mail
//     (IsAwaited). Removing it gives up on that mail.
//
// If neither applies, it returns notFound or a similar 404 error.
func planFormerRemoval(p *plan, name string, req api.MemberRequest, notFound error) error {
	for f := range p.view.FormerMembers() {
		isNamed := strings.EqualFold(f.Name, name) || f.ID.String() == name
		if !isNamed || !req.Compromised && !f.IsAwaited() {
			continue
		}

		warning := "mail stored only on " + f.Name + " will be treated as lost, and resubmit requests will stop waiting for it"
		if req.Compromised {
			warning = theftWarning
		} else if !p.confirmation(req.Confirm).Covers(f.Name) {
			return api.Forbiddenf("%s. To accept the loss, use %s", warning, phrase.ShellCommand("--confirm", f.Name))
		}
		p.Warn(warning)
		p.warnSecretRevoked(req.Compromised)

		// For a former member, SkipDrain means giving up on its mail. Reporting
		// a theft doesn't do that.
		remove := command.MemberRemove{
			Member:      f.ID,
			SkipDrain:   !req.Compromised,
			Compromised: req.Compromised,
			By:          req.By,
			Reason:      req.Reason,
		}
		p.AddItemAndStep(newItem(ops.Member, f.Name, ops.Remove), command.KindMemberRemove, remove)
		return nil
	}

	if req.Compromised {
		return api.NotFoundf("no current or former member named %q", name)
	}
	return notFound
}

// setMemberAddress tells this member to contact another member at a new
// address. It works without a quorum, since the outdated address may be the
// reason there isn't one. If there's a leader, the address is also saved in the
// replicated state.
func setMemberAddress(c *call, req api.MemberRequest) (change api.Change, err error) {
	c.openView()
	m, err := lookupMember(c.view, c.r.PathValue("name"))
	c.closeView()
	if err != nil {
		return change, err
	}

	item := api.ChangeItem{Kind: ops.Member, Name: m.Name, Action: ops.Set, From: m.Addr, To: req.Address}
	change = api.Change{AsOf: c.asOf, DryRun: req.DryRun, Count: 1, Items: []api.ChangeItem{item}}
	if req.DryRun {
		return change, nil
	}

	// FindMember checks that the member responds at the new address, and if so
	// starts using it.
	if err := c.FindMember(c.ctx, m.ID, req.Address); err != nil {
		return change, api.Conflictf("cannot reach %s at %s: %v", m.Name, req.Address, err)
	}

	if c.Host.Reports(c.ctx).Own().Leader != 0 { // this member knows of a leader, so the change can be committed
		if err := c.confirmClient(); err != nil {
			return change, err
		}
		set := command.MemberSet{Member: m.ID, Addr: req.Address, By: req.By, Reason: req.Reason}
		a, err := c.propose(command.KindMemberSet, set, item)
		if err != nil {
			return change, err
		}
		change.Index = a.Index
	}

	c.logChanges(c.req, change.Index, item)
	return change, nil
}

// planRemoval plans the removal of a member. A failed member still counts as up
// until it has gone without a lease for shadow-resubmit-time-span. If the
// member is up, it's drained first unless req.Now or req.Compromised is set. With
// req.Dead, the administrator expects it to be down, so the removal fails if
// it's up.
func planRemoval(p *plan, m tables.Member, req api.MemberRequest) (err error) {
	p.warnTooFewMembers(m)

	// An attacker has the member's key, so we can't wait for it to drain.
	if req.Compromised {
		req.Now = true
		p.Warnf(theftWarning)
	} else {
		p.warnKeysOnDisk(m.Name)
	}
	p.warnSecretRevoked(req.Compromised)

	switch {
	case m.Up && req.Dead:
		err = api.Conflictf("%s may still be delivering mail; remove it without --dead to drain it, or if it has failed, "+
			"try again after shadow-resubmit-time-span has elapsed", m.Name)
	case req.Now:
		// req.Now skips the checks in the next two cases.
	case m.Up:
		// The member will be drained, so the others must be able to accept new
		// mail without it.
		err = p.checkShadowServers(m)
	default:
		// The member is down and may be the only holder of some messages.
		err = planContentLoss(p, m, req)
	}

	// Even with req.Now, require confirmation if any mail already accepted
	// would be left on fewer than two disks. For a stolen member, this only
	// warns.
	if err == nil {
		err = checkRedundancy(p, m, req)
	}
	if err != nil {
		return err
	}

	// A member that's down can't be drained.
	skipDrain := req.Now || !m.Up
	remove := command.MemberRemove{
		Member: m.ID, SkipDrain: skipDrain, Linger: !skipDrain, Compromised: req.Compromised, By: req.By, Reason: req.Reason,
	}
	p.AddItemAndStep(newItem(ops.Member, m.Name, ops.Remove), command.KindMemberRemove, remove)
	return nil
}

// warnKeysOnDisk explains that removing the named member doesn't revoke the keys on its disk.
func (p *plan) warnKeysOnDisk(name string) {
	p.Warnf("%s's disk has the cluster's CA key; wipe it once the member has left and you've salvaged any mail that only it has. "+
		`If you can't, run "mailraft boundary ca rotate" after it has left, and then "mailraft boundary ca finish"`, name)

	b, _ := p.view.Boundary()
	if b.Rotation != nil {
		p.Warnf("%s may also have the new CA's key; if you can't wipe its disk, finish the current rotation, and then start another", name)
	}
	if len(b.JoinSecrets) > b.RevokedSecrets {
		p.Warnf("%s may also have the join secret; after the removal, run \"mailraft boundary revoke-secret\" "+
			"and put a new one in cluster.join-secret-file on the other hosts", name)
	}
}

// lostPerEntry is the maximum number of messages in one ContentLost command.
const lostPerEntry = 1000

// planContentLoss plans to mark the content that only the dead member has as
// lost, which requires confirmation. The messages themselves are kept, in case
// the content turns up.
//
// Without the mark, the remaining members would keep trying to fetch the
// content, and wouldn't count as having all the mail, which blocks the removal
// of any other member. They only mark it themselves once every other member has
// replied that it doesn't have it.
func planContentLoss(p *plan, dead tables.Member, req api.MemberRequest) error {
	onlyOnDead, err := p.Contents.MissingContent(p.ctx, dead.ID)
	if err != nil {
		return api.Problemf(http.StatusServiceUnavailable,
			"%v; to remove %s without checking whether other members have its messages, use --now",
			err, dead.Name)
	}
	if len(onlyOnDead) == 0 {
		return nil
	}

	var ids []mail.ID
	bytes := int64(0)
	for i, u := range onlyOnDead {
		ids = append(ids, u.ID)
		bytes += u.Size
		where := "in the Safety Net"
		if u.Active {
			where = "not delivered yet"
		}
		p.AddItems(api.ChangeItem{
			Kind:   ops.Message,
			Name:   u.ID.String(),
			Action: ops.GiveUp,
			To:     fmt.Sprintf("%s, %d bytes, from <%s>", where, u.Size, u.Sender),
		})
		if len(ids) == lostPerEntry || i == len(onlyOnDead)-1 {
			p.AddStep(command.KindContentLost, command.ContentLost{
				IDs:    ids,
				By:     req.By,
				Reason: "only " + dead.Name + " had the content",
			})
			ids = nil
		}
	}

	text := fmt.Sprintf("only %s has the content of %s (%d bytes), including %s; "+
		"without it they will remain queued and be neither delivered nor bounced",
		dead.Name, english.Plural(len(onlyOnDead), "message", ""), bytes, onlyOnDead[0].ID)
	if !p.confirmation(req.Confirm).Covers(dead.Name) {
		return api.Forbiddenf("%s. To list them, use --dry-run. To accept the loss, use %s",
			text, phrase.ShellCommand("--confirm", dead.Name))
	}
	p.Warn(text)
	return nil
}

// warnTooFewMembers warns if draining or removing a member would leave fewer
// than min-voters members in service, that is, up and not draining.
func (p *plan) warnTooFewMembers(leaving tables.Member) {
	n := tables.Count(p.view.Settings().Members, func(m tables.Member) bool { return m.ID != leaving.ID && m.InService() })
	if minVoters := p.view.Params().MinVoters; n < minVoters {
		p.Warnf("without %s only %s in service, fewer than min-voters (%d); another failure may stop the cluster",
			leaving.Name, english.Plural(n, "member is", "members are"), minVoters)
	}
}

// warnLowTolerance warns if stopping a member would stop mail or leave no
// margin for a failure.
func (p *plan) warnLowTolerance(leaving tables.Member) {
	switch tolerance := p.reporter.RecentStatus(p.ctx, p.view).Boundary.Tolerance; {
	case !leaving.InService():
	case tolerance == 0:
		p.Warnf("the cluster cannot currently tolerate a failure; if you stop %s, mail flow may stop", leaving.Name)
	case tolerance == 1 && len(p.Warnings) == 0: // warnTooFewMembers says much the same
		p.Warnf("while %s is stopped, the cluster cannot tolerate another failure", leaving.Name)
	}
}

// checkShadowServers returns an error if draining or removing a member would
// leave too few to give new mail a shadow server. If the parameters make the
// shadow mandatory, at least two members must remain able to store mail. They
// needn't be in the same shard, since a member can stand in for another
// shard's. A shard with four or more voters needs more than two (see
// HoldersNeeded), but members that are draining count toward that number,
// because they still store content.
//
// A member that's already out of service passes the check, since stopping it
// makes nothing worse.
func (p *plan) checkShadowServers(leaving tables.Member) error {
	if !leaving.InService() || !p.view.Settings().Params.RequiresShadow() {
		return nil
	}

	reports := p.Host.Reports(p.ctx)
	leader, _ := reports.Leader()
	holders := slices.DeleteFunc(status.Members(p.view, reports), func(m api.MemberInfo) bool {
		report, responded := reports.ByMember[m.ID]
		// Don't count a member that's still listed as up but that neither we
		// nor the leader can reach, or one whose disk was rolled back to older
		// data. If there's no report from the leader, Unreachable is empty.
		hasJustFailed := !responded && leader.Unreachable[m.ID] > 0
		return m.ID == leaving.ID || hasJustFailed || report.RolledBack || !m.CanStore()
	})
	inService := tables.Count(holders, func(m api.MemberInfo) bool { return m.State == api.MemberUp })

	var problem string
	switch needed := maxHoldersNeeded(p.view.Settings(), leaving.ID, p.op); {
	case inService < 2:
		problem = "the two members required to store a message, so all mail"
	case len(holders) < needed:
		problem = fmt.Sprintf("the %d members required to store a message, so new mail", needed)
	default:
		return nil
	}
	return api.Conflictf("stopping %s would leave fewer than %s would be deferred with 451; "+
		"start another member or free up its disk first, or use: %s",
		leaving.Name, problem, phrase.ShellCommand("mailraft boundary drain", leaving.Name, "--now"))
}

// maxHoldersNeeded returns the highest HoldersNeeded of any shard after op is
// applied to a member. A drained member remains a voter, but a removed one
// doesn't.
func maxHoldersNeeded(s *tables.Settings, member mail.MemberID, op ops.Op) (n int) {
	after := tables.Settings{Members: s.Members, Boundary: s.Boundary}
	if op == ops.Remove {
		after.Boundary.Voters = slices.DeleteFunc(slices.Clone(s.Boundary.Voters), func(id mail.MemberID) bool { return id == member })
	}

	for _, shard := range after.Shards() {
		n = max(n, after.HoldersNeeded(shard))
	}
	return n
}

// transferLeader transfers Raft leadership to the member named in req, or to
// any eligible member if none is named.
func transferLeader(c *call, req api.LeaderRequest) (l api.Leader, err error) {
	c.openView()
	names := view.NamesOf(c.view)
	before, _ := c.view.Boundary()
	var to tables.Member
	if req.Member != "" {
		to, err = lookupMember(c.view, req.Member)
	}
	c.closeView()

	l = api.Leader{Member: to.Name, DryRun: req.DryRun}
	if err != nil || req.DryRun {
		return l, err
	}

	id, err := c.Boundary.TransferLeader(c.ctx, to.ID)
	if err != nil {
		c.Logger.Warn("leadership transfer failed", "to", to.Name, "by", req.By, "error", err)
		return l, mapQuorumError(err, "leadership transfer timed out")
	}
	l.Member = names.Name(id)
	// If the leader didn't change, there's no event to record.
	if id == before.Leader {
		return l, nil
	}

	item := newItem(ops.Member, l.Member, ops.Lead)
	// propose commits item to the cluster's events along with a command, so use
	// a Tick as a no-op.
	result, err := c.propose(command.KindTick, command.Tick{}, item)
	if err != nil {
		c.Logger.Warn("cannot record leadership transfer event", "error", err)
	}
	c.logChanges(c.req, result.Index, item)
	return l, nil
}

func testAlert(c *call, req api.ChangeRequest) (api.AlertTest, error) {
	t, err := c.TestAlert(c.ctx, req.DryRun)
	if err != nil {
		return t, api.Conflictf("%v", err)
	}
	return t, nil
}

// tokenRoles lists the roles that a join token can grant.
var tokenRoles = append([]tables.Role{tables.RoleMember}, tables.ClientRoles...)

const maxTokenLifetime = 7 * 24 * time.Hour

// createToken creates a join token. By default, the token is for a member, can
// be used once, and expires after an hour. If it replaces the member named in
// req.Replace, checkReplacement adds to the response any mail that may exist
// only on that member.
func createToken(c *call, req api.TokenRequest) (t api.Token, err error) {
	t = api.Token{
		Role:    cmp.Or(req.Role, tables.RoleMember),
		MaxUses: cmp.Or(req.MaxUses, 1),
		TTL:     cmp.Or(req.TTL, mail.Duration(time.Hour.Milliseconds())),
	}
	switch {
	case !slices.Contains(tokenRoles, t.Role):
		return t, api.BadRequestf("role: %q is not one of %s", t.Role, ops.List(tokenRoles))
	case req.Replace != "" && t.MaxUses != 1:
		return t, api.BadRequestf("uses: a token that replaces a member can be used only once")
	case t.MaxUses < 1 || t.MaxUses > 100:
		return t, api.BadRequestf("uses: %d is not between 1 and 100", t.MaxUses)
	case t.TTL.Std() < time.Minute || t.TTL.Std() > maxTokenLifetime:
		return t, api.BadRequestf("token lifetime %s is not between 1m and 7d", mail.FormatDuration(t.TTL.Std()))
	}

	c.openView()
	if err := c.checkShard(req, t.Role); err != nil {
		return t, err
	}
	if err := c.checkReplacement(req, &t); err != nil || req.DryRun {
		return t, err
	}
	self, _ := c.view.Member(c.Self)
	c.closeView()

	// The state machine only checks the client's name, which may have been enrolled again.
	if err := c.confirmClient(); err != nil {
		return t, err
	}

	req.Role, req.MaxUses, req.TTL = t.Role, t.MaxUses, t.TTL
	// A token belongs to the client, not to one of its users, so that removing
	// the client revokes it. The log entry below still names the user.
	req.By = strings.TrimSuffix(req.By, userSuffix(c.r))
	if t.Token, err = c.Boundary.NewToken(c.ctx, req); err != nil {
		return t, mapQuorumError(err, "no token was created")
	}
	t.Address = self.Addr

	const noIndex = 0 // NewToken doesn't return its log index
	limits := fmt.Sprintf("uses=%d life=%s", t.MaxUses, mail.FormatDuration(t.TTL.Std()))
	c.logChanges(c.req, noIndex, api.ChangeItem{
		Kind:   ops.Token,
		Name:   string(t.Role),
		Action: ops.Add,
		To:     limits,
	})
	return t, nil
}

// checkShard validates the shard and witness options of a token request.
// req.Shard starts at 1, and is 0 if none was chosen.
//
// If the cluster has multiple shards, the administrator must choose one for a
// new member. We don't guess, because the only way to change a member's shard
// is to remove it.
func (c *call) checkShard(req api.TokenRequest, role tables.Role) error {
	isNewMember := role == tables.RoleMember && req.Replace == ""
	isChosen := req.Shard != 0 || req.Witness
	shards := c.view.Settings().Shards()
	hasOtherShard := slices.ContainsFunc(shards, func(shard tables.Shard) bool { return shard != tables.FirstShard })
	switch {
	case isChosen && !isNewMember:
		return api.BadRequestf("shard and witness only apply to new members; a replacement inherits them from the member it replaces")
	case req.Shard != 0 && req.Witness:
		return api.BadRequestf("shard: a witness cannot belong to a shard")
	case req.Shard < 0 || req.Shard > tables.MaxShards:
		return api.BadRequestf("shard: %d is not between 1 and %d", req.Shard, tables.MaxShards)
	case isNewMember && !isChosen && hasOtherShard:
		return api.BadRequestf("this cluster is sharded; choose a shard with --shard, or use --witness")
	}
	return nil
}

// compareStates has every member hash its replicated state at the same log
// index, and reports whether the hashes agree.
func compareStates(c *call, _ api.ChangeRequest) (api.Hashes, error) {
	list, err := c.Boundary.StateHash(c.ctx)
	slices.SortFunc(list, func(a, b api.MemberHash) int { return cmp.Compare(a.Member, b.Member) })
	h := api.Hashes{Equal: len(list) > 0, Items: list}
	for _, m := range list {
		agrees := m.Error == "" && m.Hash == list[0].Hash && m.Index == list[0].Index
		h.Equal = h.Equal && agrees
	}
	return h, mapQuorumError(err, "cannot compare member states")
}

// planRollbackConfirmation plans to clear the warning that mail may be missing
// because members were rolled back to older disks, and the one about mail that
// was neither relayed nor returned. A Rollback command that names no member or
// time acknowledges both.
func planRollbackConfirmation(p *plan, req api.ChangeRequest) error {
	b, _ := p.view.Boundary()
	switch isRolledBack := b.Rollback != nil && b.Rollback.Confirmed == 0; {
	case !isRolledBack && b.Unreturned == nil:
		return api.Conflictf("nothing to confirm: no mail is reported as missing")
	case isRolledBack && b.Unreturned != nil:
		p.Warnf("this dismisses two warnings: mail may be missing after a restart from outdated disks, and mail was not returned")
	}
	p.AddItemAndStep(newItem(ops.Boundary, b.Name, ops.ConfirmLoss),
		command.KindRollback, command.Rollback{By: req.By, Reason: req.Reason})
	return nil
}

// planTimeConfirmation plans to confirm a forward jump in the members' clocks.
// Cluster time normally waits until FollowJumpAt before following such a jump,
// in case it's a mistake such as a wrong year. Confirming lets it catch up now.
func planTimeConfirmation(p *plan, _ api.ChangeRequest) error {
	b, _ := p.view.Boundary()
	if b.FollowJumpAt == 0 {
		return api.Conflictf("nothing to confirm: the clocks have not jumped ahead")
	}
	p.AddItemAndStep(newItem(ops.Boundary, b.Name, ops.ConfirmTime), command.KindTick, command.Tick{Clocks: command.ClocksConfirmed})
	return nil
}

// planUpgradeFinish plans to enable the newer log entry format now, by moving
// its scheduled time (At) to the present. It fails if any member isn't
// responding, because the format is only safe to enable once every member
// reports that it supports it.
func planUpgradeFinish(p *plan, _ api.ChangeRequest) error {
	b, _ := p.view.Boundary()
	if b.NextFormat == 0 {
		return api.Conflictf("no newer format is supported by all members; see \"mailraft boundary members\"")
	}
	reports := p.Host.Reports(p.ctx)
	for m := range p.view.Members() {
		if _, responded := reports.ByMember[m.ID]; !responded && !m.IsRetired() {
			return api.Conflictf("%s is not responding and may come back running the old version; start or remove it first", m.Name)
		}
	}

	for g := range p.view.Groups() {
		if !g.IncludesSelf() && !b.UsesFormat(2) {
			p.Warn("import each recipient list again after the switch, or a user whose forwarding ends won't get their mailbox back")
			break
		}
	}
	p.AddItemAndStep(newItem(ops.Boundary, b.Name, ops.FinishUpgrade),
		command.KindUseFormat, command.UseFormat{Format: b.NextFormat, At: p.now})
	return nil
}
