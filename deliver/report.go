package deliver

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/go-hclog"

	"mailraft/internal/await"
	"mailraft/internal/mail"
)

// This file commits delivery outcomes to the replicated state. Until a report
// is applied, the queue still lists its recipients as due, and a crash would
// cause a duplicate delivery. Reports are therefore retried until they succeed.
// They're also batched, because each call costs a Raft round trip.

const (
	maxOutcomes      = 256                   // per batch, to keep log entries small
	minReportBackoff = 50 * time.Millisecond // initial delay after a failed call
	maxReportBackoff = 5 * time.Second
)

// pendingReport is a report that hasn't been applied yet.
type pendingReport struct {
	flight   *flight // the delivery being reported
	finished []int   // recipients or DSNs that won't be retried, numbered as in Job.workIDs
	report   mail.AttemptResult
}

// outcomes returns how much p counts toward maxOutcomes. A DSN job's report has
// no outcomes, but counts as one.
func (p *pendingReport) outcomes() int { return max(1, len(p.report.Outcomes)) }

// reporter sends reports to a Reporter in the background, one call at a time,
// and retries them until they're applied. Reports that arrive during a call are
// batched into the next one.
type reporter struct {
	sink    Reporter
	log     hclog.Logger
	applied func([]*pendingReport) // called after each successful batch
	wake    chan struct{}
	ctx     context.Context
	cancel  context.CancelFunc
	done    chan struct{}

	mu      sync.Mutex
	queue   []*pendingReport
	closing bool
}

func startReporter(sink Reporter, log hclog.Logger, applied func([]*pendingReport)) *reporter {
	r := &reporter{sink: sink, log: log, applied: applied, wake: make(chan struct{}, 1), done: make(chan struct{})}
	r.ctx, r.cancel = context.WithCancel(context.Background())
	go r.run()
	return r
}

func (r *reporter) add(p *pendingReport) {
	r.mu.Lock()
	r.queue = append(r.queue, p)
	r.mu.Unlock()
	await.Signal(r.wake)
}

// stop flushes the remaining reports and stops the reporter. It gives up after timeout.
func (r *reporter) stop(timeout time.Duration) {
	r.mu.Lock()
	r.closing = true
	r.mu.Unlock()
	await.Signal(r.wake)
	timer := time.AfterFunc(timeout, r.cancel)
	<-r.done
	timer.Stop()
	r.cancel()
	r.mu.Lock()
	defer r.mu.Unlock()
	if n := len(r.queue); n > 0 {
		r.log.Warn("stopped with unreported delivery results, the affected messages will be redelivered", "reports", n)
	}
}

// run sends batches until the reporter is stopped. After a failure, it backs
// off and retries with a smaller batch.
func (r *reporter) run() {
	defer close(r.done)

	limit, backoff := maxOutcomes, minReportBackoff
	for {
		batch, closing := r.takeBatch(limit)
		if len(batch) == 0 {
			if closing {
				return
			}
			<-r.wake // also signaled by stop
			continue
		}

		err := r.report(batch)
		if err == nil {
			r.applied(batch)
			limit, backoff = min(2*limit, maxOutcomes), minReportBackoff
			continue
		}

		r.log.Warn("cannot report delivery results, will retry", "reports", len(batch), "in", backoff, "error", err)
		limit = r.putBack(batch)
		if !await.Sleep(r.ctx, backoff) {
			return
		}
		backoff = min(2*backoff, maxReportBackoff)
	}
}

// takeBatch removes a batch of reports from the front of the queue. It always
// takes the first report, and then applies two limits:
//
//   - The batch has at most limit outcomes.
//   - No new message is added once the batch's messages have
//     mail.RecipientsPerEntry recipients in total. This includes recipients
//     that aren't being reported, because applying a report rewrites the
//     message's entire recipient list.
//
// Reports for the same message are grouped together so that the message is only
// rewritten once.
func (r *reporter) takeBatch(limit int) (batch []*pendingReport, closing bool) {
	r.mu.Lock()
	defer r.mu.Unlock()

	n, outcomes, recipients := 0, 0, 0
	positions := map[mail.ID]int{} // queue position of each message's first report
	for ; n < len(r.queue); n++ {
		p := r.queue[n]
		outcomes += p.outcomes()
		_, seen := positions[p.report.ID]
		full := !seen && recipients >= mail.RecipientsPerEntry
		if n > 0 && outcomes > limit || full {
			break
		}
		if !seen {
			positions[p.report.ID] = n
			recipients += p.flight.job.TotalRecipients
		}
	}

	batch = r.queue[:n:n]
	r.queue = r.queue[n:]
	slices.SortStableFunc(batch, func(a, b *pendingReport) int { return positions[a.report.ID] - positions[b.report.ID] })
	return batch, r.closing
}

// putBack requeues a failed batch and returns the limit for the next one. The
// limit is half the batch's size, which isolates a single bad report by
// bisection. A report that fails on its own goes to the back of the queue so
// that it doesn't block the others.
func (r *reporter) putBack(batch []*pendingReport) int {
	r.mu.Lock()
	defer r.mu.Unlock()
	if len(batch) == 1 {
		r.queue = append(r.queue, batch[0])
		return 1
	}
	outcomes := 0
	for _, p := range batch {
		outcomes += p.outcomes()
	}
	r.queue = append(batch, r.queue...)
	return max(1, outcomes/2)
}

func (r *reporter) report(batch []*pendingReport) error {
	reports := make([]mail.AttemptResult, len(batch))
	for i, p := range batch {
		reports[i] = p.report
	}
	return r.sink.Report(r.ctx, reports)
}
