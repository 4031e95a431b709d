package queue

import (
	"mailraft/internal/mail"
	"mailraft/internal/mail/reply"
	"mailraft/smtpd"
)

// Delivered mail stays on the disks for days, so one client could fill them, and stop the mail of all others. This file
// defers the clients that have stored most while space is short. mail.Space has the rule, and the state has the sums.
// A message is in these sums only after its end, so this member adds the bytes that it is still receiving.

// chargeStep is the number of received bytes after which they are charged, and the space is checked again.
const chargeStep = 1 << 20

// checkSpace returns the reply for a client that must wait for disk space, or nil.
func (q *Queue) checkSpace(client mail.Client) error {
	space := q.Space()
	if !space.IsShort() {
		return nil
	}
	v := q.State.View()
	defer v.Close()
	q.arrivingMu.Lock()
	arriving := q.arriving[client]
	q.arrivingMu.Unlock()
	if space.Defers(client, v.StoredBy(client)+arriving) {
		return reply.ShareUsed.Reply()
	}
	return nil
}

var _ smtpd.Charger = (*upload)(nil)

// Charge implements smtpd.Charger. The bytes count for the client until the upload ends.
func (u *upload) Charge(bytes int) error {
	u.received += int64(bytes)
	if u.received-u.charged < chargeStep {
		return nil
	}
	u.setCharge(u.received)
	return u.q.checkSpace(u.client)
}

func (u *upload) setCharge(bytes int64) {
	u.q.arrivingMu.Lock()
	defer u.q.arrivingMu.Unlock()
	u.q.arriving[u.client] += bytes - u.charged
	if u.q.arriving[u.client] == 0 {
		delete(u.q.arriving, u.client)
	}
	u.charged = bytes
}
