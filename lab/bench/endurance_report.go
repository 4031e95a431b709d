package bench

// Memory and disk space rise and fall all the time, so two single samples prove nothing. This file decides from all
// samples of an endurance run whether a resource keeps growing, and writes the chart and the page.

import (
	"bytes"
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

// resource is something that a member must not use more and more of.
type resource struct {
	title   string
	source  string // name of a metric, or of a store's directory
	isStore bool
	unit    float64
	limit   string // what ends its growth, if that takes longer than a few minutes
	mayGrow bool   // the limit is too far away for a run
}

const megabyte = 1e6

var resources = []resource{
	{
		title: "resident memory, MB", source: "process_resident_memory_bytes", unit: megabyte,
		limit: "grows while the caches of the stores (48 MiB) fill; the heap may be four times its live data",
	},
	{title: "Go heap, MB", source: "go_memstats_heap_inuse_bytes", unit: megabyte},
	{title: "goroutines", source: "go_goroutines", unit: 1},
	{title: "open files", source: "process_open_fds", unit: 1},
	{title: "content/, MB", source: "content", isStore: true, unit: megabyte},
	{
		title: "state/, MB", source: "state", isStore: true, unit: megabyte,
		limit: "keeps the answer to each client's message for an hour",
	},
	{title: "raft/, MB", source: "raft", isStore: true, unit: megabyte},
	{
		title: "tracking/, MB", source: "tracking", isStore: true, unit: megabyte, mayGrow: true,
		limit: "is deleted in whole days, after `tracking-hold-time`; at most a tenth of the disk",
	},
}

const (
	judgedFrom = 30 * time.Minute // the first quarter of a shorter run ends before the first mail has left all files
	growthMax  = 1.1              // of the median in the last quarter, relative to the peak in the second quarter
	quarters   = 4
)

// ReportEndurance judges the last run and draws its chart. If the run was good and long enough, it writes docs/endurance.md.
func ReportEndurance(root string, out io.Writer) error {
	text, err := os.ReadFile(filepath.Join(root, chronicleFile))
	if err != nil {
		return err
	}
	var c chronicle
	if err := json.Unmarshal(text, &c); err != nil {
		return fmt.Errorf("read %s: %w", chronicleFile, err)
	}
	if err := c.checkComplete(); err != nil {
		return err
	}
	chart := c.drawChart()
	if err := writeBelow(root, "bin/endurance.svg", chart); err != nil {
		return err
	}
	page := c.writePage()
	fmt.Fprintf(out, "\n%s\n", page)
	if c.Time < judgedFrom {
		fmt.Fprintf(out, "Growth is judged only in runs of at least %s. The chart is bin/endurance.svg.\n", judgedFrom)
		return nil
	}
	if err := c.checkGrowth(); err != nil {
		return err
	}
	return errors.Join(writeBelow(root, "docs/pictures/endurance.svg", chart), writeBelow(root, "docs/endurance.md", page))
}

// checkComplete returns an error if the run has lost mail, or has not done what the page says.
func (c *chronicle) checkComplete() error {
	planned := c.Rate * int(c.Time.Seconds())
	switch {
	case c.Audit.Lost > 0:
		return fmt.Errorf("%d messages were lost", c.Audit.Lost)
	case c.Audit.Accepted < planned*9/10:
		return fmt.Errorf("only %d of %d messages were accepted", c.Audit.Accepted, planned)
	case c.Time >= judgedFrom && len(c.Failovers) < failoversInRun:
		return fmt.Errorf("there were only %d of %d failovers", len(c.Failovers), failoversInRun)
	}
	for quarter := range quarters {
		if len(c.valuesIn(quarter, 0, resources[0])) == 0 {
			return fmt.Errorf("there are no samples of quarter %d", quarter+1)
		}
	}
	return nil
}

// checkGrowth returns an error for each resource that a member uses more of at the end, unless it may grow.
func (c *chronicle) checkGrowth() (err error) {
	for _, r := range resources {
		for member := range memberColors {
			early, late := c.valuesIn(1, member, r), c.valuesIn(quarters-1, member, r)
			if len(early) == 0 || len(late) == 0 {
				return fmt.Errorf("m%d has not answered for a quarter of the run", member+1)
			}
			if peak := slices.Max(early); !r.mayGrow && median(late) > growthMax*peak {
				err = errors.Join(err, fmt.Errorf("m%d grows: %s: from at most %.1f to %.1f", member+1, r.title, peak, median(late)))
			}
		}
	}
	return err
}

// valuesIn returns the samples of a resource in one quarter of the run. Quarters and members are counted from 0.
func (c *chronicle) valuesIn(quarter, member int, r resource) (values []float64) {
	for _, s := range c.Samples {
		if s.Member == member && int(s.At*quarters/c.Time) == quarter {
			values = append(values, s.Values[r.source]/r.unit)
		}
	}
	return values
}

const endurancePage = `# A long run

This page shows that a member does not use more and more while mail flows. ~make endurance~ writes it.

For %.0f minutes, three members got %d messages of [real mail](benchmarks.md) a second. Mail was kept for three minutes instead of
days, and erased from the files every minute instead of every six hours. Members m2 and m3 restarted %d times, in half of the cases
after ~kill -9~. The mailbox server, a model with a replica that is %.0f seconds behind, failed %d times, and lost %d messages.
**In the end, %d of %d accepted messages were in their mailboxes**, byte for byte.

![Memory, goroutines, open files and disk space of the three members during the run](pictures/endurance.svg)

The table has the medians of m1, which never restarted. The run fails if a member's median in the last quarter is a tenth above
its peak in the second quarter. Only the tracking records may grow more.

| quarter | 1 | 2 | 3 | 4 | limit |
|---|--:|--:|--:|--:|---|
`

func (c *chronicle) writePage() []byte {
	page := fmt.Appendf(nil, strings.ReplaceAll(endurancePage, "~", "`"), c.Time.Minutes(), c.Rate, c.Restarts,
		replicationLag.Seconds(), len(c.Failovers), c.Audit.Dropped, c.Audit.Accepted-c.Audit.Lost, c.Audit.Accepted)
	for _, r := range resources {
		decimals := 0
		if r.isStore {
			decimals = 1
		}
		page = fmt.Appendf(page, "| %s |", r.title)
		for quarter := range quarters {
			page = fmt.Appendf(page, " %.*f |", decimals, median(c.valuesIn(quarter, 0, r)))
		}
		page = fmt.Appendf(page, " %s |\n", r.limit)
	}
	return fmt.Appendf(page, "\nMeasured on %s.\n", c.Machine)
}

// The measures of the chart, in pixels. Each resource has a panel with a plot.
const (
	panelWidth  = chartWidth / 2
	panelHeight = 140
	plotLeft    = 44
	plotTop     = 24
	plotWidth   = panelWidth - plotLeft - 20
	plotHeight  = 92
	legendSpace = 36
)

var memberColors = []string{"#1f5fa8", "#e0a458", "#8fbf9f"}

// drawChart returns an SVG picture with a panel for each resource.
func (c *chronicle) drawChart() []byte {
	var w bytes.Buffer
	height := legendSpace + (len(resources)+1)/2*panelHeight
	fmt.Fprintf(&w, `<svg xmlns="http://www.w3.org/2000/svg" width="%d" height="%d" font-family="sans-serif" font-size="12">`+"\n",
		chartWidth, height)
	fmt.Fprintln(&w, `<rect width="100%" height="100%" fill="white"/>`)
	for member, label := range []string{"m1 never restarts", "m2 restarts", "m3 restarts"} {
		left := plotLeft + 150*member
		fmt.Fprintf(&w, `<path d="M%d 18 h20" stroke="%s" stroke-width="3"/>`, left, memberColors[member])
		fmt.Fprintf(&w, `<text x="%d" y="22">%s</text>`+"\n", left+26, label)
	}
	fmt.Fprintln(&w, `<path d="M500 10 v16" stroke="#999" stroke-dasharray="3 3"/><text x="508" y="22">the mailbox server fails</text>`)
	for i, r := range resources {
		fmt.Fprintf(&w, `<g transform="translate(%d %d)">`+"\n", i%2*panelWidth+plotLeft, legendSpace+i/2*panelHeight+plotTop)
		c.drawPlot(&w, r)
		fmt.Fprintln(&w, "</g>")
	}
	fmt.Fprintln(&w, "</svg>")
	return w.Bytes()
}

// drawPlot draws one resource of all members. The origin is the upper left corner of the plot.
func (c *chronicle) drawPlot(w io.Writer, r resource) {
	top := 1.0
	for _, s := range c.Samples {
		top = max(top, s.Values[r.source]/r.unit)
	}
	xOf := func(at time.Duration) float64 { return plotWidth * at.Seconds() / c.Time.Seconds() }
	fmt.Fprintf(w, `<text y="-8" font-weight="bold">%s</text>`+"\n", r.title)
	fmt.Fprintf(w, `<path d="M0 0 V%d H%d" fill="none" stroke="black"/>`+"\n", plotHeight, plotWidth)
	fmt.Fprintf(w, `<g text-anchor="end"><text x="-5" y="8">%.0f</text><text x="-5" y="%d">0</text>`, top, plotHeight)
	fmt.Fprintf(w, `<text x="%d" y="%d">%.0f min</text></g>`+"\n", plotWidth, plotHeight+14, c.Time.Minutes())
	for _, at := range c.Failovers {
		fmt.Fprintf(w, `<path d="M%.0f 0 V%d" stroke="#999" stroke-dasharray="3 3"/>`+"\n", xOf(at), plotHeight)
	}
	for member, color := range slices.Backward(memberColors) { // m1 is drawn last, so that it is on top
		fmt.Fprintf(w, `<polyline fill="none" stroke="%s" points="`, color)
		for _, s := range c.Samples {
			if s.Member == member {
				fmt.Fprintf(w, "%.0f,%.0f ", xOf(s.At), plotHeight*(1-s.Values[r.source]/r.unit/top))
			}
		}
		fmt.Fprintln(w, `"/>`)
	}
}
