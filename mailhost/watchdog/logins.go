package watchdog

import (
	"context"
	"time"

	"mailraft/admin/api"
	"mailraft/mailhost/doveadm"
)

// maxLoginQueueTime is how long logins may keep queueing before we report it.
// The hook disconnects a client after 50 seconds, and many give up sooner.
const maxLoginQueueTime = 30 * time.Second

// loginCheck detects an overloaded Dovecot, which still passes the other checks
// because they never log in. Its finding doesn't cause a failover, since the
// load would follow the users.
type loginCheck struct {
	countWaiting func(context.Context) int
	queuedSince  time.Time // zero if the last run found no queue
}

func (c *loginCheck) run(ctx context.Context, _ runInfo) []api.Finding {
	waiting := c.countWaiting(ctx)
	switch {
	case waiting < doveadm.LoginQueueThreshold:
		c.queuedSince = time.Time{}
	case c.queuedSince.IsZero():
		c.queuedSince = time.Now()
	case time.Since(c.queuedSince) >= maxLoginQueueTime:
		return newFinding(api.FindingLoginsQueued, "%d clients are waiting", waiting)
	}
	return nil
}
