package queue

import (
	"slices"

	"mailraft/fsm/tables"
	"mailraft/internal/directory"
	"mailraft/internal/mail"
)

// When a smart host rejects our account, it rejects the bounces too, so only the
// status can tell anyone. This file records the evidence for it in the state,
// where it covers all members and survives restarts and takeovers.

// updateRejectionRuns records one attempt's outcomes in their next hop's
// tables.RejectionRun. Call it before applying them to m.
func updateRejectionRuns(t *tables.Tx, m *tables.Message, outcomes []mail.Outcome) {
	var accepted []directory.Addr // next hops
	for _, o := range outcomes {
		switch hop := directory.HopOf(o.Queue); {
		case hop == "" || o.ViaFallback || !hasRecipient(m, o.Recipient):
		case o.Result.IsSuccess():
			// A smart host that rejects our senders may still accept the DSNs
			// about that mail.
			if !m.HasNullSender() {
				accepted = append(accepted, hop)
			}
		case o.Blame != 0 && m.Recipients[o.Recipient].State == tables.Pending:
			extendRejectionRun(t, m, o)
		}
	}

	// A success ends the run even if other recipients were rejected after it.
	for _, hop := range slices.Compact(accepted) {
		if _, exists := t.RejectionRun(hop); exists {
			t.DeleteRejectionRun(hop)
		}
	}
}

// extendRejectionRun adds the rejection o to its next hop's run.
func extendRejectionRun(t *tables.Tx, m *tables.Message, o mail.Outcome) {
	// A recipient that was rejected before will probably be rejected again, even
	// if other mail is getting through.
	r := &m.Recipients[o.Recipient]
	isSoftened := o.Result == mail.Deferred && !o.Held // such as "550 greylisted"
	isRetry := r.Held || isSoftened && r.Attempts > 0
	if isRetry && o.Blame == mail.BlameUnclear {
		return // on a quiet night, the only attempts may be for unknown recipients
	}

	run, exists := t.RejectionRun(directory.HopOf(o.Queue))
	if !exists {
		run = tables.RejectionRun{NextHop: directory.HopOf(o.Queue).Key(), Since: t.Now()}
	}
	run.Reply = o.Reply

	rejected := tables.RejectedRecipient{ID: m.ID, Index: o.Recipient}
	if !run.RejectsAll() && !slices.Contains(run.Recipients, rejected) {
		run.Recipients = append(run.Recipients, rejected)
		if o.Blame == mail.BlameAccount && !isRetry {
			run.Account++
		}
	}
	t.PutRejectionRun(run)
}
