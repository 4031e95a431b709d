package queue

import (
	"mailraft/internal/mail"
	"mailraft/internal/mail/reply"
	"mailraft/smtpd"
)

// Delivered mail stays on disk for days, so a single client could fill the
// disks and block everyone else's mail. When space is low, we defer the clients
// that are using the most, as decided by mail.Space. The replicated state
// tracks each client's usage, but only for accepted messages, so we add the
// bytes that this member is still receiving.

// chargeStep is how many bytes an upload receives before it updates its
// client's usage and checks the disk space again.
const chargeStep = 1 << 20

// checkSpace returns a temporary SMTP reply if client has exceeded its share of
// the remaining disk space, and nil otherwise.
func (q *Queue) checkSpace(client mail.Client) error {
	space := q.Space()
	if !space.IsLow() {
		return nil
	}
	v := q.State.View()
	defer v.Close()
	q.arrivingMu.Lock()
	arriving := q.arrivingBytes[client]
	q.arrivingMu.Unlock()
	if space.ShouldDefer(client, v.StoredBy(client)+arriving) {
		return reply.ShareUsed.Reply()
	}
	return nil
}

var _ smtpd.Charger = (*upload)(nil)

// Charge counts bytes toward the client's disk usage until the upload is
// committed or aborted. It returns an SMTP reply if the client has exceeded its
// share. It implements smtpd.Charger.
func (u *upload) Charge(bytes int) error {
	u.received += int64(bytes)
	if u.received-u.charged < chargeStep {
		return nil
	}
	u.setArrivingBytes(u.received)
	return u.q.checkSpace(u.client)
}

// setArrivingBytes sets how many bytes this upload contributes to its client's
// total in q.arrivingBytes. Zero releases the charge.
func (u *upload) setArrivingBytes(bytes int64) {
	u.q.arrivingMu.Lock()
	defer u.q.arrivingMu.Unlock()
	u.q.arrivingBytes[u.client] += bytes - u.charged
	if u.q.arrivingBytes[u.client] == 0 {
		delete(u.q.arrivingBytes, u.client)
	}
	u.charged = bytes
}
