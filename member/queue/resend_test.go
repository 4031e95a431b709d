package queue_test

import (
	"strconv"
	"testing"
	"testing/synctest"
	"time"

	"mailraft/fsm/command"
	"mailraft/fsm/tables"
	"mailraft/internal/mail"
)

// resend runs a request for relayed mail, and returns it once its mail has left.
func (r *relay) resend(c command.RequestAdd) tables.Request {
	c.Relay.Relayed = true
	id, _ := strconv.ParseUint(r.commit(command.KindRequestAdd, c).Text, 10, 64)
	r.commit(command.KindAdvance, command.Advance{Request: id, Rows: 100})
	r.pass(5 * time.Minute)

	v := r.state.View()
	defer v.Close()
	request, _ := v.Request(id)
	return request
}

// purgeEverything purges whatever can be purged.
func (r *relay) purgeEverything() {
	v := r.state.View()
	var ids []mail.ID
	for m := range v.Messages(mail.ID{}) {
		ids = append(ids, m.ID)
	}
	v.Close()
	r.commit(command.KindPurge, command.Purge{IDs: ids})
}

func TestUnreturnedMailIsResentOnceAfterItsHoldTime(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRelay(t)
		refusedSender := refuseIf(atMail, "550 5.7.60 Not your address", func(r request) bool { return r.sender == scanner })
		r.setRules(refuseNullSender(atMail), refusedSender)
		m := r.send(scanner)
		r.pass(5 * day)
		r.wantWarning(unreturnedText)

		r.setRules()
		remedy := command.RequestAdd{Bounced: true, Start: m.id.Time()}
		if got := r.resend(remedy); got.State != tables.RequestCompleted || got.Counts.Delivered != 1 {
			t.Errorf("the request is %s, with %d delivered and gaps %v", got.State, got.Counts.Delivered, got.Gaps)
		}

		r.purgeEverything()
		r.resend(remedy)
		if copies := len(r.find(m.to, m.body)); copies != 1 {
			t.Errorf("the recipient has %d copies after a purge and a second request", copies)
		}
	})
}

func TestPurgedRelayedMailIsAGap(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRelay(t)
		m := r.send(shop)
		r.pass(time.Minute)
		r.purgeEverything()

		if got := r.resend(command.RequestAdd{Start: m.id.Time()}); got.State != tables.RequestGaps || !got.Gaps[0].Purged {
			t.Errorf("the request is %s, with gaps %v", got.State, got.Gaps)
		}
	})
}
