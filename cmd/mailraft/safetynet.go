package main

import (
	"strings"

	"mailraft/admin/api"
	"net/url"

	"github.com/urfave/cli/v2"
)

// safetynetCommand returns the "safetynet" commands. They show how much a
// failover would resubmit and how much disk space the mail takes up, and can
// purge it early.
func safetynetCommand() *cli.Command {
	disk := boolFlag("disk", "show disk usage per member; this scans all messages")
	hours := boolFlag("hours", "show deliveries per hour")
	confirm := confirmFlag("cluster", "this mail can no longer be resubmitted")
	retained := stringFlag("retained", "only mail kept past its hold time because of an outage of the database `NAME`")
	purgeFlags := append(newFilterFlags(api.PurgeFilterNames, api.States()), retained, confirm)
	return newGroup("safetynet", "summarize or purge delivered mail retained for resubmission",
		newQuery("summary",
			"show how much mail is in the Safety Net, and how much would be resubmitted to each passive copy if it were "+
				"activated now\n"+
				"TO RESUBMIT is an upper bound; \"database activate --dry-run\" gives the exact number.\n"+
				"SIZE is the amount of mail to resubmit. DISK counts message content only once, even if several databases share it.\n"+
				"PROJECTED is the space needed for a full hold time at the last hour's delivery rate.\n"+
				"To list the messages, use \"mailraft message list --start TIME\".",
			noArguments, summarizeSafetyNet, disk, hours),
		newChange("purge",
			"delete a client's or sender's mail from the Safety Net now to free disk space\n"+
				"Mail that is still queued or needed by a resubmit request is kept. Nothing is changed without --confirm.\n"+
				example("mailraft safetynet purge --client 192.0.2.0/24 --dry-run"),
			noArguments, purgeMail, purgeFlags...),
	)
}

func purgeMail(s *session) error {
	q, err := s.readFilterFlags(api.PurgeFilterNames...)
	if err != nil {
		return err
	}
	// The value of --confirm is the cluster's name.
	req := api.PurgeRequest{Confirm: s.String("confirm"), Retained: s.String("retained")}
	return s.sendChange("/v1/safetynet/purge", q, &req)
}

// summarizeSafetyNet implements "safetynet summary". The response has one item
// per mailbox database, and the flags choose which table to print from it.
func summarizeSafetyNet(s *session) error {
	q := url.Values{}
	printTable := printCoverage
	switch {
	case s.Bool("disk") && s.Bool("hours"):
		return usageError("use either --disk or --hours")
	case s.Bool("disk"):
		q.Set("disk", "true")
		printTable = printDiskUsage
	case s.Bool("hours"):
		printTable = printHours
	}

	list, err := get[api.CoverageList](s, "/v1/safetynet", q)
	if err != nil {
		return err
	}

	// "-o id" prints only the database names.
	var names []string
	for _, c := range list.Items {
		names = append(names, c.Database)
	}
	return printDocument(s, list, strings.Join(names, "\n"), func(w screen) {
		if list.Counting {
			w.println("this member has just started and is still counting the deliveries in the Safety Net; try again in a minute")
			w.println("if \"mailraft status\" reports that its log or state is corrupt, query another member")
			return
		}

		printTable(w, list)
		w.printf("hold time: %s\n", list.HoldTime)
		for _, g := range list.Gaps {
			w.printf("%s has lost the mail in its Primary Safety Net from before %s; other members still have it\n",
				g.Member, formatTime(g.Until))
		}
	})
}

// printCoverage prints what a failover would resubmit. A mailbox database has
// one active copy and may have passive ones, which lag behind it. Each row
// shows the mail that one passive copy may be missing, and would be sent if it
// became active. A database's totals appear only in its first row.
func printCoverage(w screen, list api.CoverageList) {
	t := newTable(w, "database\tdeliveries\tsize\tpassive copy\tto resubmit (at most)\tsize\tdelivered since\tduration")
	for _, c := range list.Items {
		totals := cells{c.Database, c.Deliveries, api.FormatBytes(c.Bytes)}
		for _, m := range c.Missing {
			missing := cells{m.Copy, m.Deliveries, api.FormatBytes(m.Bytes), m.Start, shortDuration(m.Duration.Std())}
			t.addRow(append(totals, missing...)...)
			totals = cells{"", "", ""}
		}
		if len(c.Missing) == 0 {
			t.addRow(append(totals, "-")...)
		}
	}
	t.Flush()
}

func printDiskUsage(w screen, list api.CoverageList) {
	t := newTable(w, "database\tdeliveries\tresubmit failed\toldest\tnewest\tdisk\tper hour\tprojected")
	var projected int64
	for _, c := range list.Items {
		d := c.Disk
		t.addRow(c.Database, c.Deliveries, d.ResubmitFailed,
			formatAge(list.Time, d.Oldest), formatAge(list.Time, d.Newest),
			api.FormatBytes(d.Bytes), api.FormatBytes(d.HourBytes), api.FormatBytes(d.Projected))
		projected += d.Projected
	}
	t.Flush()
	if projected > 0 {
		w.printf("at the last hour's rate, message content will use %s of disk space per member (less with multiple shards)\n",
			api.FormatBytes(projected))
	}
}

func printHours(w screen, list api.CoverageList) {
	t := newTable(w, "database\thour\tdeliveries\tsize")
	for _, c := range list.Items {
		for _, h := range c.Hours {
			t.addRow(c.Database, h.Hour, h.Deliveries, api.FormatBytes(h.Bytes))
		}
	}
	t.Flush()
}
