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

// This file contains the leader's routine maintenance tasks. The state machine
// has no clock and never acts on its own, so the leader proposes an entry
// whenever work is due. Each entry handles a limited number of messages,
// because new mail is held up while it's applied.

const (
	tickInterval     = time.Second
	idleTickInterval = 20 * time.Second       // longer while idle, since every entry costs a disk sync
	idleAfter        = 15 * time.Second       // time without work before the cluster counts as idle
	slowTick         = 500 * time.Millisecond // a slower tick may indicate a slow disk
	expireRows       = 150                    // messages per entry; each deletes about eight keys
	protectRows      = 250                    // messages per entry
	protectShare     = 5                      // protect may use 1/protectShare of the time
	riskCheckRows    = 1000                   // messages read per call to scanForRisk
	// groupsPerRound is the most messages that one call to expandGroups works on.
	groupsPerRound            = 100
	unshadowedProtectInterval = 10 * tickInterval // used when shadow redundancy is disabled
)

// tick proposes a Tick entry, if one is due, to advance the state machine's
// time. Ticks are less frequent once the cluster is idle, meaning that for
// idleAfter it has had no queued mail and only routine log entries, such as
// ticks and health reports.
//
// A tick also copies members' progress from their heartbeats into the state,
// where these numbers only ever increase:
//
//   - Complete and CompleteActive. A member can only take over a message whose
//     content it has.
//   - Commit, its commit index. This reveals a member that comes back with an
//     older disk image.
//   - Starts, its number of startups. Once a member has started, its join can
//     no longer be retried.
func (d *duties) tick(ctx context.Context) error {
	now, lastWorkIndex := d.node.SinceBoot(), d.state.LastWorkIndex()
	if lastWorkIndex != d.lastWorkIndex {
		d.lastWorkIndex, d.busyUntil = lastWorkIndex, now+idleAfter
	}
	if d.lastTick != 0 && now-d.lastTick < tickInterval {
		return nil
	}

	v := d.state.View()
	settings, hasMail := v.Settings(), v.CountActive(1 /* limit */) > 0
	v.Close()
	tick := command.Tick{Clocks: d.clockStatus()}
	// Retries are driven by the log's time, so they need frequent ticks. So does
	// a forward jump in the members' clocks, which the log's time only follows
	// after a delay that ends at FollowJumpAt.
	isBusy := hasMail || tick.Clocks.AreAhead() || settings.Boundary.FollowJumpAt != 0

	beats := d.node.Heartbeats()
	for _, recorded := range settings.Members {
		beat := beats[recorded.ID] // zero if the member hasn't reported, so nothing has increased
		hasMoreContent := beat.Complete > recorded.Complete || beat.CompleteActive > recorded.CompleteActive
		hasRestarted := beat.Starts > recorded.Starts
		// Ticks themselves increase the indexes that members report. Only count
		// a member as catching up if it's behind lastWorkIndex, or we'd never
		// go idle.
		isCatchingUp := hasMoreContent && recorded.Complete < lastWorkIndex
		isBusy = isBusy || hasRestarted || isCatchingUp
		if hasMoreContent || hasRestarted || beat.Commit > recorded.Commit {
			tick.Complete = append(tick.Complete, command.Complete{
				Member: beat.Member,
				Index:  beat.Complete,
				Active: beat.CompleteActive,
				Commit: beat.Commit,
				Starts: beat.Starts,
			})
		}
	}

	if isBusy {
		d.busyUntil = now + idleAfter
	}
	if now >= d.busyUntil && now-d.lastTick < idleTickInterval {
		return nil
	}

	d.lastTick = now
	_, err := d.propose(ctx, command.KindTick, tick)
	// Keep ticking frequently if our disk may be slow. Followers detect a slow
	// leader by timing how long it takes to apply the latest entry, so they can
	// only replace us if we keep writing entries.
	if end := d.node.SinceBoot(); err != nil || end-now > slowTick {
		d.busyUntil = end + idleAfter
	}
	return err
}

// clockStatus tells the state machine whether the members' wall clocks are far
// ahead of the cluster time (jumped), and if so, whether they were already
// ahead at startup. It returns ClocksUnknown if no majority agrees on the time.
func (d *duties) clockStatus() command.Clocks {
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

// protect restores the redundancy of undelivered messages. Each one needs a
// running primary server, a shadow server and enough holders. The Protect
// command assigns missing primary and shadow servers, and records when a
// message has enough holders again. Members fetch the content on their own.
//
// Messages that can't be fixed yet are retried on every run, and there may be
// many, for example while one of the two members that store the mail is down.
// protect therefore waits between runs, so that members spend at most a fifth
// of their time applying its entries.
//
// A single-member cluster can never find a shadow server, so in that case
// protect only proposes an entry if scanForRisk finds a message that's missing
// something else.
func (d *duties) protect(ctx context.Context) error {
	now := d.node.SinceBoot()
	v := d.state.View()
	isDue := now >= d.protectAfter && v.NeedsProtection()
	isAlone := tables.Count(v.Settings().Members, func(m tables.Member) bool { return !m.IsRetired() }) == 1
	mayHelp := isDue && (!isAlone || d.scanForRisk(v))
	interval := tickInterval
	if !v.Params().ShadowRedundancyEnabled {
		interval = unshadowedProtectInterval // no shadow servers to assign
	}
	v.Close()

	if !isDue {
		return nil
	}
	var err error
	if mayHelp {
		err = d.proposeWithinBudget(ctx, command.KindProtect, command.Limit{Rows: protectRows})
	}

	// Cap took so that one stalled proposal can't postpone the next run for long.
	took := min(d.node.SinceBoot()-now, roundBudget)
	d.protectAfter = now + max(interval, protectShare*took)
	return err
}

// scanForRisk examines the next batch of messages that need the Protect
// command, and reports whether any has no running primary server or too few
// holders (its Risks). The next call starts at the message where this one
// stopped, so it keeps returning true until that message is fixed.
func (d *duties) scanForRisk(v *tables.View) bool {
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

// expandGroups continues expanding messages addressed to groups (mailing lists)
// that have too many recipients for one entry. It works through the oldest
// groupsPerRound messages round-robin, so that one large group doesn't delay
// the others. Newer messages wait until some of those are done.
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

	end := d.node.SinceBoot() + roundBudget
	afterCursor := func(id mail.ID) bool { return bytes.Compare(id[:], d.lastExpanded[:]) > 0 }
	next := max(0, slices.IndexFunc(ids, afterCursor)) // ids is sorted; wrap around after the last one
	for _, id := range slices.Concat(ids[next:], ids[:next]) {
		if err := d.proposeWithinBudget(ctx, command.KindExpand, command.Expand{ID: id}); err != nil {
			return err
		}
		d.lastExpanded = id
		if d.node.SinceBoot() >= end {
			return nil
		}
	}
	return nil
}

// expire deletes delivered messages that have reached the end of their hold
// time in the Safety Net.
func (d *duties) expire(ctx context.Context) error {
	now, ok := d.node.ClusterTime()
	if !ok {
		return cluster.ErrNotLeader
	}
	v := d.state.View()
	found := safetynet.Expirable(v.Tables, now)
	v.Close()
	if !found {
		return nil
	}
	return d.proposeWithinBudget(ctx, command.KindExpire, command.Limit{Rows: expireRows})
}
