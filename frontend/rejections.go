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

// Administrators use message tracking to find out why mail has not arrived. The members (the
// servers of the cluster) keep these records, but never see mail that the front end rejects
// itself, for example because of a rate limit. So this file collects such rejections, and
// reports them to a member every second. This is best effort: they are kept only in memory.

// Limits of the rejections that are not reported yet, so that a flood of rejected mail does
// not use up the memory.
const (
	rejectionsMax = 500
	recipientsMax = 30 // of a rejected message
)

// rejections are the rejections that no member has recorded yet. Equal attempts are counted
// together.
type rejections struct {
	mu      sync.Mutex
	waiting map[protocol.Rejection]attempts // guarded by mu; the keys have no session and no attempts
}

// attempts counts how often the same mail was rejected.
type attempts struct {
	session string // ID of the last SMTP session
	n       int
}

// recordRejection implements smtpd.Config.Rejected.
func (f *Frontend) recordRejection(from mail.Trace, e mail.Envelope, reply string) {
	recipients := e.Recipients
	if len(recipients) == 0 {
		recipients = []string{""} // one record, without a recipient
	}
	for _, to := range recipients[:min(len(recipients), recipientsMax)] {
		r := protocol.Rejection{
			Client:    from.Address,
			User:      from.User,
			Sender:    e.ReversePath,
			Recipient: to,
			Reply:     reply,
		}
		f.boundary.rejected.add(r, attempts{session: from.Session, n: 1})
	}
}

// add counts attempts. If too many different rejections are pending, it counts new ones only
// by the code of their reply.
func (r *rejections) add(key protocol.Rejection, a attempts) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.waiting == nil {
		r.waiting = map[protocol.Rejection]attempts{}
	}
	if _, known := r.waiting[key]; !known && len(r.waiting) >= rejectionsMax {
		code := key.Reply[:min(len("550"), len(key.Reply))]
		key = protocol.Rejection{Reply: code}
		a.session = ""
	}
	sum := r.waiting[key]
	r.waiting[key] = attempts{session: cmp.Or(a.session, sum.session), n: sum.n + a.n}
}

// removeAll removes everything that is waiting, and returns it.
func (r *rejections) removeAll() (list []protocol.Rejection) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for item, a := range r.waiting {
		item.Session, item.Attempts = a.session, a.n
		list = append(list, item)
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

// sendRejections sends the pending rejections to the members. It has a short timeout, because
// the front end may be stopping.
func (b *boundary) sendRejections(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, 2*pollTimeout)
	defer cancel()
	for list := range slices.Chunk(b.rejected.removeAll(), protocol.RejectionsMax) {
		b.sendReport(ctx, protocol.Rejections{Items: list})
	}
}

// sendReport sends a report to the first member that answers. If no member does, the rejections
// are put back for the next report.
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
	for _, item := range report.Items {
		a := attempts{session: item.Session, n: item.Attempts}
		item.Session, item.Attempts = "", 0
		b.rejected.add(item, a)
	}
}
