package main

import (
	"context"
	"errors"
	"slices"
	"time"

	"mailraft/admin/api"
	"mailraft/internal/await"
	"mailraft/internal/mail"

	"github.com/urfave/cli/v2"
)

// boundaryTurnCommand staggers restarts. Automatic upgrades may reach all hosts at the same time, and the boundary would
// accept no mail if its members restarted together. Each host therefore waits for its turn before it restarts.
func boundaryTurnCommand() *cli.Command {
	return hide(newQuery("await-turn",
		"wait until this member can restart without interrupting mail flow\n"+
			"Members take turns, so you can run this on all of them at once. If the others cannot accept mail without this member, it takes its turn after ten minutes anyway. If there is no quorum, it does not wait for a turn.\n"+
			"Exits with status 1 if another member fails during the wait or has failed in the last day. In that case, do not restart this member.\n"+
			example("mailraft boundary await-turn && systemctl restart mailraft"),
		noArguments, func(s *session) error { return awaitTurn(s.ctx, s.fetchStatus) }))
}

// The time of the boundary is divided into turns. The members get them in the order of their ids.
// A restart may begin only at the start of a turn, so that the next member notices it before its
// own turn. This needs no lock that a crashed member could keep.
const (
	turnTime  = 30 * time.Second
	turnBegin = 10 * time.Second // how long after the start of its turn a member may begin to restart
)

const (
	turnWait     = 10 * time.Minute // until a member restarts although the others cannot accept mail alone
	turnWaitMax  = 2 * turnWait     // leaves time for the turns of all members
	turnPoll     = time.Second
	noQuorumTime = 15 * time.Second // longer than the election of a leader
)

var errNoTurn = errors.New(
	"do not restart this member now: another member is down or not accepting mail; see: mailraft status")

// awaitTurn returns nil when the member whose status it gets may be restarted.
//
// If a member is missing or drained all the time, awaitTurn returns nil in the first turn after turnWait, because the
// restart may be urgent and the wait could be endless. But if a member went missing during the wait or the day
// before, the reason may be the new version. Then it returns an error, so that the remaining members
// keep the old version.
func awaitTurn(ctx context.Context, status func(context.Context) (api.Status, error)) error {
	ctx, cancel := context.WithTimeoutCause(ctx, turnWaitMax, errNoTurn)
	defer cancel()

	began := time.Now()
	mostReady := noQuorumSeen
	var clock boundaryClock
	for {
		st, err := status(ctx)
		waited := time.Since(began)
		if hasQuorum := err == nil && st.Member.Leader != 0; hasQuorum {
			clock.observe(st.Time)
			ready := countOthersReady(st)
			mostReady = max(mostReady, ready)
			hasFailed := ready < mostReady || hasRecentFailure(st)
			mayRestart := canSpare(st) || waited > turnWait && !hasFailed
			if mayRestart && hasTurn(st, clock) {
				return nil
			}
		}

		if mostReady == noQuorumSeen && waited > noQuorumTime {
			return nil // this member accepts no mail now either
		}
		if !await.Sleep(ctx, turnPoll) {
			return context.Cause(ctx)
		}
	}
}

// noQuorumSeen stands for the number of ready members as long as no status had a leader.
const noQuorumSeen = -1

// isReadyVoter reports whether a voter is running and refuses no mail. A witness has no refusal while it can stand in.
func isReadyVoter(m *api.MemberInfo) bool {
	// A member that has stopped counts as up for some seconds. Refill is set only if it has answered just now.
	isRunning := m.State == api.MemberUp && m.Refill != nil
	return isRunning && m.Refusal == nil && m.Role != api.RoleNonVoter
}

// countOthersReady returns the number of ready voters, apart from the one that sent the status.
func countOthersReady(st api.Status) (n int) {
	for _, m := range st.Members {
		if m.ID != st.Member.ID && isReadyVoter(&m) {
			n++
		}
	}
	return n
}

// canSpare reports whether the other members can accept and deliver mail without the one that sent the status.
func canSpare(st api.Status) bool {
	isSelf := func(m *api.MemberInfo) bool { return m.ID == st.Member.ID }
	isReadyOther := func(m *api.MemberInfo) bool { return !isSelf(m) && isReadyVoter(m) }
	for _, s := range st.Shards() { // no other shard can deliver the mail of this member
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
	return countOthersReady(st) >= min(voters/2+1, voters-1) // two voters cannot spare any, so waiting would not help
}

// failureAge is how old a failure may be that counts as a result of the same upgrade. Unattended
// upgrades install a package on all hosts within a day.
const failureAge = 24 * time.Hour

// hasRecentFailure reports whether a voter is down that was up within failureAge.
func hasRecentFailure(st api.Status) bool {
	return slices.ContainsFunc(st.Members, func(m api.MemberInfo) bool {
		isDownVoter := m.Role != api.RoleNonVoter && m.State == api.MemberDown
		return isDownVoter && st.Time.Sub(m.Since) < failureAge
	})
}

// boundaryClock estimates the time of the boundary between two log entries. The time in the status of an idle boundary
// is many seconds old. If a member relied on that time, it could begin to restart when its turn is nearly over.
type boundaryClock struct {
	last    mail.Time // of the last status
	changed time.Time // when last has changed; zero until then, because the age of the first time is unknown
}

// observe records the time in a status.
func (c *boundaryClock) observe(at mail.Time) {
	if c.last != 0 && at != c.last {
		c.changed = time.Now()
	}
	c.last = at
}

// hasTurn reports whether the turn of the member that sent the status has just begun.
func hasTurn(st api.Status, clock boundaryClock) bool {
	if clock.changed.IsZero() {
		return false
	}
	var ids []mail.MemberID
	for _, m := range st.Members {
		ids = append(ids, m.ID)
	}
	slices.Sort(ids)
	now := time.Duration(clock.last)*time.Millisecond + time.Since(clock.changed)
	owner := int(now/turnTime) % len(ids)
	return now%turnTime < turnBegin && owner == slices.Index(ids, st.Member.ID)
}
