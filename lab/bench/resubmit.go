package bench

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"time"

	"mailraft/admin/api"
)

// To measure how resubmission affects new mail, we alternate between periods
// with and without it, so that background activity on the machine affects both
// results equally.
const (
	resubmitPeriod = 5 * time.Second
	resubmitRounds = 6
)

// measureResubmission times a resubmit dry run, then measures the delivery
// latency of new mail with and without a database being resubmitted. The queues
// must be empty.
func (g *Growth) measureResubmission(ctx context.Context, p *safetyNet, s *system) error {
	began := time.Now()
	if _, err := s.boundary.CLI(ctx, "resubmit", "add", "--dry-run", "--database", databaseName(0), "--start", "24h"); err != nil {
		return err
	}
	g.record("resubmit dry run for one database", "s", true, time.Since(began).Seconds())
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	done := make(chan error, 1)
	go func() { done <- sendPeriodically(ctx, s.targets, newMailInterval, 2<<10, Recipient) }()
	baseline, during, err := p.measureLatencies(ctx, s)
	cancel()
	if err = cmp.Or(err, <-done); err != nil {
		return err
	}
	g.record("p99 delivery latency for new mail", "ms", false, ms(percentile(baseline, 99)))
	g.record("p99 delivery latency for new mail during a resubmit", "ms", false, ms(percentile(during, 99)))
	return nil
}

// measureLatencies repeatedly runs and suspends a resubmit request, and returns
// the sorted latencies of new mail with and without resubmission. A
// resubmission period lasts until everything resubmitted during it has been
// delivered.
func (p *safetyNet) measureLatencies(ctx context.Context, s *system) (baseline, during []time.Duration, err error) {
	if err := sleep(ctx, 2*time.Second); err != nil { // let connections and queues settle
		return nil, nil, err
	}
	id := ""
	for range resubmitRounds {
		p.sink.latencies()
		if err := sleep(ctx, resubmitPeriod); err != nil {
			return nil, nil, err
		}
		baseline = append(baseline, p.sink.latencies()...)
		if id == "" {
			id, err = s.boundary.CLI(ctx, "resubmit", "add", "--database", databaseName(1), "--start", "24h", "-o", "id")
		} else {
			_, err = s.boundary.CLI(ctx, "resubmit", "resume", id)
		}
		if err == nil {
			err = sleep(ctx, resubmitPeriod)
		}
		if err != nil {
			return nil, nil, err
		}
		r, err := p.request(ctx, s, id)
		if err == nil && r.Ended.IsZero() {
			_, err = s.boundary.CLI(ctx, "resubmit", "suspend", id)
		}
		if err == nil {
			r, err = p.awaitDelivered(ctx, s, id)
		}
		if err != nil {
			return nil, nil, err
		}
		during = append(during, p.sink.latencies()...)
		if !r.Ended.IsZero() {
			break
		}
	}
	slices.Sort(baseline)
	slices.Sort(during)
	return baseline, during, nil
}

// awaitDelivered waits until everything that request id has resubmitted so far
// is delivered.
func (p *safetyNet) awaitDelivered(ctx context.Context, s *system, id string) (api.Request, error) {
	ctx, cancel := context.WithTimeout(ctx, 2*time.Minute)
	defer cancel()
	for {
		r, err := p.request(ctx, s, id)
		if err != nil || r.Delivered == r.Sent {
			return r, err
		}
		if r.Failed > 0 {
			return r, fmt.Errorf("request %s: %d deliveries failed", id, r.Failed)
		}
		if err := sleep(ctx, 100*time.Millisecond); err != nil {
			return r, fmt.Errorf("wait for request %s to deliver: %w", id, err)
		}
	}
}

func (p *safetyNet) request(ctx context.Context, s *system, id string) (r api.Request, err error) {
	out, err := s.boundary.CLI(ctx, "resubmit", "show", id, "-o", "json")
	if err == nil {
		err = json.Unmarshal([]byte(out), &r)
	}
	return r, err
}

func percentile(all []time.Duration, p int) time.Duration {
	return Result{Latencies: all}.Percentile(p)
}

// awaitEmptyQueue waits up to ten minutes for all queued messages to be delivered.
func (p *safetyNet) awaitEmptyQueue(ctx context.Context, s *system) error {
	ctx, cancel := context.WithTimeout(ctx, 10*time.Minute)
	defer cancel()
	for {
		out, err := s.boundary.CLI(ctx, "message", "list", "--state", "active", "--limit", "1", "-o", "id")
		if err != nil || out == "" {
			return err
		}
		if err := sleep(ctx, 200*time.Millisecond); err != nil {
			return fmt.Errorf("wait for an empty queue: %w", err)
		}
	}
}
