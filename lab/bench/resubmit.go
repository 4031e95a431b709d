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

// Latency is measured alternately with and without resubmission, so that other work of
// the machine affects both results.
const (
	againTurn  = 5 * time.Second
	againTurns = 6
)

// measureResubmission measures how long a dry run takes, and the latency of new mail without and with a
// resubmission of a database. The queues are empty.
func (g *Growth) measureResubmission(ctx context.Context, p *safetyNet, s *system) error {
	began := time.Now()
	if _, err := s.boundary.CLI(ctx, "resubmit", "add", "--dry-run", "--database", databaseName(0), "--start", "24h"); err != nil {
		return err
	}
	g.note("resubmit dry run for one database", "s", true, time.Since(began).Seconds())
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	done := make(chan error, 1)
	go func() { done <- sendNew(ctx, s.targets, freshEvery, 2<<10, Recipient) }()
	alone, beside, err := p.measureInTurns(ctx, s)
	cancel()
	if err = cmp.Or(err, <-done); err != nil {
		return err
	}
	g.note("p99 delivery latency for new mail", "ms", false, ms(percentile(alone, 99)))
	g.note("p99 delivery latency for new mail during a resubmit", "ms", false, ms(percentile(beside, 99)))
	return nil
}

// measureInTurns suspends and resumes a request in turns, and returns the sorted latencies of new mail. New
// mail counts as sent beside the resubmission until the last resubmitted message of the turn is delivered.
func (p *safetyNet) measureInTurns(ctx context.Context, s *system) (alone, beside []time.Duration, err error) {
	if err := sleep(ctx, 2*time.Second); err != nil { // let connections and queues settle
		return nil, nil, err
	}
	id := ""
	for range againTurns {
		p.mail.latencies()
		if err := sleep(ctx, againTurn); err != nil {
			return nil, nil, err
		}
		alone = append(alone, p.mail.latencies()...)
		if id == "" {
			id, err = s.boundary.CLI(ctx, "resubmit", "add", "--database", databaseName(1), "--start", "24h", "-o", "id")
		} else {
			_, err = s.boundary.CLI(ctx, "resubmit", "resume", id)
		}
		if err == nil {
			err = sleep(ctx, againTurn)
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
		beside = append(beside, p.mail.latencies()...)
		if !r.Ended.IsZero() {
			break
		}
	}
	slices.Sort(alone)
	slices.Sort(beside)
	return alone, beside, nil
}

// awaitDelivered waits until all messages that a request has resubmitted so far are delivered.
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

// awaitEmptyQueue waits until the queue is empty.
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
