package queue

import (
	"mailraft/fsm/tables"
	"mailraft/internal/directory"
	"mailraft/internal/mail"
	"mailraft/internal/mail/reply"
)

// This file applies the parts of an application's policy that the SMTP server
// can't: who a group or alias leads to, and which deliveries cause an event.

// enforceRecipients returns r, one of m's new recipients, as a failure if the
// application may not reach it. An address that m's envelope names directly was
// either checked at MAIL or RCPT, or added by a milter.
//
// A DSN quotes its message, so it's subject to that message's policy, which allows
// the application's senders too.
func enforceRecipients(m *tables.Message, a directory.Application, r directory.Resolved) directory.Resolved {
	if len(a.Recipients) == 0 || r.Kind == directory.Failed {
		return r
	}

	isDirect := len(r.Via) == 0 && isSameAddress(mail.WithoutDetail(r.Original), mail.WithoutDetail(r.Address))
	if isDirect || a.MaySendTo(r.Address) || m.IsDSN() && directory.Matches(a.Senders, r.Address) {
		return r
	}
	denied := reply.RecipientDenied.Reply(a.Name)
	return directory.Resolved{Original: r.Original, Address: r.Address, Via: r.Via, Kind: directory.Failed, Reply: denied}
}

// governingPolicy returns the policy that limits m's recipients.
func governingPolicy(t tables.Tables, m *tables.Message) directory.Application {
	if m.IsDSN() && len(t.Applications()) > 0 {
		if original, ok := t.Message(m.Origin); ok {
			m = original
		}
	}
	return t.PolicyFor(m)
}

// wantsSuccessEvent reports whether delivering m to r causes an event, whether or
// not the client asked for a success DSN.
func wantsSuccessEvent(t *tables.Tx, m *tables.Message, r *tables.Recipient) bool {
	return t.PolicyFor(m).WebhookSuccesses && m.Envelope.DSNParamsOf(r.DSNPosition-1).Notify != mail.NotifyNever
}

// ExpireUpdates gives up on up to limit events that report a success or delay and
// have reached message-expiration-timeout. It reports whether there may be more.
//
// Mail expires in its last delivery attempt. These events can't, because a dead
// webhook is only probed once a minute, and the failure events that never expire
// would keep using up the probes.
func ExpireUpdates(t *tables.Tx, limit int) (more bool) {
	keys := t.KeysBefore(tables.TabUpdates, t.Ago(t.Params().MessageExpirationTimeout), limit)
	for _, k := range keys {
		e := t.OpenMessage(tables.LastID(k))
		s, queue := t.Settings(), directory.WebhookNamed(e.Envelope.Webhook).Queue()
		if e.Suspension != nil || s.IsSuspended(queue) || t.Now() < max(s.BounceTime(e.Message, queue), s.Boundary.GraceFor(e.Accepted)) {
			e.KeptAt = t.Now()
			t.Save(e)
			continue
		}

		expired := mail.Outcome{Result: mail.Expired, Reply: *mail.Replyf(451, "4.4.7", "the webhook did not accept the event in time")}
		for i := range e.Recipients {
			if expired.Recipient = i; isFailure(e.Message, expired) {
				applyFailure(t, e.Message, expired, e.Primary)
			}
		}
		finishIfDone(t, e.Message)
		t.Save(e)
	}
	return len(keys) == limit
}
