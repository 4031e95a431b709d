package member

import (
	"context"
	"slices"

	"mailraft/cluster"
	"mailraft/internal/mail"
	"mailraft/member/datadir"
	"mailraft/member/rates"
)

// openRates opens the numbers of mail by minute. It never fails, because mail does not depend on them.
func (m *Member) openRates() error {
	m.rates = rates.Open(rates.Config{Self: m.id.ID, Dir: m.cfg.Path(datadir.DirRates), Now: m.ratesTime, Count: m.countMail, Queue: m.queueLength, Peers: m.connectedPeers,
		Ask: func(ctx context.Context, addr string, request []byte) ([]byte, error) {
			return m.caller.Call(ctx, addr, kindRates, request)
		}, Logger: m.log.Named("rates")})
	return nil
}

// ratesTime returns the time of the boundary. That time stands still without a quorum, so the member
// uses its own clock then.
func (m *Member) ratesTime() mail.Time {
	if m.node.Lease().Valid() {
		return m.now()
	}
	return max(m.now(), mail.At(cluster.WallTime()))
}

// refusedStages are the commands whose refusal counts as rejected mail. A refusal of DATA is left out,
// because it follows from the refusal of all recipients.
var refusedStages = []string{"mail", "rcpt", "message"}

// badSequence is the reply to a command that follows a refused one.
const badSequence = 503

// countMail returns what this member has accepted, rejected and delivered since its start.
func (m *Member) countMail() rates.Counts {
	received, sent := m.smtp.Counts(), m.deliverer.Counts()
	c := rates.Counts{Accepted: uint64(received.Received), Delivered: sent.Delivered + sent.Relayed, Deferred: sent.Deferred}
	for r, n := range received.Rejects {
		if r.Code != badSequence && slices.Contains(refusedStages, r.Stage) {
			c.Rejected += uint64(n)
		}
	}
	return c
}

// queueLength returns the number of active messages of the boundary, as back pressure has counted them.
// Without a quorum it returns -1, because other members may have changed the queue.
func (m *Member) queueLength() int {
	for _, r := range m.Pressure().Resources {
		if r.Name == "queue" && m.node.Lease().Valid() {
			return int(r.Value)
		}
	}
	return -1
}
