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

// This file brings the outcomes of deliveries into the replicated state. Until a report is
// applied there, the queue still lists its recipients as due, and a crash would send the
// message again. So a report is retried until it succeeds. Each call costs a round of Raft, so
// reports are combined in batches.

const (
	outcomesMax   = 256                   // outcomes in one call, so that log entries stay small
	reportWaitMin = 50 * time.Millisecond // after a failed call
	reportWaitMax = 5 * time.Second
)

// pending is a report that is not applied yet.
type pending struct {
	flight *flight // the delivery that it is about
	final  []int   // the report finishes the recipients with these positions
	report mail.AttemptResult
}

// outcomes returns how much of the limit of a batch a report uses. A report about notices has
// no outcomes, but counts as one.
func (p *pending) outcomes() int { return max(1, len(p.report.Outcomes)) }

// reporter passes reports to a Reporter, one call at a time. Reports that arrive during a call
// are combined in the next one. It keeps each report until it is applied.
type reporter struct {
	to      Reporter
	log     hclog.Logger
	applied func([]*pending) // called after each batch that has succeeded
	wake    chan struct{}
	ctx     context.Context
	cancel  context.CancelFunc
	done    chan struct{}

	mu      sync.Mutex
	queue   []*pending
	closing bool
}

func startReporter(to Reporter, log hclog.Logger, applied func([]*pending)) *reporter {
	r := &reporter{to: to, log: log, applied: applied, wake: make(chan struct{}, 1), done: make(chan struct{})}
	r.ctx, r.cancel = context.WithCancel(context.Background())
	go r.run()
	return r
}

func (r *reporter) add(p *pending) {
	r.mu.Lock()
	r.queue = append(r.queue, p)
	r.mu.Unlock()
	await.Signal(r.wake)
}

// stop passes on the remaining reports, and gives up after a time.
func (r *reporter) stop(within time.Duration) {
	r.mu.Lock()
	r.closing = true
	r.mu.Unlock()
	await.Signal(r.wake)
	timer := time.AfterFunc(within, r.cancel)
	<-r.done
	timer.Stop()
	r.cancel()
	r.mu.Lock()
	defer r.mu.Unlock()
	if n := len(r.queue); n > 0 {
		r.log.Warn("stopped with unreported delivery results, the affected messages will be redelivered", "reports", n)
	}
}

// run sends batches until the reporter stops. After a failure it waits, and sends a smaller batch.
func (r *reporter) run() {
	defer close(r.done)

	limit, wait := outcomesMax, reportWaitMin
	for {
		batch, closing := r.takeBatch(limit)
		if len(batch) == 0 {
			if closing {
				return
			}
			<-r.wake // stop signals it, too
			continue
		}

		err := r.report(batch)
		if err == nil {
			r.applied(batch)
			limit, wait = min(2*limit, outcomesMax), reportWaitMin
			continue
		}

		r.log.Warn("cannot report delivery results, will retry", "reports", len(batch), "in", wait, "error", err)
		limit = r.putBack(batch)
		if !await.Sleep(r.ctx, wait) {
			return
		}
		wait = min(2*wait, reportWaitMax)
	}
}

// takeBatch removes the first reports from the queue: at most limit outcomes, and about mail.RecipientsPerEntry
// recipients in the rows of their messages, but at least one report. The reports about one message follow each other, so
// that its row is written once.
func (r *reporter) takeBatch(limit int) (batch []*pending, closing bool) {
	r.mu.Lock()
	defer r.mu.Unlock()

	n, outcomes, recipients := 0, 0, 0
	positions := map[mail.ID]int{} // of the first report about each message
	for ; n < len(r.queue); n++ {
		p := r.queue[n]
		outcomes += p.outcomes()
		_, isKnown := positions[p.report.ID]
		needsRoom := !isKnown && recipients >= mail.RecipientsPerEntry
		if n > 0 && outcomes > limit || needsRoom {
			break
		}
		if !isKnown {
			positions[p.report.ID] = n
			recipients += p.flight.job.RowSize
		}
	}

	batch = r.queue[:n:n]
	r.queue = r.queue[n:]
	slices.SortStableFunc(batch, func(a, b *pending) int { return positions[a.report.ID] - positions[b.report.ID] })
	return batch, r.closing
}

// putBack returns a batch that failed to the queue. It returns half its size as the limit for
// the next batch, because a single report may be the cause. If that report finally fails
// alone, it goes to the end of the queue, so that it does not block the other reports.
func (r *reporter) putBack(batch []*pending) int {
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

func (r *reporter) report(batch []*pending) error {
	reports := make([]mail.AttemptResult, len(batch))
	for i, p := range batch {
		reports[i] = p.report
	}
	return r.to.Report(r.ctx, reports)
}
