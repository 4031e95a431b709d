package console

import (
	"fmt"
	"strings"

	"mailraft/admin/api"
	"mailraft/internal/phrase"
)

// serverCard shows the health of one mail server in an installation behind
// Postfix. The overview puts a pair's cards side by side, making it easy to see
// which is active and how far behind the other one is.
type serverCard struct {
	api.Server
	Parts []serverPart
	Heard *timeText // time since its last report; nil if it has never reported
}

// serverPart is the row for one component on a serverCard, such as Postfix.
type serverPart struct {
	Name string
	api.Condition
	Detail string
	Used   float64 // fraction of the disk in use; 0 except in the Disk row
}

// sitePanel holds the cards for one database's servers.
type sitePanel struct {
	Database    string
	Servers     []serverCard
	Differences string // summary of how the two servers' settings differ; empty if no differences are known
}

// describeSites returns a panel for each database that has servers listed in
// the status.
func describeSites(snap snapshot) (sites []sitePanel) {
	for _, d := range snap.Status.Databases {
		site := sitePanel{Database: d.Name}
		for _, s := range snap.Status.Servers {
			if s.Database == d.Name {
				site.Servers = append(site.Servers, describeServer(snap, &d, s))
			}
		}

		if c := snap.Status.LatestComparison(d.Name); c.Count > 0 {
			site.Differences = "The servers have " + countOf(c.Count, "difference")
			if len(c.First) > 0 { // names of the first few differences; withheld from monitoring certificates
				site.Differences += ", such as " + strings.Join(c.First, ", ")
			}
		}
		if site.Servers != nil {
			sites = append(sites, site)
		}
	}
	return sites
}

func describeServer(snap snapshot, d *api.Database, s api.Server) serverCard {
	postfix := serverPart{Name: "Postfix", Condition: s.Postfix}
	// A silent server has stopped sending reports, so its queue length is
	// unknown.
	if s.HasPostfix && !s.Silent {
		postfix.Detail = countOf(s.Queued, "message") + " queued" + phrase.Prefix(", ", s.DescribeMirror())
	}

	disk := serverPart{Name: "Disk", Condition: s.Disk}
	if s.DiskTotal > 0 {
		disk.Detail = fmt.Sprintf("%s free of %s", api.FormatBytes(s.DiskFree), api.FormatBytes(s.DiskTotal))
		disk.Used = 1 - float64(s.DiskFree)/float64(s.DiskTotal)
	}

	return serverCard{Server: s, Heard: snap.Age(s.Reported), Parts: []serverPart{
		postfix,
		{Name: "HAProxy", Condition: s.Proxy},
		{Name: "Dovecot", Condition: s.Dovecot},
		disk,
		{Name: "Mailboxes", Condition: mailboxCondition(snap, d, s)},
	}}
}

// mailboxCondition returns the condition for a card's Mailboxes row. For a
// passive server, it shows the replication lag and any replication problems.
func mailboxCondition(snap snapshot, d *api.Database, s api.Server) api.Condition {
	switch {
	case snap.Stopped: // there's no leader, so the state is stale
		return api.Condition{Value: markNone, Short: "unknown"}
	case s.Active:
		return api.Condition{Value: markDot, Short: "serving users"}
	// The lag is unknown until seeding is done.
	case s.Behind == nil:
		return api.Condition{
			Value: markWarn,
			Short: "not seeded yet" + phrase.Prefix(": ", d.LookupCopy(s.Copy).Replication.DescribeSeeding()),
		}
	}

	behind := formatSpan(s.Behind.Std()) + " behind"
	c := d.LookupCopy(s.Copy)
	// Treat replication as stopped if the whole copy is far behind, if any
	// enabled mailbox lags behind the rest, or if most members find the server
	// unresponsive or unable to store mail.
	replicationStalled := c.Replication.Stale || c.Replication.HasLaggingMailboxes()
	switch {
	case c.Replication.Seeding.Remaining > 0 && c.Replication.Failures == 0 && !c.IsDead():
		return api.Condition{Value: markWarn, Short: behind + ", seeding: " + c.Replication.DescribeSeeding()}
	case replicationStalled || c.IsDead():
		return api.Condition{Value: markWarn, Short: behind + ", not replicating"}
	case c.Replication.Failures > 0:
		return api.Condition{Value: markWarn, Short: behind + ", some failed to sync"}
	}
	return api.Condition{Value: markOK, Short: behind}
}
