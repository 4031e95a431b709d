// Package metric exports values to Prometheus at the moment when it asks for them.
//
// One call names a metric, describes it and gives its value. docs/reference/metrics.md is generated from these
// calls, so names, help texts and names of labels must be literals.
package metric

import "github.com/prometheus/client_golang/prometheus"

// Collector is a function that writes the present values of metrics. It implements prometheus.Collector.
type Collector func(Writer)

// Describe describes nothing, because some metrics exist only at times.
func (Collector) Describe(chan<- *prometheus.Desc) {}

// Collect calls the function.
func (c Collector) Collect(ch chan<- prometheus.Metric) { c(ch) }

// Writer receives the values of metrics. Its methods put "mailraft_" before the name. Labels are pairs
// of a name and a value, like the fields of a log line.
type Writer chan<- prometheus.Metric

// Gauge writes a value that may rise and fall.
func (w Writer) Gauge(name, help string, value float64, labels ...string) {
	w <- prometheus.MustNewConstMetric(describe(name, help, labels), prometheus.GaugeValue, value)
}

// Counter writes a value that only rises while the process runs.
func (w Writer) Counter(name, help string, value float64, labels ...string) {
	w <- prometheus.MustNewConstMetric(describe(name, help, labels), prometheus.CounterValue, value)
}

// Histogram writes the number and the sum of observations. buckets has the number of observations up
// to each bound.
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
