package watchdog

import (
	"context"
	"encoding/csv"
	"slices"
	"strconv"
	"strings"
	"time"

	"mailraft/admin/api"
	"mailraft/mailhost/doveadm"
)

// maxLoginQueueTime is how long logins may keep queueing before we report it.
// The hook disconnects a client after 50 seconds, and many give up sooner.
const maxLoginQueueTime = 30 * time.Second

// loginCheck detects a queue of clients in Dovecot or HAProxy. An overloaded
// Dovecot still passes the other checks, because they never log in. The finding
// doesn't cause a failover, since the load would follow the users.
type loginCheck struct {
	kind         api.FindingKind
	countWaiting loginCounter
	queuedSince  time.Time // zero if the last run found no queue
}

// loginCounter returns the number of waiting clients that keep a check's timer
// running, and how many of them the check should report.
type loginCounter func(context.Context) (waiting, reported int)

func newLoginCheck(kind api.FindingKind, countWaiting loginCounter) *check {
	c := newCheck(kind, (&loginCheck{kind: kind, countWaiting: countWaiting}).run)
	c.isImmediate = true // loginCheck does its own confirming
	return c
}

func (c *loginCheck) run(ctx context.Context, _ runInfo) []api.Finding {
	waiting, reported := c.countWaiting(ctx)
	switch {
	case waiting < doveadm.LoginQueueThreshold:
		c.queuedSince = time.Time{}
	case c.queuedSince.IsZero():
		c.queuedSince = time.Now()
	case time.Since(c.queuedSince) >= maxLoginQueueTime && reported >= doveadm.LoginQueueThreshold:
		return newFinding(c.kind, "%d clients are waiting", reported)
	}
	return nil
}

// loginQueues divides the waiting clients into those that admission control
// accounts for, and the rest. Each is reported once, so that logins that stall
// during admission can't go unreported. Dovecot's queue keeps both timers
// running, because it passes back and forth when few logins finish.
type loginQueues struct {
	inDovecot, inProxy func(context.Context) int
	isAdmitting        func() bool // may be nil
}

func (q loginQueues) countExpected(ctx context.Context) (waiting, reported int) {
	inProxy := q.inProxy(ctx)
	waiting = inProxy + q.inDovecot(ctx)
	if q.isDovecotControlled() {
		return waiting, waiting
	}
	return waiting, inProxy
}

func (q loginQueues) countUnexpected(ctx context.Context) (waiting, reported int) {
	waiting = q.inDovecot(ctx)
	if q.isDovecotControlled() {
		return waiting, 0
	}
	return waiting, waiting
}

func (q loginQueues) isDovecotControlled() bool { return q.isAdmitting != nil && q.isAdmitting() }

// countHeldClients returns the number of clients that admission control is
// holding in the local HAProxy. It returns 0 if HAProxy doesn't answer, which
// checkProxy reports.
func (w *Watchdog) countHeldClients(ctx context.Context) (held int) {
	stats, _ := QueryProxy(ctx, w.ProxySocket, "show stat")
	rows, err := csv.NewReader(strings.NewReader(stats)).ReadAll()
	if err != nil || len(rows) == 0 {
		return 0
	}
	queue := slices.Index(rows[0], "qcur")
	if queue < 0 {
		return 0
	}

	for _, row := range rows[1:] {
		queued, _ := strconv.Atoi(row[queue]) // empty for a frontend
		held += queued
	}
	return held
}
