package main

import (
	"fmt"
	"io"
	"strings"

	"mailraft/admin/api"
	"mailraft/internal/mail"

	"github.com/urfave/cli/v2"
)

func safetynetCommand() *cli.Command {
	by := &cli.StringFlag{Name: "by", Value: "database", Usage: "`KEY` to group by: " + strings.Join(api.SafetyNetGroupings(), ", ")}
	return &cli.Command{
		Name: "safetynet", Usage: "show delivered mail that can be sent again",
		Description: "--start and --end refer to the time of delivery. --state undelivered selects resubmissions that failed permanently.",
		Subcommands: []*cli.Command{
			{Name: "list", Usage: "list deliveries", ArgsUsage: "[ID…|-]",
				Flags: withMemberFlags(filterFlags()), Action: askMember(0, -1, listSafetyNet)},
			{Name: "summary", Usage: "show the number and size of deliveries by mailbox database or hour", ArgsUsage: "[ID…|-]",
				Description: "SIZE is the amount of mail if everything is sent again. DISK is the space that the content occupies on each member; content that\n" +
					"belongs to several databases is counted for one of them. PROJECTED is the space needed for a full hold time at the rate of the last hour.",
				Flags: withMemberFlags([]cli.Flag{by}, filterFlags()), Action: askMember(0, -1, summarizeSafetyNet)},
			{Name: "coverage", Usage: "show how much mail each passive copy would get if it were activated now",
				Description: "The JSON output also has the deliveries of each hour.",
				Flags:       withMemberFlags(), Action: askMember(0, 0, showCoverage)},
		},
	}
}

func listSafetyNet(s *session) error {
	q, err := s.readFilter("id")
	if err != nil {
		return err
	}
	s.limitTable(q)
	return printList(s, apiPath("safetynet"), q, listing[api.Delivery]{
		noun: "delivery", header: "delivered\tid\tdatabase\trecipient\tstate\tsender\tsize\texpires",
		id: func(d api.Delivery) string { return d.ID.String() },
		row: func(now mail.Time, d api.Delivery) []string {
			return []string{d.Delivered.String(), d.ID.String(), d.Database, truncateText(d.Recipient, 40), string(d.State), senderText(d.Sender), formatSize(d.Size), formatDue(now, d.Expires)}
		},
	})
}

func summarizeSafetyNet(s *session) error {
	q, err := s.readFilter("id")
	if err != nil {
		return err
	}
	q.Set("by", s.String("by"))
	if s.String("by") == "hour" {
		return printList(s, apiPath("safetynet/summary"), q, listing[api.SafetyNetSum]{
			noun: "hour", header: "database\thour\tdeliveries\tsize\tdisk\texpires",
			id: func(x api.SafetyNetSum) string { return x.Database + " " + x.Hour.String() },
			row: func(now mail.Time, x api.SafetyNetSum) []string {
				return []string{x.Database, hourText(x.Hour), formatInt(x.Deliveries), formatSize(x.Bytes), formatSize(x.ContentBytes), formatDue(now, x.Expires)}
			},
		})
	}
	l := listing[api.SafetyNetSum]{
		noun: "database", header: "database\tdeliveries\tundelivered\tsize\tdisk\toldest\tnewest\thold time\tper hour\tprojected\tgaps",
		id: func(x api.SafetyNetSum) string { return x.Database },
		row: func(now mail.Time, x api.SafetyNetSum) []string {
			return []string{x.Database, formatInt(x.Deliveries), formatInt(x.Undelivered), formatSize(x.Bytes), formatSize(x.ContentBytes), formatAge(now, x.Oldest), formatAge(now, x.Newest), x.HoldTime,
				formatSize(x.HourBytes), formatSize(x.Projected), gapsText(x.Gaps)}
		},
	}
	if s.output != "table" {
		return printList(s, apiPath("safetynet/summary"), q, l)
	}
	doc, err := get[api.List[api.SafetyNetSum]](s, apiPath("safetynet/summary"), q)
	if err != nil {
		return err
	}
	l.printTable(s.out, doc)
	var need int64
	for _, x := range doc.Items {
		need += x.Projected
	}
	if need > 0 {
		fmt.Fprintf(s.out, "at the rate of the last hour, the content will occupy %s on the disk of each member\n", formatSize(need))
	}
	return nil
}

func showCoverage(s *session) error {
	list, err := get[api.CoverageList](s, apiPath("safetynet/coverage"), nil)
	if err != nil {
		return err
	}
	var names []string
	for _, c := range list.Items {
		names = append(names, c.Database)
	}
	return printDocument(s, list, strings.Join(names, "\n"), func(w io.Writer) {
		if list.Counting {
			fmt.Fprintln(w, "this member was started a moment ago, and is still counting the deliveries in the Safety Net; try again in a minute")
			return
		}
		t := newTable(w, "database\tdeliveries\tsize\tpassive copy\twould get\tsize\tdelivered since\tin")
		for _, c := range list.Items {
			held := []string{c.Database, formatInt(c.Deliveries), formatSize(c.Bytes)}
			for _, m := range c.Missing {
				t.addRow(append(held, m.Copy, formatInt(m.Deliveries), formatSize(m.Bytes), m.Start.String(), shortDuration(m.Duration.Std()))...)
				held = []string{"", "", ""}
			}
			if len(c.Missing) == 0 {
				t.addRow(append(held, "-")...)
			}
		}
		t.Flush()
	})
}

// hourText returns the beginning of an hour.
func hourText(t mail.Time) string { return t.Std().Format("2006-01-02T15:04Z") }

// gapsText lists the members that have lost their Primary Safety Net, up to a time
// of delivery. Other members still have this mail.
func gapsText(list []api.Gap) string {
	var all []string
	for _, g := range list {
		all = append(all, fmt.Sprintf("%s before %s", g.Member, g.Until))
	}
	return strings.Join(all, ", ")
}
