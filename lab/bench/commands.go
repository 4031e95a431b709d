package bench

import (
	"bufio"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"net/http"
	"net/http/cookiejar"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"time"

	"mailraft/admin/api"
	"mailraft/cmd/mailraft/loopback"
	"mailraft/internal/mail"
	"mailraft/lab/internal/prefill"
)

// Commands is a benchmark that times what an operator waits for: commands, API
// routes and console pages. It compares two clusters, one with ten times as much
// mail as the other. Delivery stays suspended, so that the queue keeps its length.
type Commands struct {
	Plan          // only Exes[0], Dir, Rounds and Out are used
	Queued int    // length of the longer queue; as many messages are finished
	Keep   string // optional directory for the prepared clusters, which later runs reuse
	Only   string // optional regular expression that selects the probes
}

// A budget says how long a probe may take.
type budget string

const (
	budgetFlat  budget = "flat"  // mustn't grow with the mail
	budgetQueue budget = "queue" // summarizes or filters the queue, within maxAnswerTime
	budgetAll   budget = "all"   // reads or changes a share of all the mail, and may grow in proportion
)

const (
	maxAnswerTime = time.Second
	commandsScale = 10                     // ratio between the two clusters' mail
	timingNoise   = 100 * time.Millisecond // growth that's always allowed
)

// A probe is one row of the results.
type probe struct {
	// text is "GET /PATH" for the API, "console /PATH", or else mailraft's
	// arguments. $ID stands for a queued message.
	text     string
	budget   budget
	isChange bool // runs only once, after all the other probes
}

// readProbes lists the reading commands and console pages, and the routes that
// routeProbes doesn't find.
var readProbes = map[budget][]string{
	budgetFlat: {
		"message list --limit 50", "message list --application app1 --limit 50", "message list --state all --limit 50",
		"message show $ID", "message cat $ID", "message track $ID", "message track invoice",
		"message track --recipient user7@example.test", "message track --application app1", "message track --subject invoice",
		"message track --state failed", "message track --state pending", "message track --state deferred",
		"resubmit list", "resubmit show 1", "safetynet summary", "database list", "database show DB1", "database history DB1",
		"boundary stats", "boundary events", "boundary tokens", "boundary former", "boundary client list",
		"config show", "directory application list", "directory domain list", "directory mailbox list", "directory group list",
		"directory next-hop list", "directory resolve team@example.test", "directory export -",
		"console /messages", "console /messages/$ID", "console /messages?q=invoice", "console /messages?state=failed",
		"console /databases", "console /requests", "console /requests/1", "console /settings", "console /keys",
	},
	budgetQueue: {
		"status", "check", "boundary members", "queue list", "queue list --ages", "queue list db/DB1",
		"queue list --by application", "queue list --by error", "queue list --by domain", "queue list --by sender",
		"message list --recipient user8@example.test", "message list --sender nobody@example.test",
		"message list --application nobody", "message list --subject nothing", "message list --state suspended",
		"message track --state suspended",
		"console /", "console /queues", "console /queues?by=error", "console /messages?by=sender&group=nobody",
	},
	budgetAll: {
		"message list", "message list --state all --recipient user7@example.test",
		"message track nothing", "message track voice nothing", "message track --state failed --newer-than 1s",
		"resubmit add --database DB1 --start 1d --dry-run", "resubmit add --recipient user7@example.test --dry-run",
		"resubmit add --relayed --application app1 --start 1d --dry-run",
		"safetynet purge --sender app1@example.test --dry-run", "console /messages?q=nothing",
	},
}

// changeProbes lists the commands that are too slow to repeat or that change
// something, in the order in which they run.
var changeProbes = []probe{
	{text: "snapshot save --quiet -", budget: budgetAll},
	{text: "queue suspend application/app1", budget: budgetFlat},
	{text: "queue list --ages=false", budget: budgetQueue}, // now has a row for the application
	{text: "queue resume application/app1", budget: budgetFlat},
	{text: "message retry $ID", budget: budgetFlat},
	{text: "queue retry db/DB1", budget: budgetAll},
	{text: "message retry --application app2", budget: budgetAll},
	{text: "message suspend --application app1", budget: budgetAll},
	{text: "message resume --application app1", budget: budgetAll},
	{text: "message remove --application app1 --confirm dev", budget: budgetAll},
}

// routeExamples completes the routes that need a name or a query. Any other route
// is requested as it is, and must be flat.
var routeExamples = map[string]probe{
	"/v1/applications/{name}":     {text: "/v1/applications/app1"},
	"/v1/databases/{name}":        {text: "/v1/databases/DB1"},
	"/v1/databases/{name}/active": {text: "/v1/databases/DB1/active"},
	"/v1/databases/{name}/roles":  {text: "/v1/databases/DB1/roles"},
	"/v1/databases/{name}/verify": {text: "/v1/databases/DB1/verify?recipient=user7@example.test", budget: budgetAll},
	"/v1/domains/{name}":          {text: "/v1/domains/example.test"},
	"/v1/groups/{name}":           {text: "/v1/groups/team@example.test"},
	"/v1/mailboxes/{name}":        {text: "/v1/mailboxes/anna@example.test"},
	"/v1/messages":                {text: "/v1/messages?limit=50"},
	"/v1/messages/{id}":           {text: "/v1/messages/$ID"},
	"/v1/messages/{id}/content":   {text: "/v1/messages/$ID/content"},
	"/v1/next-hops/{name}":        {text: "/v1/next-hops/" + url.PathEscape("smtp://relay.invalid:25")},
	"/v1/queues":                  {text: "/v1/queues", budget: budgetQueue},
	"/v1/queues/summary":          {text: "/v1/queues/summary", budget: budgetQueue},
	"/v1/requests/{id}":           {text: "/v1/requests/1"},
	"/v1/resolve":                 {text: "/v1/resolve?address=team@example.test"},
	"/v1/status":                  {text: "/v1/status", budget: budgetQueue},
	"/v1/tracking/events":         {text: "/v1/tracking/events?id=$ID"},
}

// routeProbes returns a probe for each GET route in the OpenAPI document, which is
// generated from the API's own table. root is the repository's directory.
func routeProbes(root string) (probes []probe, err error) {
	text, err := os.ReadFile(filepath.Join(root, "docs", "reference", "openapi.json"))
	if err != nil {
		return nil, err
	}
	var doc struct{ Paths map[string]map[string]any }
	if err := json.Unmarshal(text, &doc); err != nil {
		return nil, fmt.Errorf("read openapi.json: %w", err)
	}

	for _, path := range slices.Sorted(maps.Keys(doc.Paths)) {
		if doc.Paths[path]["get"] == nil {
			continue
		}
		example := routeExamples[path]
		p := probe{text: "GET " + cmp.Or(example.text, path), budget: cmp.Or(example.budget, budgetFlat)}
		if strings.Contains(p.text, "{") {
			return nil, fmt.Errorf("route %s needs an entry in routeExamples", path)
		}
		probes = append(probes, p)
	}
	return probes, nil
}

// selectProbes returns the probes that match c.Only.
func (c *Commands) selectProbes(root string) (probes []probe, err error) {
	only, err := regexp.Compile(c.Only)
	if err != nil {
		return nil, err
	}
	routes, err := routeProbes(root)
	if err != nil {
		return nil, err
	}

	// "status" comes first, so that it can't reuse the totals of another probe.
	for _, b := range []budget{budgetQueue, budgetFlat, budgetAll} {
		for _, text := range readProbes[b] {
			probes = append(probes, probe{text: text, budget: b})
		}
	}
	probes = append(probes, routes...)
	for _, p := range changeProbes {
		p.isChange = true
		probes = append(probes, p)
	}
	return slices.DeleteFunc(probes, func(p probe) bool { return !only.MatchString(p.text) }), nil
}

// Run prints a Markdown table with the worst results first. It returns an error if
// a probe fails or exceeds its budget. root is the repository's directory.
func (c *Commands) Run(ctx context.Context, root string) error {
	probes, err := c.selectProbes(root)
	if err != nil {
		return err
	}
	small, err := c.timeProbes(ctx, c.Queued/commandsScale, probes)
	if err != nil {
		return err
	}
	large, err := c.timeProbes(ctx, c.Queued, probes)
	if err != nil {
		return err
	}

	var passed, failed []string
	slices.SortStableFunc(probes, func(a, b probe) int { return cmp.Compare(large[b].took, large[a].took) })
	for _, p := range probes {
		problem := judgeTimings(p.budget, small[p], large[p])
		row := fmt.Sprintf("| `%s` | %s | %.0f | %.0f | %s |\n", p.text, p.budget, ms(small[p].took), ms(large[p].took), problem)
		if problem == "" {
			passed = append(passed, row)
		} else {
			failed = append(failed, row)
		}
	}

	fmt.Fprintf(c.Out, "\n%s.\n\n| | Budget | %s, ms | %s, ms | Problem |\n|---|---|--:|--:|---|\n%s",
		describeMachine(c.Dir), shortCount(c.Queued/commandsScale), shortCount(c.Queued), strings.Join(append(failed, passed...), ""))
	if len(failed) > 0 {
		return fmt.Errorf("%d of %d rows have a problem", len(failed), len(probes))
	}
	return nil
}

// timing is a probe's result on one cluster.
type timing struct {
	took time.Duration
	err  error
}

// judgeTimings returns what's wrong with a probe's results, or "".
func judgeTimings(b budget, small, large timing) string {
	maxGrowth := time.Duration(2) // allows for colder caches
	if b != budgetFlat {
		maxGrowth *= commandsScale
	}

	switch err := cmp.Or(small.err, large.err); {
	case err != nil:
		return mail.CleanText(err.Error(), 200)
	case b != budgetAll && large.took > maxAnswerTime:
		return "takes over a second"
	case large.took > maxGrowth*small.took+timingNoise:
		return "grows too fast"
	}
	return ""
}

// timeProbes returns each probe's median time on a cluster with the given queue length.
func (c *Commands) timeProbes(ctx context.Context, queued int, probes []probe) (map[probe]timing, error) {
	fmt.Fprintf(c.Out, "%d queued messages\n", queued)
	b, err := c.startPrepared(ctx, queued)
	if err != nil {
		return nil, err
	}
	defer b.Stop()

	ctx, cancel := context.WithCancel(ctx) // stops the console
	defer cancel()
	o, err := newOperator(ctx, b)
	if err != nil {
		return nil, err
	}
	defer o.api.Close()

	results, samples := map[probe]timing{}, map[probe][]float64{}
	for round := range c.Rounds {
		for _, p := range probes {
			if p.isChange && round < c.Rounds-1 {
				continue
			}
			began := time.Now()
			err := o.run(ctx, p.text)
			samples[p] = append(samples[p], float64(time.Since(began)))
			results[p] = timing{took: time.Duration(median(samples[p])), err: cmp.Or(results[p].err, err)}
			if ctx.Err() != nil {
				return nil, ctx.Err()
			}
			fmt.Fprintf(c.Out, "  %s: %.0f ms\n", p.text, ms(results[p].took))
		}
	}
	return results, nil
}

// startPrepared starts a copy of the cluster with the given queue length, which it
// first prepares if necessary.
func (c *Commands) startPrepared(ctx context.Context, queued int) (*loopback.Boundary, error) {
	prepared, err := filepath.Abs(filepath.Join(cmp.Or(c.Keep, c.Dir), fmt.Sprint("prepared-", queued)))
	if err != nil {
		return nil, err
	}
	o := loopback.Options{Exe: c.Exes[0], Dir: prepared, StartTimeout: 2 * time.Minute}
	for _, step := range []struct {
		name string
		run  func() error
	}{
		{"filled", func() error { return prepareBacklog(ctx, o, queued) }},
		{"settled", func() error { return settle(ctx, o) }},
	} {
		marker := filepath.Join(prepared, step.name) // lets an interrupted run continue
		if _, err := os.Stat(marker); err == nil {
			continue
		}
		if err := step.run(); err != nil {
			return nil, err
		}
		if err := os.WriteFile(marker, nil, 0o600); err != nil {
			return nil, err
		}
		fmt.Fprintf(c.Out, "  %s at %s\n", step.name, time.Now().Format(time.TimeOnly))
	}

	o.Dir = filepath.Join(c.Dir, fmt.Sprint(queued))
	if out, err := exec.CommandContext(ctx, "cp", "-a", prepared, o.Dir).CombinedOutput(); err != nil {
		return nil, fmt.Errorf("copy the cluster: %w: %s", err, out)
	}
	return startIdle(ctx, o)
}

// settle runs a cluster until it has written its tracking records.
func settle(ctx context.Context, o loopback.Options) error {
	b, err := startIdle(ctx, o)
	if err == nil {
		b.Stop()
	}
	return err
}

// startIdle starts an existing cluster, and waits for its background work to end.
func startIdle(ctx context.Context, o loopback.Options) (*loopback.Boundary, error) {
	s, err := startBoundary(ctx, o)
	if err != nil {
		return nil, err
	}
	g := Growth{Plan: Plan{Out: os.Stderr}}
	if err := g.awaitIdle(ctx, s); err != nil {
		s.stop()
		return nil, err
	}
	return s.boundary, nil
}

// The mail comes from backlogApplications applications, and goes to DB1 and
// backlogHops next hops.
const (
	backlogApplications = 7
	backlogHops         = 4
)

// prepareBacklog creates a stopped cluster with the given number of queued
// messages, and as many finished ones.
func prepareBacklog(ctx context.Context, o loopback.Options, queued int) error {
	if err := os.RemoveAll(o.Dir); err != nil {
		return err
	}
	s, err := startBoundary(ctx, o)
	if err != nil {
		return err
	}
	defer s.stop()

	commands := []string{
		"directory mailbox add anna@example.test --database DB1",
		"directory group add team@example.test --member anna@example.test",
		"directory next-hop add smtp://relay.invalid:25 --connections-max 30", // no route uses it
		"resubmit add --recipient anna@example.test",
	}
	domains := []string{Domain}
	for i := range backlogHops {
		hop, err := newSink() // only supplies an address, since delivery is suspended
		if err != nil {
			return err
		}
		defer hop.close()
		domains = append(domains, fmt.Sprintf("customer%d.test", i))
		commands = append(commands, fmt.Sprintf("directory domain add customer%d.test --next-hop smtp://%s", i, hop.l.Addr()))
	}
	for i := range backlogApplications {
		commands = append(commands, fmt.Sprintf("directory application add app%d --network 192.0.2.%d", i, i))
	}
	for _, command := range commands {
		if _, err := s.boundary.CLI(ctx, strings.Fields(command)...); err != nil {
			return err
		}
	}
	s.stop()

	fill := prefill.Options{Messages: 2 * queued, Size: 1 << 10, Text: func() []byte { return randomText(1 << 10) }, Edit: editBacklog}
	for i := range 2000 {
		for _, domain := range domains {
			fill.Recipients = append(fill.Recipients, fmt.Sprintf("user%d@%s", i, domain))
		}
	}
	members := s.boundary.Members
	return prefill.Fill(ctx, members[0].Dir, []string{members[1].Dir, members[2].Dir}, fill)
}

// editBacklog makes the nth message an application's. Every other one is deferred,
// and about a tenth of the finished ones have failed.
func editBacklog(n int, s *mail.Submission, o *mail.Outcome) {
	application, to := fmt.Sprint("app", n%backlogApplications), s.Envelope.Recipients[0]
	s.Trace.Application, s.Trace.User = application, application
	s.Envelope.ReversePath, s.Envelope.Relay = application+"@"+Domain, true
	s.Fields.Subject = fmt.Sprintf("Your invoice number %d", n)

	switch {
	case n%2 == 0:
		o.Result, o.Next = mail.Deferred, mail.At(time.Now().Add(12*time.Hour))
		o.Reply = *mail.Replyf(451, "4.7.1", "<%s>: try again in %d seconds", to, n%300)
	case strings.HasSuffix(to, "@"+Domain):
		o.Result = mail.Delivered
	case n%18 == 1:
		o.Result, o.Reply = mail.Failed, *mail.Replyf(550, "5.1.1", "<%s>: no such user", to)
		s.Envelope.ReversePath = "" // a bounce would lengthen the queue
	default:
		o.Result = mail.Relayed
	}
}

// An operator runs probes against a cluster's first member.
type operator struct {
	command []string // mailraft and its connection flags
	api     *api.Client
	browser http.Client // logged in to the console
	console string      // URL of the console's overview, without the final slash
	id      string      // of a queued message
}

// newOperator starts a console, which runs until ctx is canceled, and logs in to it.
func newOperator(ctx context.Context, b *loopback.Boundary) (o *operator, err error) {
	socket := b.Members[0].Socket
	o = &operator{command: []string{b.Exe, "--socket", socket}, api: api.NewClient(socket)}
	if o.id, err = b.CLI(ctx, "message", "list", "--limit", "1", "-o", "id"); err != nil {
		return nil, err
	}

	console := exec.CommandContext(ctx, b.Exe, "--socket", socket, "console")
	out, err := console.StdoutPipe()
	if err != nil {
		return nil, err
	}
	if err := console.Start(); err != nil {
		return nil, err
	}
	context.AfterFunc(ctx, func() { _ = console.Wait() }) // fails because it's killed
	line, err := bufio.NewReader(out).ReadString('\n')
	if err != nil {
		return nil, fmt.Errorf("read console URL: %w", err)
	}

	o.browser.Jar, _ = cookiejar.New(nil) // never fails
	login, err := o.browser.Get(strings.TrimSpace(strings.TrimPrefix(line, "Console:")))
	if err != nil {
		return nil, err
	}
	defer login.Body.Close()
	page, err := io.ReadAll(login.Body)
	link := overviewLink.FindSubmatch(page)
	if err != nil || link == nil {
		return nil, fmt.Errorf("log in to console: %q, %v", page, err)
	}
	o.console = "http://" + login.Request.URL.Host + strings.TrimSuffix(string(link[1]), "/")
	return o, nil
}

// run runs a probe, and discards its output.
func (o *operator) run(ctx context.Context, text string) error {
	words := strings.Fields(strings.ReplaceAll(text, "$ID", o.id))
	switch words[0] {
	case "GET":
		return o.getRoute(ctx, words[1])
	case "console":
		return o.getPage(words[1])
	}

	var stderr strings.Builder
	command := exec.CommandContext(ctx, o.command[0], append(o.command[1:], words...)...)
	command.Stderr = &stderr
	err := command.Run()
	_, hasExited := errors.AsType[*exec.ExitError](err)
	if err == nil || hasExited && stderr.Len() == 0 { // "check" reports the suspension with its exit status
		return nil
	}
	return fmt.Errorf("%w: %s", err, &stderr)
}

func (o *operator) getRoute(ctx context.Context, target string) error {
	u, err := url.Parse(target)
	if err != nil {
		return err
	}
	body, err := o.api.Open(ctx, u.EscapedPath(), u.Query(), "application/json")
	if err != nil {
		return err
	}
	defer body.Close()
	_, err = io.Copy(io.Discard, body)
	return err
}

func (o *operator) getPage(path string) error {
	page, err := o.browser.Get(o.console + path)
	if err != nil {
		return err
	}
	defer page.Body.Close()
	if page.StatusCode != http.StatusOK {
		return errors.New(page.Status)
	}
	_, err = io.Copy(io.Discard, page.Body)
	return err
}
