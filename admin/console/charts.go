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

// This file computes the geometry of two kinds of pictures, which the templates write as SVG: the line charts
// of the last hour, and the bars that show which delivered mail could be sent again after a failover.
// The server draws them, so that they also appear in a browser without scripts.
// Most functions get a moment, which has the status and the time with which the page is rendered.

// chart shows one value of the last hour. The browser gets the numbers too, so that it can show each minute.
// In the coordinates of the paths, x is the minute, and y runs from 0 at the top to 100 at the bottom.
type chart struct {
	Title      string
	Class      string // selects the colour in the style sheet
	Unit       string // it is shown after Now
	Values     string // separated by spaces; "-" if a minute is unknown
	Start      int    // minute of the day, in the zone of all other times, which may not be that of the browser
	From       *timeText
	Now        string   // the last known value, or the sum of all
	isSum      bool     // Now is the sum of all values
	Label      string   // for people who do not see the picture
	Line, Area string   // SVG paths
	Faults     []string // SVG paths of vertical lines
	Last       int      // the last minute has this x
}

// drawCharts draws messages per second. For a quiet hour, it draws the messages of each minute, and names their sum.
func drawCharts(m moment, r api.Rates, faults []eventLine) []chart {
	queue := make([]float64, len(r.Queue))
	for i, n := range r.Queue {
		queue[i] = float64(n)
	}

	unit, factor := "per second", 1.0
	if r.IsQuiet() {
		unit, factor = "in the last hour", r.Step.Std().Seconds()
	}

	top := factor * highest(r.Accepted) // the three rates have the same scale, so that a few deferrals look like a few
	drawRate := func(title, class string, rates []float64) chart {
		var values []float64
		for _, rate := range rates {
			values = append(values, factor*rate)
		}
		return drawChart(m, r, faults, chart{Title: title, Class: class, Unit: unit, isSum: r.IsQuiet()}, values, top)
	}

	return []chart{
		drawRate("Accepted", "one", r.Accepted),
		drawRate("Delivered", "two", r.Delivered),
		drawRate("Deferred", "three", r.Deferred),
		drawChart(m, r, faults, chart{Title: "Queue", Class: "four", Unit: "queued"}, queue, 0),
	}
}

// highest returns the highest known value, or 0.
func highest(values []float64) float64 { return slices.Max(append([]float64{0}, values...)) }

// drawChart completes c with a line through values, one for each minute. The line has gaps where values are
// negative, which means unknown. The vertical axis begins at 0 and reaches top at least.
func drawChart(m moment, r api.Rates, faults []eventLine, c chart, values []float64, top float64) chart {
	const headroom = 1.08
	top = cmp.Or(max(top, highest(values))*headroom, 1)
	start := r.Start.Std().In(m.zone)
	c.Start = 60*start.Hour() + start.Minute()
	c.From = m.Minute(r.Start)
	c.Last = max(len(values)-1, 1)

	isKnown := func(i int) bool { return i >= 0 && i < len(values) && values[i] >= 0 }
	var numbers []string
	var known []float64
	sum := 0.0
	begun := 0 // the minute in which the present piece of the line began
	for i, v := range values {
		if !isKnown(i) {
			numbers = append(numbers, "-")
			continue
		}

		numbers = append(numbers, strconv.FormatFloat(math.Round(v*100)/100, 'f', -1, 64))
		known = append(known, v)
		sum += v

		command := "L" // draw a line to the point
		if !isKnown(i - 1) {
			command = "M" // move to the point
			begun = i
		}
		point := fmt.Sprintf("%s%d %.1f", command, i, 100-96*v/top)
		c.Line += point
		c.Area += point

		if !isKnown(i + 1) { // the piece ends
			c.Area += fmt.Sprintf("L%d 100L%d 100z", i, begun)
			if begun == i {
				c.Line += "h.5" // else a single minute would be invisible
			}
		}
	}

	c.Values = strings.Join(numbers, " ")
	c.Now = "–"
	c.Label = c.Title + ", last hour: unknown"
	if len(known) > 0 {
		c.Now = formatRate(known[len(known)-1])
		c.Label = fmt.Sprintf("%s, last hour: now %s, highest %s, lowest %s",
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

// netPicture shows the deliveries to one database that the Safety Net holds, and what each passive copy may lack.
type netPicture struct {
	api.Coverage
	Active string // name of the active copy
	Bars   bars
	Lanes  []lane // one for each passive copy
}

// lane is a strip below the bars that shows which part of the held mail a copy may lack.
type lane struct {
	api.MissingMail
	Dead       bool   // the copy does not answer
	Has, Lacks string // widths in percent
}

// netsMax is the number of databases in the overview. The page of the databases has all.
const netsMax = 8

// limitNets keeps the databases with most deliveries, in their order.
func limitNets(nets []netPicture) []netPicture {
	if len(nets) <= netsMax {
		return nets
	}
	var counts []int
	for _, n := range nets {
		counts = append(counts, n.Deliveries)
	}
	slices.Sort(counts)
	least := counts[len(counts)-netsMax]
	nets = slices.DeleteFunc(nets, func(n netPicture) bool { return n.Deliveries < least })
	return nets[:min(len(nets), netsMax)]
}

// drawNet draws the picture of one database. The bars are hatched from the time since which even the most complete
// passive copy may lack mail.
func drawNet(m moment, c *api.Coverage) netPicture {
	p := netPicture{Coverage: *c}
	database := m.Status.FindDatabase(c.Database)
	if database != nil {
		p.Active = database.Active
	}
	least := m.Now.Add(time.Hour) // that time; without passive copies it is in the future, so nothing is hatched
	for _, x := range c.Missing {
		p.Lanes = append(p.Lanes, drawLane(m, c, x, database))
		if len(p.Lanes) == 1 || x.Start > least {
			least = x.Start
		}
	}
	p.Bars = drawBars(m, c, least, barsHigh)
	return p
}

func drawLane(m moment, c *api.Coverage, missing api.MissingMail, database *api.Database) lane {
	first, _ := hoursShown(m, c)
	share := missing.Start.Sub(first).Seconds() / m.Now.Sub(first).Seconds()
	return lane{
		MissingMail: missing,
		Dead:        database != nil && database.FindCopy(missing.Copy).IsDead(),
		Has:         percent(share),
		Lacks:       percent(1 - share),
	}
}

// bars shows deliveries by hour.
type bars struct {
	Label  string
	Height int
	Bars   []bar
	Days   []barLabel // below the bars
	TextY  int        // the labels of the days have this y
}

// bar is one hour. The part that a copy may lack is hatched.
type bar struct {
	Title          string
	X, Y, Height   string
	Width          string // of the part that the copy has; empty if there is none
	LacksX, LacksW string // position and width of the hatched part; empty if there is none
}

type barLabel struct{ X, Text string }

// Heights of the bars in pixels.
const (
	barsHigh = 64
	barsLow  = 36 // without labels
)

// hoursMin is the least number of hours that bars show, so that the few bars of a new database are not wide.
const hoursMin = 48

// hoursShown returns the first hour of the bars, and how many there are until now.
func hoursShown(m moment, c *api.Coverage) (first mail.Time, hours int) {
	last := m.Now.Truncate(time.Hour)
	first = last.Add(-(hoursMin - 1) * time.Hour)
	if len(c.Hours) > 0 {
		first = min(first, c.Hours[0].Hour)
	}
	return first, int(last.Sub(first).Hours()) + 1
}

// drawBars draws the deliveries by hour. A copy may lack the deliveries since start.
func drawBars(m moment, c *api.Coverage, start mail.Time, height int) bars {
	b := bars{Label: "Deliveries to " + c.Database + " by hour", Height: height, TextY: height + 16}
	top := 1
	for _, h := range c.Hours {
		top = max(top, h.Deliveries)
	}

	first, hours := hoursShown(m, c)
	hourWidth := 1 / float64(hours)
	barWidth := hourWidth * 0.76 // the rest is a gap

	for _, h := range c.Hours {
		tall := max(1, float64(h.Deliveries)/float64(top)*float64(height-2))
		lacks := min(max(1-start.Sub(h.Hour).Hours(), 0), 1) // the share of the hour after start
		x := h.Hour.Sub(first).Hours() * hourWidth
		one := bar{
			Title:  m.Minute(h.Hour).Text + ": " + countDeliveries(h.Deliveries),
			X:      percent(x),
			Y:      fmt.Sprintf("%.1f", float64(height)-tall),
			Height: fmt.Sprintf("%.1f", tall),
		}
		if lacks < 1 {
			one.Width = percent(barWidth * (1 - lacks))
		}
		if lacks > 0 {
			one.LacksX = percent(x + barWidth*(1-lacks))
			one.LacksW = percent(barWidth * lacks)
		}

		b.Bars = append(b.Bars, one)
		if height == barsHigh && h.Hour.Std().In(m.zone).Hour() == 0 {
			b.Days = append(b.Days, barLabel{X: percent(x), Text: m.format(h.Hour, "Mon 2 Jan")})
		}
	}

	return b
}

func countDeliveries(n int) string { return countOf(n, "delivery") }
