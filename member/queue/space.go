package queue

import (
	"context"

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

// chargedUpload is an upload whose bytes count for its client until it ends.
type chargedUpload struct {
	*upload
	client            mail.Client
	received, charged int64 // bytes
}

var _ smtpd.Charger = (*chargedUpload)(nil)

// Write implements smtpd.Upload.
func (u *chargedUpload) Write(p []byte) (int, error) {
	if err := u.Charge(len(p)); err != nil {
		return 0, err
	}
	return u.upload.Write(p)
}

// Charge implements smtpd.Charger.
func (u *chargedUpload) Charge(bytes int) error {
	u.received += int64(bytes)
	if u.received-u.charged < chargeStep {
		return nil
	}
	u.setCharge(u.received)
	return u.q.checkSpace(u.client)
}

// Commit implements smtpd.Upload.
func (u *chargedUpload) Commit(ctx context.Context, s mail.Submission) (mail.ID, error) {
	defer u.setCharge(0)
	return u.upload.Commit(ctx, s)
}

// Abort implements smtpd.Upload.
func (u *chargedUpload) Abort() {
	u.setCharge(0)
	u.upload.Abort()
}

func (u *chargedUpload) setCharge(bytes int64) {
	u.q.arrivingMu.Lock()
	defer u.q.arrivingMu.Unlock()
	u.q.arriving[u.client] += bytes - u.charged
	if u.q.arriving[u.client] == 0 {
		delete(u.q.arriving, u.client)
	}
	u.charged = bytes
}
