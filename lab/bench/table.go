package bench

import (
	"fmt"
	"io"
)

// Table writes the medians of rows as a Markdown table. Its ratio column
// compares each system with the first one under the same load; see Ratio.
func Table(w io.Writer, rows []Row) {
	fmt.Fprintln(w,
		"| Size | Sessions | System | Messages/s (range) | MB/s | p50 (ms) | p99 (ms) | CPU per message (µs) | Write amplification | Ratio |")
	fmt.Fprintln(w, "|---|---|---|---|---|---|---|---|---|---|")
	var base Row
	for _, r := range rows {
		if len(r.validRuns()) == 0 {
			continue
		}
		ratio := ""
		if r.Cell != base.Cell {
			base = r
		} else {
			ratio = fmt.Sprintf("%.2f", Ratio(r, base))
		}
		rate := r.Median(Run.Rate)
		low, high := rate, rate
		errors := 0
		for _, run := range r.Runs {
			errors += run.Errors
		}
		for _, run := range r.validRuns() {
			low, high = min(low, run.Rate()), max(high, run.Rate())
		}
		if errors > 0 {
			ratio += fmt.Sprintf(" (%d errors)", errors)
		}
		fmt.Fprintf(w, "| %s | %d | %s | %.0f (%.0f to %.0f) | %.1f | %.1f | %.1f | %.0f | %.2f | %s |\n",
			sizeText(r.Cell.Size), r.Cell.Sessions,
			r.System, rate, low, high, rate*float64(r.Cell.Size)/1e6,
			r.Median(func(x Run) float64 { return ms(x.Percentile(50)) }),
			r.Median(func(x Run) float64 { return ms(x.Percentile(99)) }),
			r.Median(func(x Run) float64 { return float64(x.CPU.Microseconds()) }),
			r.Median(func(x Run) float64 { return x.Written }), ratio)
	}
}

// Ratio returns the median ratio of r's throughput to base's. It compares runs
// within each round, because conditions vary from one round to the next, and
// skips rounds in which either accepted no mail.
func Ratio(r, base Row) float64 {
	var all []float64
	for i := range min(len(r.Runs), len(base.Runs)) {
		if r.Runs[i].Messages > 0 && base.Runs[i].Messages > 0 {
			all = append(all, r.Runs[i].Rate()/base.Runs[i].Rate())
		}
	}
	return median(all)
}
