package console

import (
	"fmt"
	"strings"

	"mailraft/admin/api"
	"mailraft/internal/mail"
)

// serverCard shows one server of a site behind Postfix. The overview has the cards of a site side by side, so that an
// administrator sees which server has the users, and what the other one lacks.
type serverCard struct {
	api.Server
	Parts []serverPart
	Heard *timeText // age of its last report; nil if there was none
}

// serverPart is a row of a serverCard.
type serverPart struct {
	Name string
	api.Condition
	Detail string
	Used   float64 // the part of the disk that is in use; 0 in the other rows
}

// sitePanel has the servers of one database.
type sitePanel struct {
	Database    string
	Servers     []serverCard
	Differences string // empty if none are known
}

// describeSites returns a panel for each database whose servers report.
func describeSites(m moment) (sites []sitePanel) {
	for _, d := range m.Status.Databases {
		site := sitePanel{Database: d.Name}
		for _, s := range m.Status.Servers {
			if s.Database == d.Name {
				site.Servers = append(site.Servers, describeServer(m, &d, s))
			}
		}

		if c := m.Status.FindComparison(d.Name); c.Count > 0 {
			site.Differences = "The servers have " + countOf(c.Count, "difference")
			if len(c.First) > 0 { // a certificate for monitoring gets no names
				site.Differences += ", such as " + strings.Join(c.First, ", ")
			}
		}
		if site.Servers != nil {
			sites = append(sites, site)
		}
	}
	return sites
}

func describeServer(m moment, d *api.Database, s api.Server) serverCard {
	postfix := serverPart{Name: "Postfix", Condition: s.Postfix}
	if s.HasPostfix && !s.Silent {
		postfix.Detail = countOf(s.Queued, "message") + " queued" + mail.Prefix(", ", s.DescribeCopies())
	}

	disk := serverPart{Name: "Disk", Condition: s.Disk}
	if s.DiskTotal > 0 {
		disk.Detail = fmt.Sprintf("%s free of %s", formatBytes(s.DiskFree), formatBytes(s.DiskTotal))
		disk.Used = 1 - float64(s.DiskFree)/float64(s.DiskTotal)
	}

	return serverCard{Server: s, Heard: m.Age(s.Reported), Parts: []serverPart{
		postfix,
		{Name: "HAProxy", Condition: s.Proxy},
		{Name: "Dovecot", Condition: s.Dovecot},
		disk,
		{Name: "Mailboxes", Condition: judgeMailboxes(m, d, s)},
	}}
}

// judgeMailboxes says how far the mailboxes of a server are behind.
func judgeMailboxes(m moment, d *api.Database, s api.Server) api.Condition {
	switch {
	case m.Stopped: // there is no leader, so the state is old
		return api.Condition{Value: markNone, Short: "unknown"}
	case s.Active:
		return api.Condition{Value: markDot, Short: "serving users"}
	case s.Behind == nil:
		return api.Condition{Value: markWarn, Short: "not seeded yet" + mail.Prefix(": ", d.FindCopy(s.Copy).Replication.DescribeSeeding())}
	}

	behind := formatSpan(s.Behind.Std()) + " behind"
	c := d.FindCopy(s.Copy)
	hasStopped := c.Replication.Stale || c.Replication.NeedsRepair()
	switch {
	case c.Replication.Seeding.Remaining > 0 && c.Replication.Failures == 0 && !c.IsDead():
		return api.Condition{Value: markWarn, Short: behind + ", seeding: " + c.Replication.DescribeSeeding()}
	case hasStopped || c.IsDead():
		return api.Condition{Value: markWarn, Short: behind + ", not replicating"}
	case c.Replication.Failures > 0:
		return api.Condition{Value: markWarn, Short: behind + ", some failed to sync"}
	}
	return api.Condition{Value: markOK, Short: behind}
}
