package console

import (
	"cmp"
	"fmt"
	"math"
	"slices"

	"mailraft/admin/api"
	"mailraft/internal/mail"
)

// flowPicture lets an administrator see at a glance where mail moves and where it is stuck. The members that
// accept mail are rows on the left, the queue is in the middle, and the destinations are rows on the right.
// A ribbon connects each row with the queue, and is wider if more mail flows. This file computes the SVG paths.
type flowPicture struct {
	Rows              int // the longer side has this many rows, which determine the height
	In, Out           []flowRow
	InLinks, OutLinks links
}

// flowRow is a member or a destination.
type flowRow struct {
	Mark       string // symbol for its state, see marks; empty if all is well
	Name, Text string
	Why        string  // reason why a destination is slow or down
	Share      float64 // the row has this part of all mail on its side
	state      api.FlowState
	rate       float64
}

// links are the ribbons on one side of the queue.
type links struct {
	Side    string // sideIn or sideOut
	Rows    int
	Height  int
	Ribbons []ribbon
}

// The sides of the queue, as the style sheet names them.
const (
	sideIn  = "in"
	sideOut = "out"
)

// ribbon has the SVG paths of one ribbon. If nothing flows, only Middle is drawn.
type ribbon struct {
	Class           string
	Outline, Middle string
	Node            string // the vertical line at the row
}

// flowHeights are the heights of the picture in pixels, by the number of rows. The style sheet has the same ones.
var flowHeights = []int{204, 204, 204, 204, 236, 280, 324, 368}

// flowRowsMax is the number of rows that the picture has room for.
const flowRowsMax = 7

var flowMarks = map[api.FlowState]string{
	api.FlowDown:      markNo,
	api.FlowStopped:   markNo,
	api.FlowSlow:      markWarn,
	api.FlowSuspended: markWarn,
	api.FlowAgain:     markAgain,
	api.FlowWaits:     markNone,
}

func drawFlow(st *api.Status) flowPicture {
	var p flowPicture
	for _, in := range st.Flow.In {
		row := flowRow{Mark: flowMarks[in.State], Name: in.Member, state: in.State}
		if in.State == api.FlowUp {
			row.rate = in.Rate
			row.Text = formatFlow(in.Rate)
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
	p.InLinks = drawLinks(sideIn, p.In, p.Rows)
	p.OutLinks = drawLinks(sideOut, p.Out, p.Rows)
	return p
}

func describeOutflow(out api.Outflow) flowRow {
	row := flowRow{Mark: flowMarks[out.State], Text: formatFlow(out.Rate), state: out.State, rate: out.Rate}
	row.Name, _ = destination(out.Queue)
	if out.Rate == 0 && out.Waiting > 0 {
		row.Text = formatCount(out.Waiting) + " queued"
	}
	if out.State == api.FlowSlow || out.State == api.FlowDown {
		row.Why = out.Note
	} else {
		row.Text += mail.Prefix(", ", out.Note)
	}
	return row
}

// joinRows sets the share of each row, and makes the rows fit into the picture. It keeps the rows with a problem
// and the busiest rows, in their order. All other rows become one row.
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
		rest.rate += r.rate
		rest.Share += r.Share
	}
	rest.Text = formatFlow(rest.rate)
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
	ribbonWidth = 52 // of a ribbon with all mail
	ribbonMin   = 3
	ribbonGap   = 5
)

// drawLinks connects rows with the queue. At the rows, the ribbons are as far apart as the rows; at the queue, they
// are next to each other. x runs from 0 on the left to 100 on the right, and y is in pixels.
func drawLinks(side string, rows []flowRow, count int) links {
	const exponent = 0.62 // below 1, so that a small share stays visible
	l := links{Side: side, Rows: count, Height: flowHeights[min(count, flowRowsMax)]}

	widths := make([]float64, len(rows))
	total := -float64(ribbonGap)
	for i, r := range rows {
		widths[i] = max(ribbonMin, ribbonWidth*math.Pow(r.Share, exponent))
		total += widths[i] + ribbonGap
	}

	top := (float64(l.Height) - total) / 2 // of the next ribbon at the queue
	for i, r := range rows {
		half := widths[i] / 2
		rowY := (float64(i) + 0.5) * float64(l.Height) / float64(len(rows))
		queueY := top + half
		top += widths[i] + ribbonGap

		left, right := rowY, queueY
		rowX := 0
		if side == sideOut {
			left, right = queueY, rowY
			rowX = 100
		}

		drawn := ribbon{Class: string(r.state), Middle: fmt.Sprintf("M0 %.1f%s", left, curve(left, right, 100))}
		if r.rate > 0 {
			upperEdge := curve(left-half, right-half, 100)
			lowerEdge := curve(right+half, left+half, 0)
			drawn.Outline = fmt.Sprintf("M0 %.1f%sV%.1f%sz", left-half, upperEdge, right+half, lowerEdge)
			drawn.Node = fmt.Sprintf("M%d %.1fv%.1f", rowX, rowY-half, widths[i])
		}
		l.Ribbons = append(l.Ribbons, drawn)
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
	lines := []string{formatCount(q.Deferred) + " deferred"}
	if age := o.Age(q.Oldest); age != nil {
		lines[0] += ","
		lines = append(lines, "oldest "+age.Text)
	}
	return lines
}
