package console

import (
	"cmp"
	"fmt"
	"math"
	"slices"
	"strconv"
	"strings"
	"time"

	"mailraft/admin/api"
	"mailraft/internal/mail"
)

// This file computes the geometry for the console's SVG charts, which are drawn
// on the server so that they work without JavaScript. There are two kinds:
//
//   - Line charts show the last hour's traffic.
//   - Bar charts show the deliveries in the Safety Net. A passive copy may not
//     have the latest of them, and those would be resubmitted after a failover
//     to that copy.

// chart is a line chart of one metric over the last hour. It includes the raw
// values so that the browser can show the figure for any minute. In the SVG
// paths, x is the minute's index and y runs from 0 (top) to 100 (bottom).
type chart struct {
	Title  string
	Class  string // CSS class that sets the color, "one" to "four"
	Unit   string // shown after Now
	Values string // one per minute, space-separated, with "-" for unknown
	Start  int    // first value's time, in minutes since midnight in the console's zone, not the browser's
	// From and Until label the ends of the x axis.
	From, Until *timeText
	Now         string   // number in the caption: the latest known value, unless isSum is set
	isSum       bool     // Now is the total for the hour
	Label       string   // description for screen readers
	Line, Area  string   // SVG paths
	Faults      []string // SVG paths of the vertical lines that mark failures
	Last        int      // x coordinate of the last minute, and so the chart's width; at least 1
}

// drawCharts returns the overview's line charts. r has one value per minute
// (r.Step), which is negative if unknown. faults are the latest member and copy
// failures since r.Start, and each chart marks them with vertical lines.
//
// The charts show counts per minute, captioned with the hour's total.
func drawCharts(snap snapshot, r api.Rates, faults []eventLine) []chart {
	queue := make([]float64, len(r.Queue))
	for i, n := range r.Queue {
		queue[i] = float64(n)
	}

	unit, factor := "in this hour", r.Step.Std().Seconds()
	if r.Incomplete || slices.ContainsFunc(faults, func(e eventLine) bool { return e.Kind != api.EventCopyDown }) {
		unit = "or more " + unit
	}

	top := factor * highest(r.Accepted) // minimum y range for all three rates, so a few deferrals don't look like a spike
	drawRate := func(title, class string, rates []float64) chart {
		var values []float64
		for _, rate := range rates {
			values = append(values, factor*rate)
		}
		return drawChart(snap, r, faults, chart{Title: title, Class: class, Unit: unit, isSum: true}, values, top)
	}

	return []chart{
		drawRate("Accepted", "one", r.Accepted),
		drawRate("Delivered", "two", r.Delivered),
		drawRate("Deferred", "three", r.Deferred),
		drawChart(snap, r, faults, chart{Title: "Queue", Class: "four", Unit: "at the end"}, queue, 0),
	}
}

// highest returns the largest of values, or 0 if none is positive.
func highest(values []float64) float64 { return slices.Max(append([]float64{0}, values...)) }

// drawChart fills in c from values, which has one entry per minute. Negative
// values mean unknown and leave a gap in the line. The y axis runs from 0 to at
// least top.
func drawChart(snap snapshot, r api.Rates, faults []eventLine, c chart, values []float64, top float64) chart {
	const headroom = 1.08
	top = cmp.Or(max(top, highest(values))*headroom, 1)
	start := r.Start.Std().In(snap.zone)
	c.Start = 60*start.Hour() + start.Minute()
	c.From, c.Until = snap.Minute(r.Start), snap.Minute(r.Start.Add(time.Duration(len(values))*r.Step.Std()))
	c.Last = max(len(values)-1, 1)

	isKnown := func(i int) bool { return i >= 0 && i < len(values) && values[i] >= 0 }
	var numbers []string
	var known []float64
	sum := 0.0
	segmentStart := 0 // first minute of the current unbroken segment
	for i, v := range values {
		if !isKnown(i) {
			numbers = append(numbers, "-")
			continue
		}

		numbers = append(numbers, strconv.FormatFloat(math.Round(v*100)/100, 'f', -1, 64))
		known = append(known, v)
		sum += v

		command := "L" // SVG lineto
		if !isKnown(i - 1) {
			command = "M" // SVG moveto
			segmentStart = i
		}
		// In SVG, y grows downward: 0 is drawn at y=100, and top at y=4.
		point := fmt.Sprintf("%s%d %.1f", command, i, 100-96*v/top)
		c.Line += point
		c.Area += point

		if !isKnown(i + 1) { // end of the segment, so close the area along the x axis
			c.Area += fmt.Sprintf("L%d 100L%d 100z", i, segmentStart)
			if segmentStart == i {
				c.Line += "h.5" // make a single point visible
			}
		}
	}

	c.Values = strings.Join(numbers, " ")
	c.Now = "–"
	c.Label = c.Title + ", last hour: unknown"
	if len(known) > 0 {
		c.Now = formatRate(known[len(known)-1])
		c.Label = fmt.Sprintf("%s, last hour: latest %s, highest %s, lowest %s",
			c.Title, c.Now, formatRate(slices.Max(known)), formatRate(slices.Min(known)))
		if c.isSum {
			c.Now = formatRate(sum)
		}
	}

	if len(values) == 0 {
		return c
	}
	for _, f := range faults {
		c.Faults = append(c.Faults, fmt.Sprintf("M%.2f 0V100", min(f.Time.At.Sub(r.Start).Minutes(), float64(c.Last))))
	}
	return c
}

// safetyNetPanel shows the deliveries that the Safety Net holds for one
// database, and which of them each passive copy may be missing.
type safetyNetPanel struct {
	api.Coverage
	Active string // name of the active copy
	Bars   bars
	Lanes  []lane // one per passive copy
}

// lane is a horizontal strip below the bar chart. It divides the deliveries into
// those that a copy has and those it may be missing.
type lane struct {
	api.MissingMail
	Dead         bool   // the copy is down
	Has, Missing string // widths of the two parts, as percentages
}

// maxPanels is the maximum number of Safety Net panels on the overview. The
// Databases page lists every database.
const maxPanels = 8

// busiestPanels returns up to maxPanels panels with the most deliveries,
// preserving their order. Ties go to the earlier panel.
func busiestPanels(panels []safetyNetPanel) []safetyNetPanel {
	if len(panels) <= maxPanels {
		return panels
	}

	order := make([]int, len(panels))
	for i := range order {
		order[i] = i
	}
	slices.SortStableFunc(order, func(a, b int) int { return panels[b].Deliveries - panels[a].Deliveries })
	slices.Sort(order[:maxPanels])

	var busiest []safetyNetPanel
	for _, i := range order[:maxPanels] {
		busiest = append(busiest, panels[i])
	}
	return busiest
}

// drawSafetyNet builds the panel for one database from c, the summary of its
// deliveries in the Safety Net. Each entry in c.Missing gives the time from
// which one passive copy may be missing mail. The bars are hatched from the
// earliest of those times.
func drawSafetyNet(snap snapshot, c *api.Coverage) safetyNetPanel {
	p := safetyNetPanel{Coverage: *c}
	database := snap.Status.LookupDatabase(c.Database)
	if database != nil {
		p.Active = database.Active
	}
	hatchFrom := snap.Now.Add(time.Hour) // in the future, so nothing is hatched if there are no passive copies
	for _, missing := range c.Missing {
		p.Lanes = append(p.Lanes, drawLane(c, missing, database))
		hatchFrom = min(hatchFrom, missing.Start)
	}
	p.Bars = drawBars(snap, c, hatchFrom)
	return p
}

// drawLane builds the lane for one passive copy. database may be nil.
func drawLane(c *api.Coverage, missing api.MissingMail, database *api.Database) lane {
	hasShare := 1 - float64(missing.Deliveries)/float64(max(c.Deliveries, 1))
	return lane{
		MissingMail: missing,
		Dead:        database != nil && database.LookupCopy(missing.Copy).IsDead(),
		Has:         percent(hasShare),
		Missing:     percent(1 - hasShare),
	}
}

// bars is a bar chart of deliveries per hour. Horizontal positions and widths
// are percentages of the chart's width, and vertical ones are in pixels.
type bars struct {
	Label string
	Bars  []bar
	Days  []barLabel // date labels, one below each midnight
	TextY int        // y coordinate of the date labels
}

// bar represents one hour.
type bar struct {
	Title               string
	X, Y, Width, Height string
	MayBeMissing        bool // a copy may be missing some of the hour's deliveries
}

type barLabel struct{ X, Text string }

// minHours is the minimum span of a bar chart. It keeps a new database's few
// bars from being stretched across the whole chart.
const minHours = 48

// hoursShown returns the bar chart's first hour and the number of hours it
// spans, including the current one.
func hoursShown(snap snapshot, c *api.Coverage) (first mail.Time, hours int) {
	last := snap.Now.Truncate(time.Hour)
	first = last.Add(-(minHours - 1) * time.Hour)
	if len(c.Hours) > 0 {
		first = min(first, c.Hours[0].Hour)
	}
	return first, int(last.Sub(first).Hours()) + 1
}

// drawBars charts c's deliveries per hour, hatching the hours that end after
// hatchFrom. c.Hours has an entry for every hour, even one without deliveries,
// oldest first.
func drawBars(snap snapshot, c *api.Coverage, hatchFrom mail.Time) bars {
	const height = 64 // pixels
	b := bars{Label: "Deliveries to " + c.Database + " by hour", TextY: height + 16}
	maxDeliveries := 1
	for _, h := range c.Hours {
		maxDeliveries = max(maxDeliveries, h.Deliveries)
	}

	first, hours := hoursShown(snap, c)
	hourWidth := 1 / float64(hours)
	barWidth := hourWidth * 0.76 // leave a gap between bars

	for _, h := range c.Hours {
		barHeight := max(1, float64(h.Deliveries)/float64(maxDeliveries)*float64(height-2))
		x := h.Hour.Sub(first).Hours() * hourWidth
		b.Bars = append(b.Bars, bar{
			Title:        snap.Minute(h.Hour).Text + ": " + countDeliveries(h.Deliveries),
			X:            percent(x),
			Y:            fmt.Sprintf("%.1f", height-barHeight),
			Width:        percent(barWidth),
			Height:       fmt.Sprintf("%.1f", barHeight),
			MayBeMissing: h.Hour.Add(time.Hour) > hatchFrom,
		})

		if h.Hour.Std().In(snap.zone).Hour() == 0 {
			b.Days = append(b.Days, barLabel{X: percent(x), Text: snap.format(h.Hour, "Mon 2 Jan")})
		}
	}

	return b
}

func countDeliveries(n int) string { return countOf(n, "delivery") }
