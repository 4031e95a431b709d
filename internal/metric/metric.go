// Package metric exports Prometheus metrics whose values are computed at scrape
// time.
//
// A [Collector] reports each metric with a single [Writer] call that gives its
// name, help text and value. docs/reference/metrics.md is generated from these
// calls, so metric names, help texts and label names must be string literals.
package metric

import "github.com/prometheus/client_golang/prometheus"

// Collector adapts a function to the prometheus.Collector interface. The
// function is called on each scrape to write the current values.
type Collector func(Writer)

// Describe implements prometheus.Collector. It sends no descriptors, because
// some metrics aren't always present.
func (Collector) Describe(chan<- *prometheus.Desc) {}

// Collect implements prometheus.Collector by calling c.
func (c Collector) Collect(ch chan<- prometheus.Metric) { c(ch) }

// Writer receives metric values during a scrape. Its methods prefix each name
// with "mailraft_". Labels are given as alternating names and values, as in
// log/slog.
type Writer chan<- prometheus.Metric

// Gauge writes a value that can go up or down.
func (w Writer) Gauge(name, help string, value float64, labels ...string) {
	w <- prometheus.MustNewConstMetric(describe(name, help, labels), prometheus.GaugeValue, value)
}

// Counter writes a value that only increases during the life of the process.
func (w Writer) Counter(name, help string, value float64, labels ...string) {
	w <- prometheus.MustNewConstMetric(describe(name, help, labels), prometheus.CounterValue, value)
}

// Histogram writes a histogram with the given count and sum of observations.
// buckets maps each upper bound to its cumulative count.
func (w Writer) Histogram(name, help string, count uint64, sum float64, buckets map[float64]uint64) {
	w <- prometheus.MustNewConstHistogram(describe(name, help, nil), count, sum, buckets)
}

func describe(name, help string, pairs []string) *prometheus.Desc {
	labels := prometheus.Labels{}
	for i := 0; i < len(pairs); i += 2 {
		labels[pairs[i]] = pairs[i+1]
	}
	return prometheus.NewDesc("mailraft_"+name, help, nil, labels)
}

// Bool returns 1 for true and 0 for false.
func Bool(b bool) float64 {
	if b {
		return 1
	}
	return 0
}
