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

	"github.com/dustin/go-humanize/english"
)

// This file answers the requests about the members: it lists, drains and removes them, moves the leadership, and
// creates the tokens with which new hosts join. To drain a member means to hand its messages over to other members, so
// that it can stop without delaying mail. A change that would lose mail, or stop the acceptance of mail, is refused
// unless the administrator insists.

func listMembers(c *call) (iter.Seq[api.MemberInfo], error) {
	return slices.Values(status.Members(c.v, c.Host.Reports(c.ctx))), nil
}

// findMember returns the member with a name or queue database ID.
func findMember(v *tables.View, name string) (tables.Member, error) {
	for m := range v.Members() {
		if m.Retired == 0 && (strings.EqualFold(m.Name, name) || m.ID.String() == name) {
			return m, nil
		}
	}
	return tables.Member{}, api.NotFoundf("member %q not found", name)
}

// planMember plans to drain a member, to end its draining, or to remove it. A former member can still be reported as stolen,
// or be given up.
func planMember(p *plan, order api.MemberOrder) error {
	m, err := findMember(p.v, p.r.PathValue("name"))
	if err != nil && p.op == ops.Remove {
		return planFormerRemoval(p, p.r.PathValue("name"), order, err)
	}
	if err != nil {
		return err
	}

	item := newItem(ops.Member, m.Name, p.op)
	drain := command.Drain{Member: m.ID, Stop: p.op == ops.Undrain, By: order.By, Reason: order.Reason}
	switch p.op {
	case ops.Remove:
		return planRemoval(p, m, order)
	case ops.Drain:
		if m.Draining {
			item = skipItem(item, "already being drained")
		} else if err := p.checkShadowServers(m); err != nil && !order.Now {
			return err
		}
		p.warnTooFewMembers(m)
	case ops.Undrain:
		if !m.Draining {
			item = skipItem(item, "not being drained")
		}
	}

	p.addChange(item, command.KindDrain, drain)
	return nil
}

// planFormerRemoval plans to record the theft of a member that was already removed, replaced or lost, or to give up a
// member that a recovery has shut out. It returns notFound if neither applies.
func planFormerRemoval(p *plan, name string, order api.MemberOrder, notFound error) error {
	for f := range p.v.Formers() {
		isNamed := strings.EqualFold(f.Name, name) || f.ID.String() == name
		if !isNamed || !order.Stolen && !f.IsAwaited() {
			continue
		}

		warning := "mail stored only on " + f.Name + " will be treated as lost, and resubmit requests will stop waiting for it"
		if order.Stolen {
			warning = theftWarning
		} else if !p.hasConsent(order.Consent, f.Name) {
			return api.Forbiddenf("%s. To accept the loss, use %s", warning, mail.ShellCommand("--confirm", f.Name))
		}
		p.warn(warning)

		remove := command.MemberRemove{Member: f.ID, Now: !order.Stolen, Stolen: order.Stolen, By: order.By, Reason: order.Reason}
		p.addChange(newItem(ops.Member, f.Name, ops.Remove), command.KindMemberRemove, remove)
		return nil
	}

	if order.Stolen {
		return api.NotFoundf("no current or former member named %q", name)
	}
	return notFound
}

// findMovedMember makes this member look for another member at a new address. It needs no quorum, because
// the old address may be the reason why there is none. If there is a leader, the address is also recorded in
// the state.
func findMovedMember(c *call, order api.MemberOrder) (change api.Change, err error) {
	c.openView()
	m, err := findMember(c.v, c.r.PathValue("name"))
	c.closeView()
	if err != nil {
		return change, err
	}

	item := api.ChangeItem{Kind: ops.Member, Name: m.Name, Action: ops.Set, From: m.Addr, To: order.Address}
	change = api.Change{AsOf: c.asOf, DryRun: order.DryRun, Count: 1, Items: []api.ChangeItem{item}}
	if order.DryRun {
		return change, nil
	}

	if err := c.FindMember(c.ctx, m.ID, order.Address); err != nil {
		return change, api.Conflictf("cannot reach %s at %s: %v", m.Name, order.Address, err)
	}

	if c.Host.Reports(c.ctx).Own().Leader != 0 { // the leader may still lack the new address
		set := command.MemberSet{Member: m.ID, Addr: order.Address, By: order.By, Reason: order.Reason}
		a, err := c.propose(command.KindMemberSet, set, item)
		if err != nil {
			return change, err
		}
		change.Index = a.Index
	}

	c.logChanges(change.Index, item)
	return change, nil
}

// planRemoval plans to remove a member. A member that is up is drained first, unless the order
// says otherwise.
func planRemoval(p *plan, m tables.Member, order api.MemberOrder) (err error) {
	p.warnTooFewMembers(m)

	// A thief has the member's key, so its removal cannot wait for a drain.
	if order.Stolen {
		order.Now = true
		p.warnf(theftWarning)
	}

	// Make sure that no mail leaves together with the member.
	switch {
	case m.Up && order.Dead:
		err = api.Conflictf("%s may still be delivering mail; remove it without --dead to drain it, or if it has failed, "+
			"try again after shadow-resubmit-time-span has elapsed", m.Name)
	case order.Now:
		// The administrator has waived these checks.
	case m.Up:
		// It will be drained first, so other members must be able to take its mail.
		err = p.checkShadowServers(m)
	default:
		// It is down, and may be the only member that has some messages.
		err = planContentLoss(p, m, order)
	}

	if err == nil {
		err = planSingleDisk(p, m, order)
	}
	if err != nil {
		return err
	}

	skipsDrain := order.Now || !m.Up // a member that is down cannot be drained
	remove := command.MemberRemove{Member: m.ID, Now: skipsDrain, Stolen: order.Stolen, By: order.By, Reason: order.Reason}
	p.addChange(newItem(ops.Member, m.Name, ops.Remove), command.KindMemberRemove, remove)
	return nil
}

// lostPerEntry limits the number of messages in one log entry.
const lostPerEntry = 1000

// planContentLoss gives up the messages whose content only the dead member has, if the administrator consents.
// Otherwise the remaining members would wait for that content forever. They would never count as complete, and
// so no other member could be removed.
func planContentLoss(p *plan, dead tables.Member, order api.MemberOrder) error {
	list, err := p.Contents.Unstored(p.ctx, dead.ID)
	if err != nil {
		return api.Problemf(http.StatusServiceUnavailable,
			"%v; to remove %s without checking whether other members have its messages, use --now",
			err, dead.Name)
	}
	if len(list) == 0 {
		return nil
	}

	var ids []mail.ID
	bytes := int64(0)
	for i, u := range list {
		ids = append(ids, u.ID)
		bytes += u.Size
		where := "in the Safety Net"
		if u.Active {
			where = "not delivered yet"
		}
		p.add(api.ChangeItem{
			Kind:   ops.Message,
			Name:   u.ID.String(),
			Action: ops.GiveUp,
			To:     fmt.Sprintf("%s, %d bytes, from <%s>", where, u.Size, u.Sender),
		})
		if len(ids) == lostPerEntry || i == len(list)-1 {
			p.addStep(command.KindContentLost, command.ContentLost{
				IDs:    ids,
				By:     order.By,
				Reason: "only " + dead.Name + " had the content",
			})
			ids = nil
		}
	}

	text := fmt.Sprintf("only %s has the content of %s (%d bytes), including %s; "+
		"without it they will remain queued and be neither delivered nor bounced",
		dead.Name, english.Plural(len(list), "message", ""), bytes, list[0].ID)
	if !p.hasConsent(order.Consent, dead.Name) {
		return api.Forbiddenf("%s. To list them, use --dry-run. To accept the loss, use %s",
			text, mail.ShellCommand("--confirm", dead.Name))
	}
	p.warn(text)
	return nil
}

// warnTooFewMembers warns if fewer members than min-voters would be in service once a member is gone.
func (p *plan) warnTooFewMembers(removed tables.Member) {
	n := tables.Count(p.v.Settings().Members, func(m tables.Member) bool { return m.ID != removed.ID && m.InService() })
	if least := p.v.Params().MinVoters; n < least {
		p.warnf("without %s only %s in service, fewer than min-voters (%d); another failure may stop the cluster",
			removed.Name, english.Plural(n, "member is", "members are"), least)
	}
}

// checkShadowServers refuses to remove or drain a member if the remaining members could not accept mail.
// Each message needs a shadow server: a second member that stores it, and delivers it if the first one fails.
func (c *call) checkShadowServers(removed tables.Member) error {
	reports := c.Host.Reports(c.ctx)
	leader, _ := reports.OfLeader()
	n := tables.Count(status.Members(c.v, reports), func(m api.MemberInfo) bool {
		report, hasReplied := reports.ByMember[m.ID]
		hasJustFailed := !hasReplied && leader.Unreachable[m.ID] > 0
		isReliable := m.State == api.MemberUp && !hasJustFailed && !report.RolledBack
		return m.ID != removed.ID && isReliable && m.CanStore()
	})
	needsShadow := c.v.Params().ShadowRedundancyEnabled && c.v.Params().RejectMessageOnShadowFailure
	if n > 1 || !removed.InService() || !needsShadow {
		return nil
	}
	return api.Conflictf("stopping %s would leave fewer than the two members required to store a message, "+
		"so all mail would be deferred with 451; start another member or free up its disk first, or use: %s",
		removed.Name, mail.ShellCommand("mailraft boundary drain", removed.Name, "--now"))
}

// transferLeader makes the named member, or any member that can lead, the Raft leader.
func transferLeader(c *call, order api.LeaderOrder) (l api.Leader, err error) {
	c.openView()
	names := view.NamesOf(c.v)
	before, _ := c.v.Boundary()
	var to tables.Member
	if order.Member != "" {
		to, err = findMember(c.v, order.Member)
	}
	c.closeView()

	l = api.Leader{Member: to.Name, DryRun: order.DryRun}
	if err != nil || order.DryRun {
		return l, err
	}

	id, err := c.Boundary.TransferLeader(c.ctx, to.ID)
	if err != nil {
		c.Logger.Warn("leadership transfer failed", "to", to.Name, "by", order.By, "error", err)
		return l, withoutQuorum(err, "leadership transfer timed out")
	}
	l.Member = names.Name(id)
	if id == before.Leader {
		return l, nil // it led already
	}

	item := newItem(ops.Member, l.Member, ops.Lead)
	// A Tick changes nothing. It only carries the record for the events of the boundary.
	done, err := c.propose(command.KindTick, command.Tick{}, item)
	if err != nil {
		c.Logger.Warn("cannot record leadership transfer event", "error", err)
	}
	c.logChanges(done.Index, item)
	return l, nil
}

func testAlert(c *call, order api.Order) (api.AlertTest, error) {
	t, err := c.TestAlert(c.ctx, order.DryRun)
	if err != nil {
		return t, api.Conflictf("%v", err)
	}
	return t, nil
}

// tokenRoles are the roles for which a token can be created.
var tokenRoles = append([]tables.Role{tables.RoleMember}, tables.ClientRoles...)

const tokenLifeMax = 7 * 24 * time.Hour

// createToken returns a secret with which a new host can get its certificate.
func createToken(c *call, order api.TokenOrder) (t api.Token, err error) {
	t = api.Token{
		Role:     cmp.Or(order.Role, tables.RoleMember),
		Uses:     cmp.Or(order.Uses, 1),
		Lifetime: cmp.Or(order.Lifetime, mail.Duration(time.Hour.Milliseconds())),
	}
	switch {
	case !slices.Contains(tokenRoles, t.Role):
		return t, api.BadRequestf("role: %q is not one of %s", t.Role, ops.List(tokenRoles))
	case order.Replace != "" && t.Uses != 1:
		return t, api.BadRequestf("uses: a token that replaces a member can be used only once")
	case t.Uses < 1 || t.Uses > 100:
		return t, api.BadRequestf("uses: %d is not between 1 and 100", t.Uses)
	case t.Lifetime.Std() < time.Minute || t.Lifetime.Std() > tokenLifeMax:
		return t, api.BadRequestf("life: %s is not between 1m and 7d", mail.FormatDuration(t.Lifetime.Std()))
	}

	c.openView()
	if err := c.checkShard(order, t.Role); err != nil {
		return t, err
	}
	if err := c.checkReplacement(order, &t); err != nil || order.DryRun {
		return t, err
	}
	self, _ := c.v.Member(c.Self)
	c.closeView()

	order.Role, order.Uses, order.Lifetime = t.Role, t.Uses, t.Lifetime
	if t.Token, err = c.Boundary.NewToken(c.ctx, order); err != nil {
		return t, withoutQuorum(err, "no token was created")
	}
	t.Address = self.Addr

	const noIndex = 0 // NewToken does not tell its log entry
	limits := fmt.Sprintf("uses=%d life=%s", t.Uses, mail.FormatDuration(t.Lifetime.Std()))
	c.logChanges(noIndex, api.ChangeItem{
		Kind:   ops.Token,
		Name:   string(t.Role),
		Action: ops.Add,
		To:     limits,
	})
	return t, nil
}

// checkShard refuses an order for a token unless it is clear which mail the new member will store. A member stays in
// its shard for life, so a wrong guess could be corrected only by removing the member.
func (c *call) checkShard(order api.TokenOrder, role tables.Role) error {
	isNewMember := role == tables.RoleMember && order.Replace == ""
	isChosen := order.Shard != 0 || order.Witness
	shards := c.v.Settings().Shards()
	hasOtherShard := slices.ContainsFunc(shards, func(shard tables.Shard) bool { return shard != tables.FirstShard })
	switch {
	case isChosen && !isNewMember:
		return api.BadRequestf("shard and witness only apply to new members; a replacement inherits them from the member it replaces")
	case order.Shard != 0 && order.Witness:
		return api.BadRequestf("shard: a witness cannot belong to a shard")
	case order.Shard < 0 || order.Shard > tables.ShardsMax:
		return api.BadRequestf("shard: %d is not between 1 and %d", order.Shard, tables.ShardsMax)
	case isNewMember && !isChosen && hasOtherShard:
		return api.BadRequestf("this cluster is sharded; choose a shard with --shard, or use --witness")
	}
	return nil
}

// compareStates checks that the replicated state is the same on all members, by comparing its hashes.
func compareStates(c *call, _ api.Order) (api.Hashes, error) {
	list, err := c.Boundary.StateHash(c.ctx)
	slices.SortFunc(list, func(a, b api.MemberHash) int { return cmp.Compare(a.Member, b.Member) })
	h := api.Hashes{Equal: len(list) > 0, Items: list}
	for _, m := range list {
		agrees := m.Error == "" && m.Hash == list[0].Hash && m.Index == list[0].Index
		h.Equal = h.Equal && agrees
	}
	return h, withoutQuorum(err, "cannot compare member states")
}

// planConfirmation ends the warning that mail may be missing because the members continued with older disks.
func planConfirmation(p *plan, order api.Order) error {
	b, _ := p.v.Boundary()
	if b.Rollback == nil || b.Rollback.Confirmed != 0 {
		return api.Conflictf("nothing to confirm: no mail is reported as missing")
	}
	p.addChange(newItem(ops.Boundary, b.Name, ops.ConfirmLoss),
		command.KindRollback, command.Rollback{By: order.By, Reason: order.Reason})
	return nil
}

// planTimeConfirmation lets the common time follow clocks that have jumped ahead.
func planTimeConfirmation(p *plan, _ api.Order) error {
	b, _ := p.v.Boundary()
	if b.FollowJumpAt == 0 {
		return api.Conflictf("nothing to confirm: the clocks have not jumped ahead")
	}
	p.addChange(newItem(ops.Boundary, b.Name, ops.ConfirmTime), command.KindTick, command.Tick{Clocks: command.ClocksConfirmed})
	return nil
}

// planUpgradeFinish ends the wait for a newer format. It refuses while a member does not answer, because the leader
// begins the format only when all members report that they know it.
func planUpgradeFinish(p *plan, _ api.Order) error {
	b, _ := p.v.Boundary()
	if b.NextFormat == 0 {
		return api.Conflictf("no newer format is supported by all members; see \"mailraft boundary members\"")
	}
	reports := p.Host.Reports(p.ctx)
	for m := range p.v.Members() {
		if _, replied := reports.ByMember[m.ID]; !replied && m.Retired == 0 {
			return api.Conflictf("%s is not responding and may come back running the old version; start or remove it first", m.Name)
		}
	}
	p.addChange(newItem(ops.Boundary, b.Name, ops.FinishUpgrade),
		command.KindUseFormat, command.UseFormat{Format: b.NextFormat, At: p.now})
	return nil
}
