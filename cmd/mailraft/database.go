package main

import (
	"fmt"
	"math"
	"net/url"
	"strings"

	"github.com/urfave/cli/v2"

	"mailraft/admin/api"
	"mailraft/internal/directory"
	"mailraft/internal/mail"
	"mailraft/internal/mail/ops"
	"mailraft/internal/phrase"
)

// databaseCommand returns the "database" commands, which manage the mailbox
// databases that the cluster delivers to.
//
// Activating another copy resubmits everything delivered since its data-through
// time, minus its replay lag and its slack (a safety margin).
func databaseCommand() *cli.Command {
	copies := listFlag("copy",
		"`NAME=ADDRESS` of a copy, such as a=lmtp://mbx1:24; also lmtps://, smtp:// or maildir:/path; can be repeated")
	address := stringFlag("address", "new `ADDRESS`, such as lmtp://mbx1:24")
	verify := boolFlag("verify",
		"verify unlisted recipients with the active copy, for all of the database's domains")
	testMailbox := clearableFlag("test-mailbox",
		"`ADDRESS` of a dedicated mailbox for test messages, sent when a copy appears unable to store mail; '' clears it")

	commands := []*cli.Command{
		newChange("add NAME",
			"add a database and activate its first copy\n"+
				"--replication and --replication-slack apply to all copies. "+
				"With multiple copies, use \"database copy set\" for their other settings.\n"+
				example("mailraft database add DB1 --copy a=lmtp://mbx1:24 --copy b=lmtp://mbx2:24 --replication live"),
			oneArgument, addDatabase, copyFlags(copies, verify, testMailbox)...),
		newChange("set NAME",
			"configure a database's test mailbox or recipient verification\n"+
				example("mailraft database set DB1 --test-mailbox mailraft-test@example.org"),
			oneArgument, setDatabase, verify, testMailbox, forceFlag("some addresses would stop receiving mail")),
		newQuery("list", "list databases and their copies",
			noArguments, func(s *session) error {
				return printList(s, "/v1/databases", nil, databaseListing)
			}),
		newQuery("show NAME", "show a database and the health of its copies", oneArgument, showDatabase),
		verifyDatabaseCommand(),
		newChange("remove NAME", "remove a database that is not used by any domain or mailbox",
			oneArgument, func(s *session) error { return changeDatabase(s, ops.Remove) }),
		newGroup("copy", "add, change or remove database copies",
			newChange("add DATABASE COPY=ADDRESS", "add a copy", arity{minArgs: 2, maxArgs: 3}, addCopy, copyFlags()...),
			newChange("set DATABASE COPY", "change a copy's settings",
				arity{minArgs: 2, maxArgs: 2}, retryIfOutdated(setCopy),
				append(copyFlags(address), confirmFlag("database", "mailboxes that exist only at the old address may be lost"))...),
			newChange("remove DATABASE COPY…", "remove passive copies",
				arity{minArgs: 2, maxArgs: math.MaxInt}, removeCopies,
				confirmFlag("database", "mailboxes that exist only on these copies will be lost")),
		),
	}
	return newGroup("database", "manage mailbox databases, their copies and failover", append(commands, activationCommands()...)...)
}

const dataThroughUsage = "`TIME` up to which the copy has all delivered mail, such as 2026-03-01T12:00:00Z, or 2h for two hours ago"

// copyFlags returns the flags that configure a database copy, preceded by any
// that are specific to the command.
func copyFlags(specific ...cli.Flag) []cli.Flag {
	return append(specific,
		clearableFlag("imap", "IMAP `ADDRESS` for checking which messages the copy has, such as imaps://mbx1; \"\" clears it"),
		clearableFlag("site", "`SITE` where the copy is located"),
		stringFlag("lag", "replay lag `TIME`, up to 14d"),
		intFlag("preference", "activation preference `N`; lower values are activated first"),
		stringFlag("replication-slack",
			"extra `TIME` to allow for mail that may not have been replicated; 0 uses the replication-slack parameter"),
		stringFlag("data-through", dataThroughUsage),
		stringFlag("replication", "replication `MODE`: live if the copy is always in sync while healthy, otherwise none"),
	)
}

// applyCopyFlags updates c from the flags that are set, leaving its other
// fields unchanged. Only "copy set" has --address, but a flag that the command
// doesn't define just counts as unset.
func applyCopyFlags(s *session, c *api.Copy) (err error) {
	setFromFlag(s, "address", (*string)(&c.Addr))
	setFromFlag(s, "imap", &c.IMAP)
	setFromFlag(s, "site", &c.Site)
	setFromFlag(s, "preference", &c.Preference)

	if s.IsSet("lag") {
		err = c.Lag.UnmarshalText([]byte(s.String("lag")))
	}
	if s.IsSet("replication-slack") && err == nil {
		err = c.Slack.UnmarshalText([]byte(s.String("replication-slack")))
	}
	if s.IsSet("replication") && err == nil {
		switch s.String("replication") {
		case "live", "none":
			c.Live = s.String("replication") == "live"
		default:
			err = fmt.Errorf("replication %q: expected live or none", s.String("replication"))
		}
	}
	if err != nil {
		return usageError("%w", err)
	}

	if s.IsSet("data-through") {
		c.DataThrough, err = s.parseTime("data-through")
	}
	return err
}

// parseTime returns the value of the named time flag as an absolute time.
// Relative times are resolved against the cluster's clock rather than ours.
func (s *session) parseTime(name string) (mail.Time, error) {
	m, err := s.parseMoment(name)
	if err != nil || !m.IsRelative() {
		return m.Resolve(0 /* now, unused */), err
	}
	// The response carries the cluster time, which is all we need from it.
	resp, err := get[api.List[api.Database]](s, "/v1/databases", url.Values{"limit": {"1"}})
	return m.Resolve(resp.Time), err
}

// parseCopy builds a copy from text, which has the form NAME=ADDRESS, and the
// copy flags.
func parseCopy(s *session, text string) (api.Copy, error) {
	name, addr, _ := strings.Cut(text, "=")
	if name == "" || addr == "" || strings.Contains(name, "://") {
		return api.Copy{}, usageError("copy %q: expected NAME=ADDRESS, such as a=lmtp://host:24", directory.Addr(text))
	}
	c := api.Copy{Name: name, Addr: directory.Addr(addr)}
	err := applyCopyFlags(s, &c)
	return c, err
}

// changeDatabase applies op to the database named by the first argument and
// prints the result. copies are the copies that op adds, changes or selects. It
// also sends flags such as --verify and --confirm if the command has them and
// they were given.
func changeDatabase(s *session, op ops.Op, copies ...api.Copy) error {
	req := api.DatabaseRequest{Op: op, Name: s.argument, Copies: copies, Force: s.Bool("force"), Confirm: s.String("confirm")}
	if s.IsSet("verify") {
		req.Verify = new(s.Bool("verify"))
	}
	if s.IsSet("test-mailbox") {
		req.TestMailbox = new(s.String("test-mailbox"))
	}
	return s.sendChange("/v1/databases", nil, &req)
}

func setDatabase(s *session) error {
	if !s.IsSet("verify") && !s.IsSet("test-mailbox") {
		return usageError("specify --test-mailbox ADDRESS, --verify or --verify=false")
	}
	return changeDatabase(s, ops.Set)
}

func addDatabase(s *session) error {
	var copies []api.Copy
	for _, text := range s.StringSlice("copy") {
		c, err := parseCopy(s, text)
		if err != nil {
			return err
		}
		copies = append(copies, c)
	}

	// Most copy flags describe one particular copy, so they'd be ambiguous.
	if len(copies) != 1 {
		for _, flag := range copyFlags() {
			name := flag.Names()[0]
			appliesToAll := name == "replication" || name == "replication-slack"
			if s.IsSet(name) && !appliesToAll {
				return usageError("--%s can only be used with exactly one --copy; add the others with: mailraft database copy add DATABASE COPY=ADDRESS", name)
			}
		}
	}

	return changeDatabase(s, ops.Add, copies...)
}

func addCopy(s *session) error {
	text := strings.Join(s.Args().Slice()[1:], "=") // accept both COPY=ADDRESS and COPY ADDRESS
	c, err := parseCopy(s, text)
	if err != nil {
		return err
	}
	return changeDatabase(s, ops.CopyAdd, c)
}

// setCopy implements "database copy set". The API replaces the entire copy, so
// we start from its current settings.
func setCopy(s *session) error {
	d, err := getDatabase(s)
	if err != nil {
		return err
	}
	name := s.Args().Get(1)
	if name == d.Item.Active && s.IsSet("data-through") {
		return usageError("--data-through has no effect on the active copy; if it is missing mail, run: %s",
			phrase.ShellCommand("mailraft database activate", d.Item.Name, "--copy", name, "--data-through", s.String("data-through")))
	}

	c := d.Item.LookupCopy(name).Copy
	c.Name = name // LookupCopy returns a zero value for an unknown name, which we leave for the member to reject
	// Zero keeps the stored time, unless the address changes. Sending back the
	// time that we read would vouch for a new, possibly empty, mail store.
	c.DataThrough = 0
	if err := applyCopyFlags(s, &c); err != nil {
		return err
	}
	return s.sendChange("/v1/databases", nil, &api.DatabaseRequest{
		Op:        ops.CopySet,
		Name:      s.argument,
		Copies:    []api.Copy{c},
		IfVersion: d.Version,
		KeepLive:  s.String("replication") == "live",
		Confirm:   s.String("confirm"),
	})
}

// removeCopies implements "database copy remove". The copies' names follow the
// database's, and "-" reads them from standard input.
func removeCopies(s *session) error {
	names, err := s.readNames(1 /* skip */)
	if err != nil {
		return err
	}
	var copies []api.Copy
	for _, n := range names {
		copies = append(copies, api.Copy{Name: n})
	}
	return changeDatabase(s, ops.CopyRemove, copies...)
}

var databaseListing = listing[api.Database]{
	noun:   "database",
	header: "database\tactive\tactivation\tsince\thealth\tcopies",
	row: func(now mail.Time, d api.Database) cells {
		var copies []string
		for _, c := range d.Copies {
			copies = append(copies, c.Name+"="+c.Addr.String())
		}
		since := formatAge(now, d.Since)
		return cells{d.Name, orDash(d.Active), d.Activation, since, healthText(d), strings.Join(copies, " ")}
	},
}

// healthText summarizes the health of d's copies. A dead active copy is listed first.
func healthText(d api.Database) string {
	var dead []string
	unknown := 0
	for _, c := range d.Copies {
		switch {
		case c.Health == nil:
			unknown++
		case !c.Health.Healthy && c.Name == d.Active:
			dead = append([]string{"active " + c.Name}, dead...)
		case !c.Health.Healthy:
			dead = append(dead, c.Name)
		}
	}

	switch {
	case len(dead) > 0:
		return "dead: " + strings.Join(dead, " ")
	case unknown > 0:
		return fmt.Sprintf("%d of %d healthy", len(d.Copies)-unknown, len(d.Copies))
	}
	return "healthy"
}

func getDatabase(s *session) (api.One[api.Database], error) {
	return get[api.One[api.Database]](s, apiPath("databases", s.argument), nil)
}

// showDatabase implements "database show". It prints the last activation, a
// line for each notable setting or problem, and a table of the copies.
func showDatabase(s *session) error {
	one, err := getDatabase(s)
	if err != nil {
		return err
	}
	if s.output != outputTable {
		return printDocument(s, one, one.Item.Name, nil /* printText */)
	}

	d := one.Item
	s.printf("%s: copy %s activated %s ago (activation %d)\n",
		d.Name, orDash(d.Active), formatAge(one.Time, d.Since), d.Activation)
	if d.Request != "" {
		s.printf("the activation created a resubmit request for missing mail; see: mailraft resubmit show %s\n", d.Request)
	}
	if d.Verify {
		s.println("unlisted recipients are verified with the active copy")
	}
	if d.TestMailbox != "" {
		s.printf("a test message is sent to %s if a copy appears unable to store mail\n", d.TestMailbox)
	}
	if d.FailbackCopy != "" && d.FailbackCopy != d.Active {
		s.printf("users will fail back to copy %s when it is ready; see: mailraft status\n", d.FailbackCopy)
	}
	if d.Suspended != nil {
		s.printf("automatic activation was %s\n", suspensionText(one.Time, d.Suspended))
	}
	if d.Quarantine != nil {
		s.println(api.DescribeQuarantine(d.Quarantine))
	}

	for _, c := range d.Copies {
		if c.IMAP != "" {
			s.printf("copy %s is checked for existing messages at %s\n", c.Name, c.IMAP)
		}
		if c.Suspended != nil {
			s.printf("automatic activation of copy %s was %s\n", c.Name, suspensionText(one.Time, c.Suspended))
		}
		if c.Unreplicated != nil {
			s.println(api.DescribeUnreplicated(c.Unreplicated))
		}
		if r := c.Replication; r != nil && r.Stale {
			s.printf("copy %s is stale: %s\n", c.Name, localizeTimes(r.Describe(one.Time)))
		}
		if r := c.Replication; r != nil && r.Failures > 0 {
			s.printf("copy %s: %s\n", c.Name, r.DescribeFailures()+r.DescribeFailoverLoss(one.Time))
		}
		if r := c.Replication; r != nil && r.Exceptions != nil {
			s.printf("copy %s: %s\n", c.Name, localizeTimes(api.DescribeExceptions(r.Exceptions)))
		}
	}

	s.println()
	t := newTable(s.rawOut, "copy\thealth\tsince\tseen\taddress\tsite\tlag\tpreference\tslack\tdata through\treplication\tlast error")
	for _, c := range d.Copies {
		t.addRow(copyRow(one.Time, d, c)...)
	}
	return t.Flush()
}

// suspensionText describes when automatic activation was suspended, by whom and why.
func suspensionText(now mail.Time, stop *api.Stop) string {
	return "suspended " + formatAge(now, stop.At) + " ago" + phrase.Prefix(" by ", stop.By) + phrase.Prefix(": ", stop.Reason)
}

// copyRow returns c's row in the "database show" table. An asterisk marks the
// active copy, and "seen" is how long ago the copy was last healthy.
func copyRow(now mail.Time, d api.Database, c api.DatabaseCopy) cells {
	name := c.Name
	if name == d.Active {
		name += " *"
	}

	health, since, seen := "unknown", "-", "-"
	lastError := ""
	if h := c.Health; h != nil {
		health = "dead"
		if h.Healthy {
			health = "healthy"
		}
		since = formatAge(now, h.Since)
		seen = formatAge(now, h.LastHealthy)
		lastError = h.Error
	}

	replication, slack := "-", "default"
	if c.Live {
		replication = "live"
	}
	if c.Slack != 0 {
		slack = mail.FormatDuration(c.Slack.Std())
	}

	return cells{
		name, health, since, seen, c.Addr, orDash(c.Site),
		mail.FormatDuration(c.Lag.Std()), c.Preference, slack,
		orDash(formatTime(c.DataThrough)), replication, truncateText(lastError, 60),
	}
}
