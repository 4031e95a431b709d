package frontend

import (
	"cmp"
	"context"
	"slices"
	"sync"
	"time"

	"mailraft/frontend/protocol"
	"mailraft/internal/mail"
)

// Limits of the rejections that are not reported yet, so that a flood of rejected mail does not use up the memory.
const (
	rejectionsMax = 500
	recipientsMax = 30  // of a rejected message
	reportMax     = 100 // rejections in one request; with long addresses, each needs up to 6 KB
)

// rejections has the mail that the front end has rejected itself, until a member of the boundary has recorded it for
// message tracking. Equal attempts are counted together.
type rejections struct {
	mu      sync.Mutex
	waiting map[protocol.Rejection]attempts // guarded by mu; the keys have no session and no attempts
}

type attempts struct {
	session string // the last one
	n       int
}

// recordRejection implements smtpd.Config.Rejected.
func (f *Frontend) recordRejection(from mail.Trace, e mail.Envelope, reply string) {
	recipients := e.Recipients
	if len(recipients) == 0 {
		recipients = []string{""}
	}
	for _, to := range recipients[:min(len(recipients), recipientsMax)] {
		r := protocol.Rejection{Client: from.Address, User: from.User, Sender: e.ReversePath, Recipient: to, Reply: reply}
		f.boundary.rejected.add(r, attempts{from.Session, 1})
	}
}

// add counts attempts. If too many different rejections are pending, it counts new ones only by the code of their reply.
func (r *rejections) add(x protocol.Rejection, a attempts) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.waiting == nil {
		r.waiting = map[protocol.Rejection]attempts{}
	}
	if _, known := r.waiting[x]; !known && len(r.waiting) >= rejectionsMax {
		x, a.session = protocol.Rejection{Reply: x.Reply[:min(3, len(x.Reply))]}, "" // one for each code
	}
	sum := r.waiting[x]
	r.waiting[x] = attempts{cmp.Or(a.session, sum.session), sum.n + a.n}
}

// removeAll removes everything that is waiting, and returns it.
func (r *rejections) removeAll() (list []protocol.Rejection) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for x, a := range r.waiting {
		x.Session, x.Attempts = a.session, a.n
		list = append(list, x)
	}
	r.waiting = nil
	return list
}

// reportRejections sends the rejections to a member every second until ctx ends, and then once more.
func (b *boundary) reportRejections(ctx context.Context) {
	tick := time.NewTicker(pollInterval)
	defer tick.Stop()
	for ctx.Err() == nil {
		select {
		case <-tick.C:
		case <-ctx.Done():
		}
		b.sendRejections(context.WithoutCancel(ctx))
	}
}

// sendRejections sends the pending rejections to the members. It has a short timeout, because the front end may be stopping.
func (b *boundary) sendRejections(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, 2*pollTimeout)
	defer cancel()
	for list := range slices.Chunk(b.rejected.removeAll(), reportMax) {
		b.sendReport(ctx, protocol.Rejections{Items: list})
	}
}

// sendReport sends a report to the first member that answers. If there is none, its rejections wait for the next one.
func (b *boundary) sendReport(ctx context.Context, report protocol.Rejections) {
	for _, m := range b.sortedMembers() {
		m.mu.Lock()
		answers := m.err == nil && !m.lastAnswer.IsZero()
		m.mu.Unlock()
		if !answers {
			continue
		}
		_, err := protocol.RejectedMethod.Call(ctx, withTimeout(b.link, pollTimeout), m.addr, report)
		if err == nil {
			return
		}
		b.log.Debug("cannot report rejected mail, trying another member", "member", m.name(), "error", err)
	}
	for _, x := range report.Items {
		a := attempts{x.Session, x.Attempts}
		x.Session, x.Attempts = "", 0
		b.rejected.add(x, a)
	}
}
