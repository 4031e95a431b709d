package status

import (
	"fmt"
	"sync"
	"time"

	gometrics "github.com/armon/go-metrics"
	gmprometheus "github.com/armon/go-metrics/prometheus"
	"github.com/prometheus/client_golang/prometheus"
)

// RaftMetrics returns a collector that adds the measurements of the Raft library to /metrics. The library
// records them with go-metrics instead of Prometheus, so a sink converts them. Their names begin with
// mailraft_raft_. go-metrics has one sink for the whole process, so all members in a process share the collector.
var RaftMetrics = sync.OnceValues(func() (prometheus.Collector, error) {
	sink, err := gmprometheus.NewPrometheusSinkFrom(gmprometheus.PrometheusOpts{
		Registerer: prometheus.NewRegistry(), // required, but each member registers the sink in its own registry
		Expiration: time.Minute,
		Name:       "mailraft_raft_sink",
	})
	if err != nil {
		return nil, fmt.Errorf("create Raft metrics: %w", err)
	}
	config := gometrics.DefaultConfig("mailraft")
	config.EnableHostname = false
	config.EnableRuntimeMetrics = false
	if _, err := gometrics.NewGlobal(config, sinkWithoutSizes{sink}); err != nil {
		return nil, fmt.Errorf("create Raft metrics: %w", err)
	}
	return sink, nil
})

// sinkWithoutSizes drops the size of log entries. raft-boltdb records it for each entry, which took
// 1 % of a member's processor time under load.
type sinkWithoutSizes struct{ *gmprometheus.PrometheusSink }

// AddSampleWithLabels implements gometrics.MetricSink.
func (s sinkWithoutSizes) AddSampleWithLabels(key []string, v float32, labels []gometrics.Label) {
	if key[len(key)-1] != "logSize" {
		s.PrometheusSink.AddSampleWithLabels(key, v, labels)
	}
}
