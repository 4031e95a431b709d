package main

import (
	"math"
	"net/url"
	"slices"
	"strconv"
	"time"

	"github.com/urfave/cli/v2"

	"mailraft/admin/api"
	"mailraft/internal/mail"
)

// boundaryStatsCommand returns "boundary stats", which shows cluster-wide mail
// traffic over time. It's meant for sites without a monitoring system.
func boundaryStatsCommand() *cli.Command {
	last := flagWithDefault("last", "24h", "length of `TIME` to report on, up to 7d")
	return newCommand("stats",
		"show how much mail was accepted, delivered, deferred and rejected\n"+
			"Counts cover the whole cluster, but a member that crashes loses up to a minute of its counts.\n"+
			"REJECTED counts rejected recipients and messages; DEFERRED counts failed attempts per recipient.",
		connectedAction(noArguments, showRates),
		slices.Concat([]cli.Flag{last}, connectionFlags(), []cli.Flag{outputFlag(outputTable, outputJSON)})...)
}

func showRates(s *session) error {
	last, err := mail.ParseTypedDuration(s.String("last"))
	if err != nil || last <= 0 || last > api.MaxRatesMinutes*time.Minute {
		return usageError("--last %q: expected a duration of up to 7d, such as 12h", s.String("last"))
	}
	minutes := int(math.Ceil(last.Minutes()))
	r, err := get[api.Rates](s, "/v1/rates", url.Values{"minutes": {strconv.Itoa(minutes)}})
	if err != nil {
		return err
	}
	return printDocument(s, r, "" /* id */, func(w screen) { printRates(w, r) })
}

// printRates prints one row per interval, followed by the totals. It converts
// the API's per-second rates to counts, and adds the queue length at the end of
// the interval. A negative rate means that there's no data, so it's left out of
// the total.
func printRates(w screen, r api.Rates) {
	step := r.Step.Std()
	columns := [][]float64{r.Accepted, r.Delivered, r.Deferred, r.Rejected}
	totals := make([]float64, len(columns))

	t := newTable(w, "from\taccepted\tdelivered\tdeferred\trejected\tqueue")
	for i := range r.Accepted {
		row := cells{formatTime(r.Start.Add(time.Duration(i) * step))}
		for k, rates := range columns {
			row = append(row, formatCountOrDash(rates[i]*step.Seconds()))
			totals[k] += max(rates[i], 0) * step.Seconds()
		}
		t.addRow(append(row, formatCountOrDash(float64(r.Queue[i])))...)
	}

	row := cells{"total"}
	for _, n := range totals {
		row = append(row, formatCountOrDash(n))
	}
	t.addRow(row...)
	t.Flush()

	w.printf("each row covers %s\n", mail.FormatDuration(step))
	if r.Incomplete {
		w.println("a member stopped in this period, so the counts may be too low")
	}
}

// formatCountOrDash rounds n to a whole number, or returns "-" if n is
// negative, meaning unknown.
func formatCountOrDash(n float64) string {
	if n < 0 {
		return "-"
	}
	return formatCount(int64(math.Round(n)))
}
