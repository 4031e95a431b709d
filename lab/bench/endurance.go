package bench

// A leak that's invisible in a one-minute test can take down a server after a
// month, so TestEndurance in package hosts runs a complete installation for an
// hour. This file analyzes that run, and generates its chart and documentation
// page. Memory and disk usage fluctuate too much to compare individual samples,
// so we compare whole quarters of the run.

import (
	"bytes"
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"
)

// EnduranceRun holds everything recorded during an endurance test. It's saved
// as JSON so that the report can be regenerated without rerunning the test.
type EnduranceRun struct {
	Commit   string
	Machine  string
	Time     time.Duration
	Users    int
	Accepted int  // messages that Postfix accepted with 250
	Changes  int  // user changes that Dovecot confirmed
	HasError bool // the test failed, for example because a message was lost
	Moves    []Move
	// Damages describes the other faults that were injected.
	Damages []string
	Samples []Sample
}

// Move describes an event that interrupted users: a failover, switchover or reboot.
type Move struct {
	At      time.Duration // since the start of the run
	Cause   string
	Outage  time.Duration // time until users could log in again
	Recent  int           // user changes made in the preceding minute
	Missing int           // user changes of any age that were missing when the outage ended
}

// Sample is a snapshot of one host's resource usage.
type Sample struct {
	At     time.Duration      // since the start of the run
	Host   int                // index into hostNames
	Values map[string]float64 // keyed by resource.source; no entries for programs that aren't running
}

var hostNames = []string{"mbx1", "mbx2", "witness"}

// resource is a metric that's checked for leaks.
type resource struct {
	title     string
	source    string // key in the output of hosts/testdata/sample.sh
	unit      float64
	slack     float64 // absolute growth to tolerate as noise in small values, in units
	perChange float64 // extra slack for each change that the users made during the run
	ceiling   float64 // if nonzero, the check is against this fixed value instead, in units
	limit     string  // note on what bounds its growth, if that takes over 15 minutes
	mayGrow   bool    // exempt from the check, because it can't level off within a run
}

const (
	megabyte = 1e6
	mebibyte = 1 << 20
)

// A member's resident memory says little about leaks. Pebble's buffers double
// after a burst of writes and don't shrink, and the garbage collector multiplies
// each step by up to four. We therefore look for growth in the rest of the live
// heap, and only hold the total to the sum of its parts' limits. See "Memory
// usage over time" in docs/development/measurements.md.
const (
	stateBuffers    = 32 * mebibyte     // CacheSize in store/state, from which Pebble also takes the memtables
	trackingBuffers = 2 * 16 * mebibyte // memTableSize in store/tracking, and a spare; these displace its smaller cache
	ownHeap         = 16 * mebibyte     // the rest of the live heap; we measure 10 to 13 MB
	garbage         = 128 * mebibyte    // see gcPercent in cmd/mailraft
	outsideHeap     = 64 * mebibyte     // about 45 MB of executable, 10 MB for the runtime, and the Raft log

	// The runtime retains 10% more than the heap needs.
	maxMemberMemory = 1.1*(stateBuffers+trackingBuffers+ownHeap+garbage) + outsideHeap

	// The heap is measured by sampling, with a standard deviation of about 1 MB.
	heapError = 3 * megabyte
)

// The replication service lists deleted messages in a ledger for each mailbox.
// It catches up when it compares a mailbox, as it does after a failover, so the
// ledgers grow in steps.
const (
	// An entry has a Maildir GUID (about 46 bytes), a time (10) and punctuation
	// (4). The margin is for duplicates that are removed after a failover.
	ledgerEntrySize    = 70
	deletionsPerChange = 0.25 // see changeOne in package hosts
	// The second quarter has a failover, so its peak includes at least the first
	// quarter's deletions.
	ledgerGrowthPerChange = ledgerEntrySize * deletionsPerChange * (quarters - 1) / quarters
)

var resources = []resource{
	{title: "Member memory (MB)", source: "process_resident_memory_bytes", unit: megabyte, ceiling: maxMemberMemory / megabyte,
		limit: "Write buffers and caches grow in steps, up to a limit"},
	{title: "Member heap without database buffers (MB)", source: "test_own_heap_bytes", unit: megabyte, slack: heapError / megabyte},
	{title: "Member goroutines", source: "go_goroutines", unit: 1},
	{title: "Member open files", source: "process_open_fds", unit: 1},
	{title: "Size of content/ (MB)", source: "content", unit: megabyte, slack: 1},
	// An hour's submission results take 0.7 MB (see tables.SubmissionRetention).
	{title: "Size of state/ (MB)", source: "state", unit: megabyte, slack: 1, limit: "Each submission's result is retained for an hour"},
	// bbolt doubles its file when it fills up, and never shrinks it. This
	// workload's log is just under 2 MiB, so any resubmission can trigger a
	// doubling.
	{title: "Size of raft/ (MB)", source: "raft", unit: megabyte, slack: 2},
	{title: "Size of tracking/ (MB)", source: "tracking", unit: megabyte, mayGrow: true, limit: "Records are deleted a day at a time"},
	{title: "Replication service memory (MB)", source: "service_memory", unit: megabyte},
	{title: "Replication service open files", source: "service_files", unit: 1, slack: 2},
	{title: "Replication service state (KB)", source: "service_records", unit: 1e3},
	{title: "Records of deleted messages (KB)", source: "service_ledgers", unit: 1e3, perChange: ledgerGrowthPerChange / 1e3,
		limit: "The IDs of deleted messages are retained for 30 days"},
	{title: "Total processes", source: "processes", unit: 1},
	{title: "Messages in the Postfix queue", source: "postfix_queue", unit: 1, slack: 2},
}

const (
	enduranceFile = "bin/endurance.json"
	minCheckedRun = time.Hour // in shorter runs, no mail leaves the Safety Net before the second quarter
	maxGrowth     = 1.1       // limit on the last quarter's median divided by the second quarter's peak
	quarters      = 4
)

// Save records the current commit and machine in c, and writes it to
// bin/endurance.json for ReportEndurance. root is the repository root.
func (c *EnduranceRun) Save(root string) error {
	commit, err := currentCommit(root)
	if err != nil {
		return err
	}
	c.Commit, c.Machine = commit, describeMachine(root)

	text, err := json.Marshal(c)
	if err != nil {
		return err
	}
	return writeUnder(root, enduranceFile, text)
}

// writeUnder writes the named file under root, creating parent directories as needed.
func writeUnder(root, name string, text []byte) error {
	path := filepath.Join(root, name)
	if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
		return err
	}
	return os.WriteFile(path, text, 0o644)
}

// ReportEndurance checks the last saved run for leaks and draws its chart in
// bin/endurance.svg. It returns an error if the run failed or a resource kept
// growing. If the run passed and lasted at least an hour, it also updates
// docs/development/endurance.md. Shorter runs skip the leak check.
func ReportEndurance(root string, out io.Writer) error {
	text, err := os.ReadFile(filepath.Join(root, enduranceFile))
	if err != nil {
		return err
	}
	var c EnduranceRun
	if err := json.Unmarshal(text, &c); err != nil {
		return fmt.Errorf("read %s: %w", enduranceFile, err)
	}
	chart := c.drawChart()
	if err := writeUnder(root, "bin/endurance.svg", chart); err != nil {
		return err
	}
	if c.HasError {
		return errors.New("the last run failed; see the chart in bin/endurance.svg")
	}
	page := c.page()
	fmt.Fprintf(out, "\n%s\n", page)
	if c.Time < minCheckedRun {
		fmt.Fprintf(out, "Skipped the leak check, which needs a run of at least %s. Wrote the chart to bin/endurance.svg.\n", minCheckedRun)
		return nil
	}
	if err := c.checkGrowth(); err != nil {
		return err
	}
	return errors.Join(writeUnder(root, "docs/pictures/endurance.svg", chart), writeUnder(root, "docs/development/endurance.md", page))
}

// checkGrowth returns an error listing each host and resource whose median in
// the last quarter is above its ceiling or, if it has none, too far above its
// peak in the second quarter. Resources with mayGrow set are exempt.
func (c *EnduranceRun) checkGrowth() (err error) {
	for _, r := range resources {
		r.slack += r.perChange * float64(c.Changes)
		for host, name := range hostNames {
			early, late := c.valuesIn(1, host, r), c.valuesIn(quarters-1, host, r)
			if host > 0 && len(early) == 0 && len(late) == 0 { // only the first host runs every program
				continue
			}
			if len(early) == 0 || len(late) == 0 {
				return fmt.Errorf("%s: no samples of %q for a quarter of the run", name, r.title)
			}

			peak := slices.Max(early)
			if allowed := cmp.Or(r.ceiling, maxGrowth*peak+r.slack); !r.mayGrow && median(late) > allowed {
				err = errors.Join(err, fmt.Errorf("possible leak on %s: %q grew from a peak of %.1f to a median of %.1f, want at most %.1f",
					name, r.title, peak, median(late), allowed))
			}
		}
	}
	return err
}

// valuesIn returns a host's samples of r from one quarter of the run, numbered 0 to 3.
func (c *EnduranceRun) valuesIn(quarter, host int, r resource) (values []float64) {
	for _, s := range c.Samples {
		if value, ok := s.Values[r.source]; ok && s.Host == host && int(s.At*quarters/c.Time) == quarter {
			values = append(values, value/r.unit)
		}
	}
	return values
}

const enduranceIntroduction = `# Endurance test

This page shows how [a pair of servers behind Postfix](../pair/host-setup.md) holds up under ` +
	`repeated failures, and whether it leaks resources. It is generated by ~make endurance~, which ran the setup on three Debian ` +
	`12 hosts for %.0f minutes.

During the run, %d users received %d [realistic messages](benchmarks.md#end-to-end-delivery) and made %d changes over IMAP by ` +
	`reading, moving, deleting or saving messages. Some also used mbsync and mpop. **No messages were lost or duplicated, and no ` +
	`IMAP UID was reused for a different message.** User changes that were missing after a failover were restored when the failed ` +
	`server returned.

## Injected faults and downtime

| Minute | Event | Time until users can log in (s) | User changes in the previous minute | Changes temporarily missing |
|--:|---|--:|--:|--:|
`

const enduranceGrowth = `
The times for planned switchovers include a first sync of up to 15 seconds, during which users can keep working.

Throughout the run, one inbox was shared with another user, and one mailbox was deliberately left unable to replicate. That ` +
	`mailbox prevented an automatic switchover during the reboot, so users had to wait for the server to come back up. The ` +
	`hosts are containers, so expect a real server's reboot to take much longer.

The test also injected these faults:

- %s.

## Resource usage over time

![Resource usage on the three hosts during the run](../pictures/endurance.svg)

To make mail expire during the run, the test reduced ~replication-slack~ to 5 minutes and retained mail for only 13 minutes. ` +
	`Expired mail was erased from disk every minute.

The test fails if a resource's median in the last quarter of the run is more than 10%% above its peak in the second quarter. ` +
	`Tracking records are exempt, and some resources have an additional allowance:

- 1 MB each for message content and state, and 2 MB for the Raft log.
- 2 open files for the replication service, and 2 messages for the Postfix queue.
- %.0f bytes per user change for the replication service's ` +
	`[records of deleted messages](../pair/security.md#deleted-mail-on-dovecot-servers).
- %.0f MB for the heap of each member (the mailraft process on each host), because it is measured by sampling.

A member's total memory [grows in steps](measurements.md#memory-usage-over-time), so it only has to stay below %.0f MB, ` +
	`the sum of its parts' limits.

The table shows the medians on ~mbx1~.

| Resource | Second quarter | Last quarter | Notes |
|---|--:|--:|---|
`

func (c *EnduranceRun) page() []byte {
	page := fmt.Appendf(nil, enduranceIntroduction, c.Time.Minutes(), c.Users, c.Accepted, c.Changes)
	for _, m := range c.Moves {
		page = fmt.Appendf(page, "| %.0f | %s | %.0f | %d | %d |\n", m.At.Minutes(), m.Cause, m.Outage.Seconds(), m.Recent, m.Missing)
	}
	page = fmt.Appendf(page, enduranceGrowth, strings.Join(c.Damages, ".\n- "),
		ledgerGrowthPerChange, heapError/megabyte, maxMemberMemory/megabyte)
	for _, r := range resources {
		early, late := median(c.valuesIn(1, 0, r)), median(c.valuesIn(quarters-1, 0, r))
		page = fmt.Appendf(page, "| %s | %.3g | %.3g | %s |\n", r.title, early, late, r.limit)
	}
	page = fmt.Appendf(page, "\nMeasured at commit `%s` on %s.\n", c.Commit, c.Machine)
	return bytes.ReplaceAll(page, []byte("~"), []byte("`"))
}

// Chart dimensions, in pixels. Each resource is plotted in its own panel.
const (
	panelWidth  = chartWidth / 2
	panelHeight = 140
	plotLeft    = 44
	plotTop     = 24
	plotWidth   = panelWidth - plotLeft - 20
	plotHeight  = 92
	legendSpace = 36
)

var hostColors = []string{"#1f5fa8", "#e0a458", "#8fbf9f"}

// drawChart returns an SVG image with a panel for each resource.
func (c *EnduranceRun) drawChart() []byte {
	var w bytes.Buffer
	height := legendSpace + (len(resources)+1)/2*panelHeight
	fmt.Fprintf(&w, `<svg xmlns="http://www.w3.org/2000/svg" width="%d" height="%d" font-family="sans-serif" font-size="12">`+"\n",
		chartWidth, height)
	fmt.Fprintln(&w, `<rect width="100%" height="100%" fill="white"/>`)
	for host, label := range hostNames {
		left := plotLeft + 150*host
		fmt.Fprintf(&w, `<path d="M%d 18 h20" stroke="%s" stroke-width="3"/>`, left, hostColors[host])
		fmt.Fprintf(&w, `<text x="%d" y="22">%s</text>`+"\n", left+26, label)
	}
	fmt.Fprintln(&w, `<path d="M500 10 v16" stroke="#999" stroke-dasharray="3 3"/>`+
		`<text x="508" y="22">failover, switchover or reboot</text>`)
	for i, r := range resources {
		fmt.Fprintf(&w, `<g transform="translate(%d %d)">`+"\n", i%2*panelWidth+plotLeft, legendSpace+i/2*panelHeight+plotTop)
		c.drawPlot(&w, r)
		fmt.Fprintln(&w, "</g>")
	}
	fmt.Fprintln(&w, "</svg>")
	return w.Bytes()
}

// drawPlot plots r for all hosts, with the origin at the plot's top left corner.
func (c *EnduranceRun) drawPlot(w io.Writer, r resource) {
	top := 1.0
	for _, s := range c.Samples {
		top = max(top, s.Values[r.source]/r.unit)
	}
	xOf := func(at time.Duration) float64 { return plotWidth * at.Seconds() / c.Time.Seconds() }
	fmt.Fprintf(w, `<text y="-8" font-weight="bold">%s</text>`+"\n", r.title)
	fmt.Fprintf(w, `<path d="M0 0 V%d H%d" fill="none" stroke="black"/>`+"\n", plotHeight, plotWidth)
	fmt.Fprintf(w, `<g text-anchor="end"><text x="-5" y="8">%.0f</text><text x="-5" y="%d">0</text>`, top, plotHeight)
	fmt.Fprintf(w, `<text x="%d" y="%d">%.0f min</text></g>`+"\n", plotWidth, plotHeight+14, c.Time.Minutes())
	for _, m := range c.Moves {
		fmt.Fprintf(w, `<path d="M%.0f 0 V%d" stroke="#999" stroke-dasharray="3 3"/>`+"\n", xOf(m.At), plotHeight)
	}
	for host, color := range slices.Backward(hostColors) { // draw mbx1 last so that it's on top
		fmt.Fprintf(w, `<polyline fill="none" stroke="%s" points="`, color)
		for _, s := range c.Samples {
			if value, ok := s.Values[r.source]; ok && s.Host == host {
				fmt.Fprintf(w, "%.0f,%.0f ", xOf(s.At), plotHeight*(1-value/r.unit/top))
			}
		}
		fmt.Fprintln(w, `"/>`)
	}
}
