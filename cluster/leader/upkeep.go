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
	tickInterval      = time.Second            // how often time passes
	idleTickInterval  = 20 * time.Second       // how often it passes in an idle boundary, because each entry costs a sync
	settleTime        = 15 * time.Second       // from the last work until a boundary is idle
	slowTick          = 500 * time.Millisecond // a tick that takes longer may show a slow disk
	expireRows        = 150                    // messages in one entry; each deletes about eight keys
	protectRows       = 250                    // messages in one entry
	protectShare      = 5                      // protect takes at most one in so many seconds
	riskCheckRows     = 1000                   // messages that one call of findRisk reads
	groupsPerRound    = 100
	unshadowedProtect = 10 * tickInterval // interval of protect when shadow redundancy is disabled
)

// tick lets time pass in the log. It also records up to which log index each
// member has all content, because only such a member may take over a message.
//
// The members report these numbers in their heartbeats (see cluster.Heartbeat). The entry lists only members for
// which a number has grown. Commit and Starts are recorded to recognize a member that returns with an older disk.
//
// The leader ticks less often while the boundary is idle: no mail is queued, and nothing has happened for settleTime.
func (d *duties) tick(ctx context.Context) error {
	now, lastWork := d.node.Boot(), d.state.LastWork()
	if lastWork != d.lastWork {
		d.lastWork, d.busyUntil = lastWork, now+settleTime
	}
	if d.lastTick != 0 && now-d.lastTick < tickInterval {
		return nil
	}

	v := d.state.View()
	settings, hasMail := v.Settings(), v.CountActive(1) > 0
	v.Close()
	tick := command.Tick{Clocks: d.judgeClocks()}
	// Retries and the wait after a jump of the clocks go by the time in the log, so it must pass in small steps.
	isBusy := hasMail || tick.Clocks.AreAhead() || settings.Boundary.FollowJumpAt != 0

	beats := d.node.Heartbeats()
	for _, was := range settings.Members {
		beat := beats[was.ID] // if the member has not reported, no number has grown
		hasMoreContent := beat.Complete > was.Complete || beat.Active > was.CompleteActive
		hasRestarted := beat.Starts > was.Starts
		// Each tick raises the numbers that the members report next. That alone is no reason for another tick.
		isCatchingUp := hasMoreContent && was.Complete < lastWork
		isBusy = isBusy || hasRestarted || isCatchingUp
		if hasMoreContent || hasRestarted || beat.Commit > was.Commit {
			tick.Complete = append(tick.Complete, command.Complete{
				Member: beat.Member,
				Index:  beat.Complete,
				Active: beat.Active,
				Commit: beat.Commit,
				Starts: beat.Starts,
			})
		}
	}

	if isBusy {
		d.busyUntil = now + settleTime
	}
	if now >= d.busyUntil && now-d.lastTick < idleTickInterval {
		return nil
	}

	d.lastTick = now
	_, err := d.propose(ctx, command.KindTick, tick)
	// The followers need a series of slow entries before they replace a leader with a slow disk.
	if end := d.node.Boot(); err != nil || end-now > slowTick {
		d.busyUntil = end + settleTime
	}
	return err
}

// judgeClocks returns what a tick says about the clocks of the members.
func (d *duties) judgeClocks() command.Clocks {
	switch jumped, known := d.node.ClocksJumped(); {
	case jumped && d.node.StartedAhead():
		return command.ClocksStartedAhead
	case jumped:
		return command.ClocksJumped
	case known:
		return command.ClocksSteady
	}
	return command.ClocksUnknown
}

// protect finds members for messages that lack a primary server that is up, a shadow server, or enough holders. If no
// member can be chosen now, the next call tries again.
//
// While one member of a shard of two is down, no call can help, and the list may have a whole backlog of mail. So
// protect pauses after its work, and takes at most a fifth of the time in which members apply entries.
//
// The only member of a boundary cannot find a shadow server, so it proposes nothing unless a message lacks more than that.
func (d *duties) protect(ctx context.Context) error {
	now := d.node.Boot()
	v := d.state.View()
	isDue := now >= d.protectAfter && v.NeedsProtection()
	isAlone := tables.Count(v.Settings().Members, func(m tables.Member) bool { return m.Retired == 0 }) == 1
	mayHelp := isDue && (!isAlone || d.findRisk(v))
	interval := tickInterval
	if !v.Params().ShadowRedundancyEnabled {
		interval = unshadowedProtect // no shadow servers are wanted, so only a missing primary can be helped
	}
	v.Close()

	if !isDue {
		return nil
	}
	var err error
	if mayHelp {
		err = d.proposeForRound(ctx, command.KindProtect, command.Limit{Rows: protectRows})
	}

	took := min(d.node.Boot()-now, roundTime)
	d.protectAfter = now + max(interval, protectShare*took)
	return err
}

// findRisk reports whether one of the next unprotected messages lacks a primary server or holders, as after the other
// members were lost or removed. A long queue takes several calls.
func (d *duties) findRisk(v *tables.View) bool {
	rows := 0
	for m := range v.Unprotected(d.nextRiskCheck) {
		rows++
		if hasRisk := m.Risks != (tables.Risks{}); hasRisk || rows == riskCheckRows {
			d.nextRiskCheck = m.ID
			return hasRisk
		}
	}
	d.nextRiskCheck = mail.ID{}
	return false
}

// expandGroups adds the next recipients to messages that are addressed to groups too large for
// one entry. The messages take turns, so that one large group does not delay other messages.
func (d *duties) expandGroups(ctx context.Context) error {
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
		if err := d.proposeForRound(ctx, command.KindExpand, command.Expand{ID: id}); err != nil {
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
func (d *duties) expire(ctx context.Context) error {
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
	return d.proposeForRound(ctx, command.KindExpire, command.Limit{Rows: expireRows})
}
