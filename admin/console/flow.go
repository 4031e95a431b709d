package console

import (
	"cmp"
	"fmt"
	"math"
	"slices"

	"mailraft/admin/api"
	"mailraft/internal/phrase"
)

// flowDiagram is a Sankey diagram that shows at a glance where mail is moving
// and where it's stuck. The members that accept mail are on the left, the queue
// is in the middle, and the destinations are on the right. Each row is joined
// to the queue by a ribbon whose width reflects its share of the traffic.
type flowDiagram struct {
	Rows    int // row count of the longer side, at least 2; determines the height
	In, Out []flowRow
	// The ribbons that join the In (member) and Out (destination) rows to the queue.
	InLinks, OutLinks links
}

// flowRow is one member or destination in the diagram.
type flowRow struct {
	Mark       string // status symbol (see marks); empty if healthy
	Name, Text string
	Why        string  // why a destination is slow or down
	Share      float64 // fraction of the traffic on this side
	state      api.FlowState
	rate       float64
}

// links holds the ribbons on one side of the queue.
type links struct {
	Side    string // sideIn or sideOut
	Rows    int
	Height  int
	Ribbons []ribbon
}

// The two sides of the queue. The stylesheet uses the same names.
const (
	sideIn  = "in"
	sideOut = "out"
)

// ribbon holds the SVG paths for one ribbon. An idle ribbon only has Middle,
// its center line.
type ribbon struct {
	Class           string
	Outline, Middle string
	Node            string // vertical cap where the ribbon meets its row
}

// flowHeights is the diagram's height in pixels, indexed by the number of rows.
// It must match the stylesheet.
var flowHeights = []int{204, 204, 204, 204, 236, 280, 324, 368}

// maxFlowRows is the maximum number of rows on each side.
const maxFlowRows = 7

var flowMarks = map[api.FlowState]string{
	api.FlowDown:         markNo,
	api.FlowStopped:      markNo,
	api.FlowSlow:         markWarn,
	api.FlowSuspended:    markWarn,
	api.FlowResubmitting: markAgain,
	api.FlowWaiting:      markNone,
}

// drawFlow builds the diagram from the current rates in st.
func drawFlow(st *api.Status) flowDiagram {
	var diagram flowDiagram
	for _, in := range st.Flow.In {
		row := flowRow{Mark: flowMarks[in.State], Name: in.Member, state: in.State}
		if in.State == api.FlowUp {
			row.rate = in.Rate
			row.Text = formatFlow(in.Rate)
		} else { // down or stopped, so its recent rate no longer applies
			row.Text = string(in.State)
		}
		diagram.In = append(diagram.In, row)
	}

	for _, out := range st.Flow.Out {
		if st.Member.Leader == 0 {
			out.Rate = 0 // nothing is delivered without a leader
		}
		diagram.Out = append(diagram.Out, describeOutflow(out))
	}

	diagram.In = collapseRows(diagram.In)
	diagram.Out = collapseRows(diagram.Out)
	diagram.Rows = max(len(diagram.In), len(diagram.Out), 2)
	diagram.InLinks = drawLinks(sideIn, diagram.In, diagram.Rows)
	diagram.OutLinks = drawLinks(sideOut, diagram.Out, diagram.Rows)
	return diagram
}

// describeOutflow builds the row for one destination. If mail is queued but
// none is moving, the row shows the queue length instead of the rate.
func describeOutflow(out api.Outflow) flowRow {
	row := flowRow{Mark: flowMarks[out.State], Text: formatFlow(out.Rate), state: out.State, rate: out.Rate}
	row.Name, _ = describeDestination(out.Queue)
	if out.Rate == 0 && out.Waiting > 0 {
		row.Text = formatCount(out.Waiting) + " queued"
	}
	if out.State == api.FlowSlow || out.State == api.FlowDown {
		row.Why = out.Note
	} else {
		row.Text += phrase.Prefix(", ", out.Note)
	}
	return row
}

// collapseRows sets each row's Share and limits the list to maxFlowRows. If
// there are too many, it keeps the most important ones in their original order
// and merges the rest into a single "N others" row.
func collapseRows(rows []flowRow) []flowRow {
	sum := 0.0
	for _, r := range rows {
		sum += r.rate
	}
	for i := range rows {
		rows[i].Share = rows[i].rate / max(sum, 1e-9)
	}

	if len(rows) <= maxFlowRows {
		return rows
	}

	order := make([]int, len(rows))
	for i := range order {
		order[i] = i
	}
	slices.SortStableFunc(order, func(a, b int) int { return compareImportance(&rows[a], &rows[b]) })
	shown := order[:maxFlowRows-1]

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

// compareImportance sorts rows that have a status symbol first, since they need
// attention, and then by descending rate.
func compareImportance(a, b *flowRow) int {
	switch {
	case a.Mark != "" && b.Mark == "":
		return -1
	case a.Mark == "" && b.Mark != "":
		return 1
	}
	return cmp.Compare(b.rate, a.rate)
}

// Ribbon dimensions, in pixels.
const (
	ribbonWidth = 52 // width of a ribbon that carries all the traffic
	minRibbon   = 3
	ribbonGap   = 5
)

// drawLinks draws the ribbons between rows and the queue. side is sideIn or
// sideOut. diagramRows sets the diagram's height, and exceeds len(rows) if the
// other side is longer.
//
// The ribbons are bundled together at the queue and fan out toward the rows. In
// the paths, x runs from 0 (left) to 100 (right) and y is in pixels.
func drawLinks(side string, rows []flowRow, diagramRows int) links {
	const exponent = 0.62 // less than 1, to keep small shares visible
	l := links{Side: side, Rows: diagramRows, Height: flowHeights[min(diagramRows, maxFlowRows)]}

	widths := make([]float64, len(rows))
	// Measure the bundle, which has one gap fewer than it has ribbons.
	bundleHeight := -float64(ribbonGap)
	for i, r := range rows {
		widths[i] = max(minRibbon, ribbonWidth*math.Pow(r.Share, exponent))
		bundleHeight += widths[i] + ribbonGap
	}

	top := (float64(l.Height) - bundleHeight) / 2 // top edge of the next ribbon at the queue
	for i, r := range rows {
		half := widths[i] / 2
		rowY := (float64(i) + 0.5) * float64(l.Height) / float64(len(rows))
		queueY := top + half
		top += widths[i] + ribbonGap

		leftY, rightY := rowY, queueY
		rowX := 0
		if side == sideOut {
			leftY, rightY = queueY, rowY
			rowX = 100
		}

		drawn := ribbon{Class: string(r.state), Middle: fmt.Sprintf("M0 %.1f%s", leftY, curve(leftY, rightY, 100))}
		if r.rate > 0 {
			upperEdge := curve(leftY-half, rightY-half, 100)
			lowerEdge := curve(rightY+half, leftY+half, 0)
			drawn.Outline = fmt.Sprintf("M0 %.1f%sV%.1f%sz", leftY-half, upperEdge, rightY+half, lowerEdge)
			drawn.Node = fmt.Sprintf("M%d %.1fv%.1f", rowX, rowY-half, widths[i])
		}
		l.Ribbons = append(l.Ribbons, drawn)
	}
	return l
}

// curve returns an S-shaped SVG Bézier segment that crosses the diagram from
// the current point, which must be at height fromY, to the point (toX, toY).
func curve(fromY, toY float64, toX int) string {
	return fmt.Sprintf("C50 %.1f 50 %.1f %d %.1f", fromY, toY, toX, toY)
}

// DescribeQueue returns the lines of text that the diagram shows under the
// queue's length, such as "12 deferred," and "oldest 5 min". It returns nil if
// no mail is deferred.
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
