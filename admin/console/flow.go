package console

import (
	"cmp"
	"fmt"
	"math"
	"slices"

	"mailraft/admin/api"
)

// flowPicture shows mail on its way from the members through the queue to its destinations. The width of a ribbon
// follows the rate.
type flowPicture struct {
	Rows              int // of the longer side; it determines the height
	In, Out           []flowRow
	InLinks, OutLinks links
}

// flowRow is a member or a destination.
type flowRow struct {
	Mark, Name, Text, Why string
	Share                 float64 // of all mail on this side
	state                 api.FlowState
	rate                  float64
}

// links are the ribbons on one side of the queue.
type links struct {
	Side    string // in, out
	Rows    int
	Height  int
	Ribbons []ribbon
}

// ribbon has the paths of one ribbon. If nothing flows, only Middle is drawn.
type ribbon struct{ Class, Outline, Middle, Node string }

// flowHeights are the heights of the picture in pixels, by the number of rows. The style sheet has the same ones.
var flowHeights = []int{204, 204, 204, 204, 236, 280, 324, 368}

// flowRowsMax is the number of rows that the picture has room for.
const flowRowsMax = 7

var flowMarks = map[api.FlowState]string{
	api.FlowDown:      "no",
	api.FlowStopped:   "no",
	api.FlowSlow:      "warn",
	api.FlowSuspended: "warn",
	api.FlowAgain:     "again",
	api.FlowWaits:     "none",
}

func drawFlow(st *api.Status) flowPicture {
	var p flowPicture
	for _, in := range st.Flow.In {
		row := flowRow{Mark: flowMarks[in.State], Name: in.Member, state: in.State}
		if in.State == api.FlowUp {
			row.rate = in.Rate
			row.Text = formatRate(in.Rate) + "/s"
		} else { // down or stopped, so its rate of the last seconds is not true any more
			row.Text = string(in.State)
		}
		p.In = append(p.In, row)
	}
	for _, out := range st.Flow.Out {
		if st.Member.Leader == 0 {
			out.Rate = 0 // nothing is delivered without a leader
		}
		p.Out = append(p.Out, describeOutflow(out))
	}
	p.In = joinRows(p.In)
	p.Out = joinRows(p.Out)
	p.Rows = max(len(p.In), len(p.Out), 2)
	p.InLinks = drawLinks("in", p.In, p.Rows)
	p.OutLinks = drawLinks("out", p.Out, p.Rows)
	return p
}

func describeOutflow(out api.Outflow) flowRow {
	row := flowRow{Mark: flowMarks[out.State], Text: formatRate(out.Rate) + "/s", state: out.State, rate: out.Rate}
	row.Name, _ = destination(out.Queue)
	if out.Rate == 0 && out.Waiting > 0 {
		row.Text = formatCount(out.Waiting) + " waiting"
	}
	if out.State == api.FlowSlow || out.State == api.FlowDown {
		row.Why = out.Note
	} else {
		row.Text += prefix(", ", out.Note)
	}
	return row
}

// joinRows keeps the rows with a problem and the busiest ones, in their order. All others become one row.
func joinRows(rows []flowRow) []flowRow {
	sum := 0.0
	for _, r := range rows {
		sum += r.rate
	}
	for i := range rows {
		rows[i].Share = rows[i].rate / max(sum, 1e-9)
	}
	if len(rows) <= flowRowsMax {
		return rows
	}
	order := make([]int, len(rows))
	for i := range order {
		order[i] = i
	}
	slices.SortStableFunc(order, func(a, b int) int { return compareImportance(&rows[a], &rows[b]) })
	shown := order[:flowRowsMax-1]
	rest := flowRow{Name: fmt.Sprintf("%d others", len(rows)-len(shown)), state: api.FlowUp}
	var list []flowRow
	for i, r := range rows {
		if slices.Contains(shown, i) {
			list = append(list, r)
			continue
		}
		rest.rate, rest.Share = rest.rate+r.rate, rest.Share+r.Share
	}
	rest.Text = formatRate(rest.rate) + "/s"
	return append(list, rest)
}

// compareImportance sorts rows with a problem before the others, and within both groups the busiest row first.
func compareImportance(a, b *flowRow) int {
	switch {
	case a.Mark != "" && b.Mark == "":
		return -1
	case a.Mark == "" && b.Mark != "":
		return 1
	}
	return cmp.Compare(b.rate, a.rate)
}

// Sizes of ribbons in pixels.
const (
	ribbonWidth = 52 // of one with all mail
	ribbonMin   = 3
	ribbonGap   = 5
)

// drawLinks connects rows with the queue. At the rows, the ribbons are as far apart as the rows; at the queue, they
// are next to each other.
func drawLinks(side string, rows []flowRow, count int) links {
	l := links{Side: side, Rows: count, Height: flowHeights[min(count, flowRowsMax)]}
	widths := make([]float64, len(rows))
	total := -float64(ribbonGap)
	for i, r := range rows {
		if r.rate > 0 {
			widths[i] = max(ribbonMin, ribbonWidth*math.Pow(r.Share, 0.62))
		}
		total += max(widths[i], ribbonMin) + ribbonGap
	}
	at := (float64(l.Height) - total) / 2
	for i, r := range rows {
		width := max(widths[i], ribbonMin)
		far := (float64(i) + 0.5) * float64(l.Height) / float64(len(rows))
		near := at + width/2
		at += width + ribbonGap
		from, to, edge := far, near, 0
		if side == "out" {
			from, to, edge = near, far, 100
		}
		x := ribbon{Class: string(r.state), Middle: fmt.Sprintf("M0 %.1f%s", from, curve(from, to, 100))}
		if h := widths[i] / 2; h > 0 {
			x.Outline = fmt.Sprintf("M0 %.1f%sV%.1f%sz", from-h, curve(from-h, to-h, 100), to+h, curve(to+h, from+h, 0))
			x.Node = fmt.Sprintf("M%d %.1fv%.1f", edge, far-h, 2*h)
		}
		l.Ribbons = append(l.Ribbons, x)
	}
	return l
}

// curve returns a path from one height to another one, which ends at x.
func curve(from, to float64, x int) string {
	return fmt.Sprintf("C50 %.1f 50 %.1f %d %.1f", from, to, x, to)
}

// DescribeQueue sums up the deferred mail, in lines.
func (o *overview) DescribeQueue() []string {
	q := &o.Status.Queue
	if q.Deferred == 0 {
		return nil
	}
	lines := []string{formatCount(q.Deferred) + " to be retried"}
	if age := o.Age(q.Oldest); age != nil {
		lines[0] += ","
		lines = append(lines, "oldest "+age.Text)
	}
	return lines
}
