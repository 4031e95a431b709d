package leader

import (
	"bytes"
	"context"
	"slices"
	"time"

	"mailraft/cluster"
	"mailraft/fsm/command"
	"mailraft/fsm/safetynet"
	"mailraft/fsm/tables"
	"mailraft/internal/mail"
)

const (
	tickInterval      = time.Second // how often time passes in an idle boundary
	expireRows        = 150         // messages in one entry; each deletes about eight keys
	protectRows       = 250         // messages in one entry
	groupsPerRound    = 100
	unshadowedProtect = 10 * tickInterval // interval of protect when shadow redundancy is disabled
)

// tick lets time pass in the log. It also records up to which log index each
// member has all content, because only such a member may take over a message.
func (d *Duties) tick(ctx context.Context, term uint64) error {
	now := d.node.Boot()
	if d.lastTick != 0 && now-d.lastTick < tickInterval {
		return nil
	}
	known := map[mail.MemberID]tables.Member{}
	for _, m := range d.members() {
		known[m.ID] = m
	}
	var t command.Tick
	for _, r := range d.node.Heartbeats() {
		was, ok := known[r.Member]
		if ok && (r.Complete > was.Complete || r.Active > was.CompleteActive || r.Commit > was.Commit || r.Starts > was.Starts) {
			t.Complete = append(t.Complete, command.Complete{Member: r.Member, Index: r.Complete, Active: r.Active, Commit: r.Commit, Starts: r.Starts})
		}
	}
	d.lastTick = now
	_, err := d.propose(ctx, term, command.KindTick, t)
	return err
}

// protect gives a shadow server, or a primary server that is up, to messages
// without one. If no member can be chosen now, the next call tries again.
func (d *Duties) protect(ctx context.Context, term uint64) error {
	now := d.node.Boot()
	v := d.state.View()
	needed, interval := v.NeedsProtection(), tickInterval
	if !v.Params().ShadowRedundancyEnabled {
		interval = unshadowedProtect // only messages without a primary server can be helped
	}
	v.Close()
	if now-d.lastProtect < interval {
		return nil
	}
	d.lastProtect = now
	if !needed {
		return nil
	}
	return d.proposeForRound(ctx, term, command.KindProtect, command.Limit{Rows: protectRows})
}

// expandGroups continues the expansion of messages to large groups. The
// messages take turns, so that one large group does not delay the others.
func (d *Duties) expandGroups(ctx context.Context, term uint64) error {
	v := d.state.View()
	var ids []mail.ID
	for id := range v.Expanding() {
		if ids = append(ids, id); len(ids) == groupsPerRound {
			break
		}
	}
	v.Close()
	end := d.node.Boot() + roundTime
	next := max(0, slices.IndexFunc(ids, func(id mail.ID) bool { return bytes.Compare(id[:], d.lastExpanded[:]) > 0 }))
	for _, id := range slices.Concat(ids[next:], ids[:next]) {
		if err := d.proposeForRound(ctx, term, command.KindExpand, command.Expand{ID: id}); err != nil {
			return err
		}
		if d.lastExpanded = id; d.node.Boot() >= end {
			return nil
		}
	}
	return nil
}

// expire deletes messages after their hold time.
func (d *Duties) expire(ctx context.Context, term uint64) error {
	now, ok := d.node.Time()
	if !ok {
		return cluster.ErrNotLeader
	}
	v := d.state.View()
	found := safetynet.Expirable(v.Tables, now)
	v.Close()
	if !found {
		return nil
	}
	return d.proposeForRound(ctx, term, command.KindExpire, command.Limit{Rows: expireRows})
}
