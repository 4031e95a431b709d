package watchdog

import (
	"context"
	"errors"
	"slices"
	"time"

	"mailraft/admin/api"
	"mailraft/mailhost/mariadb"
)

const (
	// outageIntervals is how long replication may be down before we report it,
	// as a multiple of Watchdog.Interval. It must cover a restart of the other
	// MariaDB, plus the minute between reconnection attempts.
	outageIntervals = 5
	deniedIntervals = 60 // backoff after a denied login, since MariaDB logs each one

	replicationFile = "replication.json"
)

// replicationCheck monitors MariaDB replication. If that stops, user lookups
// keep succeeding but return outdated passwords, so no other check would
// notice.
type replicationCheck struct {
	*Watchdog
	deniedAt  time.Time
	downSince time.Time // when replication was first seen down with the peer up, or zero

	// isOverdue is set when we report a failure, and only cleared when
	// replication works again. It's saved to disk, because otherwise every
	// reboot would hide the problem for several minutes.
	isOverdue bool
}

func (c *replicationCheck) run(ctx context.Context, t runInfo) []api.Finding {
	if t.number == 0 {
		c.load(replicationFile, &c.isOverdue)
	}
	found := c.checkSources(ctx, t)

	// After a boot, MariaDB and the member may still be starting, so we can't
	// tell yet whether the problem is fixed. Returning an unconfirmed finding
	// holds back the first report until the next run.
	if t.number == 0 && c.isOverdue && found == nil {
		return newFinding(api.FindingUserReplication, "replication was failing before the last restart")
	}
	return found
}

func (c *replicationCheck) checkSources(ctx context.Context, t runInfo) []api.Finding {
	if !t.isForced && time.Since(c.deniedAt) < deniedIntervals*c.Interval {
		return nil
	}

	// Don't report an unresponsive MariaDB here. If users depend on it, their
	// lookups will fail.
	sources, err := mariadb.ListSources(ctx)
	if errors.Is(err, mariadb.ErrDenied) {
		c.deniedAt = time.Now()
	}
	if err != nil {
		return nil
	}

	broken := slices.DeleteFunc(sources, func(s mariadb.Source) bool { return s.IsWorking })
	if len(broken) == 0 {
		c.downSince = time.Time{}
		c.setOverdue(ctx, false)
		return nil
	}
	if i := slices.IndexFunc(broken, func(s mariadb.Source) bool { return s.Failure != "" }); i >= 0 {
		c.setOverdue(ctx, true)
		return newFinding(api.FindingUserReplication, "stopped by error %s", broken[i].Failure)
	}

	// Replication is either trying to connect or was stopped manually. That
	// doesn't matter while the other server is down, as there's nothing to
	// miss.
	if site, err := c.locate(ctx); err != nil || !site.IsPeerUp {
		c.downSince = time.Time{}
		return nil
	}
	if c.downSince.IsZero() {
		c.downSince = time.Now()
	}
	if !c.isOverdue && time.Since(c.downSince) < outageIntervals*c.Interval {
		return nil
	}

	c.setOverdue(ctx, true)
	return newFinding(api.FindingUserReplication, "stopped or unable to connect to %s", broken[0].Host)
}

func (c *replicationCheck) setOverdue(ctx context.Context, isOverdue bool) {
	if isOverdue != c.isOverdue {
		c.isOverdue = isOverdue
		c.save(ctx, replicationFile, isOverdue)
	}
}
