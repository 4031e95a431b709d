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
	outageIntervals       = 5
	loginBackoffIntervals = 60 // intervals to wait after MariaDB denies our login, since it logs each attempt

	replicationFile = "replication.json"
)

// replicationCheck monitors MariaDB replication, for sites that use it to keep
// the user database the same on both servers. If replication stops, user
// lookups keep succeeding but return outdated passwords, so no other check
// would notice.
type replicationCheck struct {
	*Watchdog
	// loginDeniedAt is when MariaDB last denied our login as root, or zero.
	loginDeniedAt time.Time
	downSince     time.Time // when replication was first seen down while the other server was up, or zero

	// hasFailed is set when we return a replication failure, and only cleared
	// when replication works again. While it's set, an outage is reported
	// without waiting for outageIntervals. It's saved in replicationFile,
	// because otherwise every reboot would hide the problem for several
	// minutes.
	hasFailed bool
}

func (c *replicationCheck) run(ctx context.Context, info runInfo) []api.Finding {
	if info.previousRuns == 0 {
		c.loadState(replicationFile, &c.hasFailed)
	}
	found := c.checkSources(ctx, info)

	// Replication was failing before the watchdog restarted, and we haven't
	// seen it work since. After a boot, that may be because MariaDB and the
	// member are still starting. Return a finding anyway: it won't be reported
	// unless the next run confirms it, but it makes the watchdog's first report
	// wait for that run rather than declare the problem fixed.
	if info.previousRuns == 0 && c.hasFailed && found == nil {
		return newFinding(api.FindingUserReplication, "replication was failing before the last restart")
	}
	return found
}

// checkSources returns a finding if replication from any source was stopped by
// an error, or has been down for outageIntervals while the other server was up.
// It returns nil if it can't query MariaDB.
func (c *replicationCheck) checkSources(ctx context.Context, info runInfo) []api.Finding {
	// Back off after a denied login, unless an admin has reloaded the service
	// to run all checks now.
	if !info.isAfterReload && time.Since(c.loginDeniedAt) < loginBackoffIntervals*c.Interval {
		return nil
	}

	// Don't report an unresponsive MariaDB here. If users depend on it, their
	// lookups will fail.
	sources, err := mariadb.ListSources(ctx)
	if errors.Is(err, mariadb.ErrDenied) {
		c.loginDeniedAt = time.Now()
	}
	if err != nil {
		return nil
	}

	broken := slices.DeleteFunc(sources, func(s mariadb.Source) bool { return s.IsWorking })
	if len(broken) == 0 {
		c.downSince = time.Time{}
		c.setFailed(ctx, false)
		return nil
	}
	if i := slices.IndexFunc(broken, func(s mariadb.Source) bool { return s.Failure != "" }); i >= 0 {
		c.setFailed(ctx, true)
		return newFinding(api.FindingUserReplication, "stopped by error %s", broken[i].Failure)
	}

	// Replication is either trying to connect or was stopped manually. That
	// doesn't matter while the other server is down, as there's nothing to
	// miss.
	if site, err := c.querySite(ctx); err != nil || !site.IsPeerUp {
		c.downSince = time.Time{}
		return nil
	}
	if c.downSince.IsZero() {
		c.downSince = time.Now()
	}
	if !c.hasFailed && time.Since(c.downSince) < outageIntervals*c.Interval {
		return nil
	}

	c.setFailed(ctx, true)
	return newFinding(api.FindingUserReplication, "stopped or unable to connect to %s", broken[0].Host)
}

func (c *replicationCheck) setFailed(ctx context.Context, hasFailed bool) {
	if hasFailed != c.hasFailed {
		c.hasFailed = hasFailed
		c.saveState(ctx, replicationFile, hasFailed)
	}
}
