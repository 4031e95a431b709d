package bench

// This file draws the SVG bar chart for the benchmark page, which shows at a
// glance where mailraft is faster or slower than Postfix.

import (
	"fmt"
	"html"
	"io"
)

// bar is one comparison with Postfix.
type bar struct {
	title string
	speed float64 // relative to Postfix; above 1 means mailraft is faster
}

// Chart dimensions, in pixels.
const (
	chartWidth  = 760
	titleWidth  = 380
	maxBarWidth = 320
	rowHeight   = 28
	headHeight  = 56
)

// drawChart writes bars as an SVG image, with a reference line at Postfix's speed.
func drawChart(w io.Writer, bars []bar) {
	fastest := 1.0
	for _, b := range bars {
		fastest = max(fastest, b.speed)
	}
	scale := maxBarWidth / fastest
	height := headHeight + len(bars)*rowHeight + 12
	fmt.Fprintf(w, `<svg xmlns="http://www.w3.org/2000/svg" width="%d" height="%d" font-family="sans-serif" font-size="13">`+"\n",
		chartWidth, height)
	fmt.Fprintln(w, `<rect width="100%" height="100%" fill="white"/>`)
	fmt.Fprintln(w, `<text x="12" y="24" font-size="15" font-weight="bold">`+
		`Speed of mailraft (three copies) relative to Postfix (one copy)</text>`)
	for i, b := range bars {
		top := headHeight + i*rowHeight
		color := "#2b7a4b"
		if b.speed < 1 {
			color = "#b5482a"
		}
		fmt.Fprintf(w, `<text x="%d" y="%d" text-anchor="end">%s</text>`+"\n", titleWidth-10, top+15, html.EscapeString(b.title))
		fmt.Fprintf(w, `<rect x="%d" y="%d" width="%.0f" height="20" fill="%s"/>`+"\n", titleWidth, top, b.speed*scale, color)
		fmt.Fprintf(w, `<text x="%.0f" y="%d">%.2f</text>`+"\n", titleWidth+max(b.speed, 1)*scale+6, top+15, b.speed)
	}
	postfix := titleWidth + scale
	fmt.Fprintf(w, `<path d="M%.0f %d V%d" stroke="black" stroke-dasharray="4 3"/>`+"\n", postfix, headHeight-6, height-14)
	fmt.Fprintf(w, `<text x="%.0f" y="%d" text-anchor="middle">Postfix</text>`+"\n</svg>\n", postfix, headHeight-10)
}
