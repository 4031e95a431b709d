package main

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"slices"
	"time"

	"mailraft/admin/api"
	"mailraft/internal/await"
	"mailraft/internal/mail"

	"github.com/urfave/cli/v2"
)

// boundaryAwaitTurnCommand returns "boundary await-turn", which coordinates rolling
// restarts. An unattended upgrade can reach every host at the same time, and
// the cluster would stop accepting mail if all its members restarted together.
func boundaryAwaitTurnCommand() *cli.Command {
	return hide(newQuery("await-turn",
		"wait until this member can restart without interrupting mail flow\n"+
			"Members take turns, so you can run this on all of them at once. If the others cannot accept mail without this member, it takes its turn after ten minutes anyway. If there is no quorum, it does not wait for a turn.\n"+
			"It does not force a turn if another member fails during the wait, or failed in the last day and is still down. If the others still need this member after 20 minutes, it exits with status 1. In that case, do not restart this member.\n"+
			example("mailraft boundary await-turn && systemctl restart mailraft"),
		noArguments, awaitMemberTurn))
}

func awaitMemberTurn(s *session) error {
	// If every host asked the same remote member, they'd all restart in its turn.
	if !s.client.IsLocal() && !s.IsSet("addr") {
		return usageError("$MAILRAFT_ADDR may refer to another member; unset it, or name the member to restart with --addr")
	}
	return awaitTurn(s.ctx, s.fetchStatus)
}

// Cluster time is divided into turns. They're assigned round-robin in member ID
// order, so with three members, each gets 30 seconds out of every 90. A member
// may only restart early in its turn, so that the next member has time to
// notice that it's down. Unlike a lock, a turn can't be left held by a crashed
// member.
const (
	turnLength    = 30 * time.Second
	restartWindow = 10 * time.Second // a restart may only begin within this time of the turn's start
)

const (
	forceRestartAfter = 10 * time.Minute      // after this, restart even if it interrupts mail flow
	maxTurnWait       = 2 * forceRestartAfter // overall timeout; leaves time for every member's turn
	turnPollInterval  = time.Second
	noQuorumTimeout   = 15 * time.Second // longer than a leader election
)

var errNoTurn = errors.New(
	"do not restart this member now: another member is down or not accepting mail; see: mailraft status")

// awaitTurn blocks until it's safe to restart a member. It polls status, which
// must return that member's view of the cluster. There are four outcomes:
//
//   - Normally, it returns nil once it's the member's turn and the others can
//     handle mail without it.
//   - If the others still can't after forceRestartAfter, for example because
//     one is drained or has long been down, it returns nil at the member's next
//     turn anyway. The restart may be urgent, and the wait might never end.
//   - However, it won't force a restart if another member failed during the
//     wait or within recentFailureWindow. The new version may be to blame, so
//     the remaining members should stay on the old one. It keeps waiting, and
//     returns errNoTurn after maxTurnWait.
//   - If it never sees a quorum, there's no mail flow to protect, so it returns
//     nil after noQuorumTimeout. That includes a member that doesn't respond,
//     since a restart may be what it needs, unless we have the wrong socket.
func awaitTurn(ctx context.Context, status func(context.Context) (api.Status, error)) error {
	ctx, cancel := context.WithTimeoutCause(ctx, maxTurnWait, errNoTurn)
	defer cancel()

	start := time.Now()
	// Track the highest number of other members that were ready at once. If the
	// count later drops below it, one of them has failed while we were waiting.
	peakReady := noQuorumSeen
	var clock boundaryClock
	for {
		st, err := status(ctx)
		if exitCode(err) == exitNotAllowed {
			return err // being denied the status says nothing about the quorum
		}

		waited := time.Since(start)
		if hasQuorum := err == nil && st.Member.Leader != 0; hasQuorum {
			clock.observe(st.Time)
			ready := countOthersReady(st)
			peakReady = max(peakReady, ready)
			otherHasFailed := ready < peakReady || hasRecentFailure(st)
			mayRestart := canSpare(st) || waited > forceRestartAfter && !otherHasFailed
			if mayRestart && hasTurn(st, clock) {
				return nil
			}
		}

		if peakReady == noQuorumSeen && waited > noQuorumTimeout {
			if errors.Is(err, fs.ErrNotExist) && serviceState() == "active" {
				return configurationError(fmt.Errorf("do not restart this member now: it is running, but its socket was not found; "+
					"specify --socket or set MAILRAFT_CONFIG (%v)", err))
			}
			return nil // without a quorum, there's no mail flow to interrupt
		}
		if !await.Sleep(ctx, turnPollInterval) {
			return context.Cause(ctx)
		}
	}
}

// noQuorumSeen takes the place of a ready count until we've seen a status with
// a leader.
const noQuorumSeen = -1

// isReadyVoter reports whether m is a running voter that can accept mail. A
// witness doesn't accept mail itself, but qualifies as long as it's able to
// store mail in place of an unavailable member.
func isReadyVoter(m *api.MemberInfo) bool {
	// A stopped member is still reported as up for a few seconds, so we also
	// require that it responded to this status request. Refill is non-nil only
	// if it did; its contents don't matter here.
	isRunning := m.State == api.MemberUp && m.Refill != nil
	return isRunning && m.Refusal == nil && m.Role != api.RoleNonVoter
}

// countOthersReady returns the number of ready voters, excluding the member
// that reported st.
func countOthersReady(st api.Status) (n int) {
	for _, m := range st.Members {
		if m.ID != st.Member.ID && isReadyVoter(&m) {
			n++
		}
	}
	return n
}

// canSpare reports whether the cluster can accept and deliver mail without the
// member that reported st. That takes a majority of the voters, and another
// ready member in the same shard. If the member is alone in its shard, there's
// nobody to wait for.
func canSpare(st api.Status) bool {
	isSelf := func(m *api.MemberInfo) bool { return m.ID == st.Member.ID }
	isReadyOther := func(m *api.MemberInfo) bool { return !isSelf(m) && isReadyVoter(m) }
	for _, s := range st.Shards() { // only its own shard can deliver this member's mail
		if len(s.Members) > 1 && slices.ContainsFunc(s.Members, isSelf) && !slices.ContainsFunc(s.Members, isReadyOther) {
			return false
		}
	}
	voters := 0
	for _, m := range st.Members {
		if m.Role != api.RoleNonVoter {
			voters++
		}
	}
	return countOthersReady(st) >= min(voters/2+1, voters-1) // with one or two voters, settle for all the others
}

// recentFailureWindow is how long a failure is assumed to be caused by the
// current upgrade. Unattended upgrades reach every host within a day.
const recentFailureWindow = 24 * time.Hour

// hasRecentFailure reports whether any voter went down within
// recentFailureWindow and is still down.
func hasRecentFailure(st api.Status) bool {
	return slices.ContainsFunc(st.Members, func(m api.MemberInfo) bool {
		isDownVoter := m.Role != api.RoleNonVoter && m.State == api.MemberDown
		return isDownVoter && st.Time.Sub(m.Since) < recentFailureWindow
	})
}

// boundaryClock estimates the current cluster time. The time in a status only
// advances with each log entry, so on an idle cluster it can be many seconds
// old. Using it directly could start a restart at the very end of a turn.
type boundaryClock struct {
	last      mail.Time // cluster time in the latest status
	changedAt time.Time // local time when c.last was seen to change; zero until then, as the first value's age is unknown
}

// observe records the cluster time from a status.
func (c *boundaryClock) observe(at mail.Time) {
	if c.last != 0 && at != c.last {
		c.changedAt = time.Now()
	}
	c.last = at
}

// hasTurn reports whether the member that reported st is within restartWindow
// of the start of its turn.
func hasTurn(st api.Status, clock boundaryClock) bool {
	if clock.changedAt.IsZero() {
		return false
	}
	var ids []mail.MemberID
	for _, m := range st.Members {
		ids = append(ids, m.ID)
	}
	slices.Sort(ids)
	now := time.Duration(clock.last)*time.Millisecond + time.Since(clock.changedAt)
	owner := int(now/turnLength) % len(ids)
	return now%turnLength < restartWindow && owner == slices.Index(ids, st.Member.ID)
}
