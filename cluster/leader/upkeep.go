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

// This file has the leader's routine work on messages. The state machine has no clock and does
// nothing by itself, so the leader proposes an entry whenever such work is due. Each entry handles
// a limited number of messages, because new mail waits while an entry is applied.

const (
	tickInterval      = time.Second // how often time passes in an idle boundary
	expireRows        = 150         // messages in one entry; each deletes about eight keys
	protectRows       = 250         // messages in one entry
	groupsPerRound    = 100
	unshadowedProtect = 10 * tickInterval // interval of protect when shadow redundancy is disabled
)

// tick lets time pass in the log. It also records up to which log index each
// member has all content, because only such a member may take over a message.
//
// The members report these numbers in their heartbeats (see cluster.Heartbeat). The entry lists only members for
// which a number has grown. Commit and Starts are recorded to recognize a member that returns with an older disk.
func (d *Duties) tick(ctx context.Context, term uint64) error {
	now := d.node.Boot()
	if d.lastTick != 0 && now-d.lastTick < tickInterval {
		return nil
	}
	known := map[mail.MemberID]tables.Member{}
	for _, m := range d.members() {
		known[m.ID] = m
	}
	tick := command.Tick{Clocks: d.judgeClocks()}
	for _, beat := range d.node.Heartbeats() {
		was, ok := known[beat.Member]
		hasMoreContent := beat.Complete > was.Complete || beat.Active > was.CompleteActive
		hasNews := hasMoreContent || beat.Commit > was.Commit || beat.Starts > was.Starts
		if ok && hasNews {
			tick.Complete = append(tick.Complete, command.Complete{
				Member: beat.Member,
				Index:  beat.Complete,
				Active: beat.Active,
				Commit: beat.Commit,
				Starts: beat.Starts,
			})
		}
	}
	d.lastTick = now
	_, err := d.propose(ctx, term, command.KindTick, tick)
	return err
}

// judgeClocks returns what a tick says about the clocks of the members.
func (d *Duties) judgeClocks() command.Clocks {
	switch jumped, known := d.node.ClocksJumped(); {
	case jumped:
		return command.ClocksJumped
	case known:
		return command.ClocksSteady
	}
	return command.ClocksUnknown
}

// protect finds members for messages that lack a primary server that is up (the member that
// delivers the message), a shadow server (the member that takes over if the primary fails), or
// enough copies of their content. If no member can be chosen now, the next call tries again.
func (d *Duties) protect(ctx context.Context, term uint64) error {
	now := d.node.Boot()
	v := d.state.View()
	needed := v.NeedsProtection()
	interval := tickInterval
	if !v.Params().ShadowRedundancyEnabled {
		interval = unshadowedProtect // no shadow servers are wanted, so only a missing primary can be helped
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

// expandGroups adds the next recipients to messages that are addressed to groups too large for
// one entry. The messages take turns, so that one large group does not delay other messages.
func (d *Duties) expandGroups(ctx context.Context, term uint64) error {
	v := d.state.View()
	var ids []mail.ID
	for id := range v.Expanding() {
		ids = append(ids, id)
		if len(ids) == groupsPerRound {
			break
		}
	}
	v.Close()
	end := d.node.Boot() + roundTime
	hasNextTurn := func(id mail.ID) bool { return bytes.Compare(id[:], d.lastExpanded[:]) > 0 }
	next := max(0, slices.IndexFunc(ids, hasNextTurn)) // after the last message, the first follows
	for _, id := range slices.Concat(ids[next:], ids[:next]) {
		if err := d.proposeForRound(ctx, term, command.KindExpand, command.Expand{ID: id}); err != nil {
			return err
		}
		d.lastExpanded = id
		if d.node.Boot() >= end {
			return nil
		}
	}
	return nil
}

// expire deletes messages whose time in the Safety Net is over. The Safety Net keeps delivered
// mail for a while, so that it can be sent again.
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
