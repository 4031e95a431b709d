package watchdog

import (
	"context"
	"errors"
	"slices"
	"time"

	"mailraft/admin/api"
	"mailraft/mailhost/mariadb"
)

// A MariaDB whose replication has stopped still answers each lookup, but with old passwords. This file finds that out.

const (
	// outageIntervals must outlast a restart of the other MariaDB, and the minute between two attempts to connect to it.
	outageIntervals = 5
	deniedIntervals = 60 // between two logins that MariaDB refuses, and logs

	replicationFile = "replication.json"
)

type replicationCheck struct {
	*Watchdog
	deniedAt time.Time
	idleAt   time.Time // since when the replication has not worked although the other server is up; zero if it works

	// isOverdue is saved, and ends only when the replication works. Otherwise each reboot would hide the fault for minutes.
	isOverdue bool
}

func (c *replicationCheck) run(ctx context.Context, t turn) []api.Finding {
	if t.number == 0 {
		c.load(replicationFile, &c.isOverdue)
	}
	found := c.findFault(ctx, t)

	// After a boot, MariaDB and the member may still be starting. A suspicion delays the first report until the next run.
	if t.number == 0 && c.isOverdue && found == nil {
		return newFinding(api.FindingUserReplication, "replication was failing before the last restart")
	}
	return found
}

func (c *replicationCheck) findFault(ctx context.Context, t turn) []api.Finding {
	if !t.isForced && time.Since(c.deniedAt) < deniedIntervals*c.Every {
		return nil
	}

	// A MariaDB that does not answer is no finding here. If the users depend on it, their lookups fail.
	sources, err := mariadb.ListSources(ctx)
	if errors.Is(err, mariadb.ErrDenied) {
		c.deniedAt = time.Now()
	}
	if err != nil {
		return nil
	}

	broken := slices.DeleteFunc(sources, func(s mariadb.Source) bool { return s.IsWorking })
	if len(broken) == 0 {
		c.idleAt = time.Time{}
		c.setOverdue(ctx, false)
		return nil
	}
	if i := slices.IndexFunc(broken, func(s mariadb.Source) bool { return s.Failure != "" }); i >= 0 {
		c.setOverdue(ctx, true)
		return newFinding(api.FindingUserReplication, "stopped by error %s", broken[i].Failure)
	}

	// The replication tries to connect, or was stopped by hand. It misses nothing while the other server is down.
	if site, err := c.locate(ctx); err != nil || !site.IsPeerUp {
		c.idleAt = time.Time{}
		return nil
	}
	if c.idleAt.IsZero() {
		c.idleAt = time.Now()
	}
	if !c.isOverdue && time.Since(c.idleAt) < outageIntervals*c.Every {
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
