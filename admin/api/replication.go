package api

import (
	"fmt"
	"strings"
	"time"

	"mailraft/fsm/tables"
	"mailraft/internal/mail"
	"mailraft/internal/phrase"

	"github.com/dustin/go-humanize/english"
)

// Replication describes how closely a passive database copy is keeping up with
// the active copy. After a failover, any mail that the copy is missing is
// resubmitted from the Safety Net, which only retains mail for a limited time.
// A copy that falls too far behind would therefore lose mail, and these fields
// give advance warning.
type Replication struct {
	// Time since the copy was last known to be in sync, excluding any
	// deliberate delay (its replay lag). If it has never been in sync, the time
	// since it was added.
	Behind mail.Duration `json:"behind"`
	Stale  bool          `json:"stale,omitempty"` // whether the copy is so far behind that it needs attention
	// When a failover would start losing mail, because the Safety Net starts
	// expiring mail that the copy may be missing. Omitted if it's unknown how
	// much mail the copy has.
	LossFrom mail.Time `json:"loss_from,omitzero"`
	// Number of mailboxes that failed in the replication service's last report.
	Failures int             `json:"failures,omitempty"`
	Failed   []FailedMailbox `json:"failed,omitempty"` // the first few failed mailboxes; hidden from the monitor role
	// the copy is new or was emptied and still needs its initial sync, so it
	// won't be activated automatically
	Unseeded bool `json:"unseeded,omitempty"`
	// mailboxes awaiting their initial sync, or that have been waiting over a
	// minute to be replicated
	Waiting int     `json:"waiting,omitempty"`
	Seeding Seeding `json:"seeding,omitzero"` // progress of the initial sync; omitted if no mailbox is having one
	// Number of mailboxes whose folder subscriptions couldn't be replicated.
	StaleSubscriptions int `json:"stale_subscriptions,omitempty"`
	// Whether the replication service must be restarted to pick up a change to
	// the mailbox server's settings.
	NeedsRestart bool `json:"needs_restart,omitempty"`
	// Whether the copy's server is missing its mail disk or hasn't reported
	// since it came back up. If so, the copy won't be activated automatically.
	MayBeEmpty bool `json:"may_be_empty,omitempty"`
	// Mailboxes that are further behind than the rest. The behind and loss_from
	// fields and the copy's data_through don't apply to them.
	Exceptions *Exceptions `json:"exceptions,omitempty"`
	// Like loss_from, but for the mailbox in exceptions that is furthest
	// behind, ignoring disabled accounts. Omitted if there's no such mailbox,
	// or it's unknown how much mail it has.
	ExceptionsLossFrom mail.Time `json:"exceptions_loss_from,omitzero"`
}

// Seeding is the progress of the initial sync.
type Seeding = tables.Seeding

// DescribeSeeding describes the progress of the initial sync and the estimated
// time left. It returns "" if r is nil or no mailboxes are being seeded.
func (r *Replication) DescribeSeeding() string {
	if r == nil || r.Seeding.Mailboxes == 0 {
		return ""
	}

	s := r.Seeding
	text := fmt.Sprintf("%d of %s done", s.MailboxesDone, english.Plural(s.Mailboxes, "mailbox", ""))
	if s.Bytes > 0 {
		text += fmt.Sprintf(", %s of about %s", FormatBytes(s.BytesDone), FormatBytes(s.Bytes))
	}
	if s.Remaining > 0 {
		text += ", about " + mail.FormatDuration(max(s.Remaining.Std().Round(time.Minute), time.Minute)) + " left"
	}
	return text
}

// HasLaggingMailboxes reports whether any enabled account's mailbox is behind
// the rest. It returns false if r is nil.
func (r *Replication) HasLaggingMailboxes() bool {
	return r != nil && r.Exceptions != nil && r.Exceptions.Count > r.Exceptions.Disabled
}

// DescribeFailoverLoss returns a clause, starting with "; ", that says when a
// failover would start losing mail for the mailboxes that are behind. If that
// time is unknown, it assumes that mail is already at risk. It returns "" if
// there are none, apart from disabled accounts.
func (r *Replication) DescribeFailoverLoss(now mail.Time) string {
	switch {
	case !r.HasLaggingMailboxes():
		return ""
	case r.ExceptionsLossFrom <= now:
		return "; in a failover, these users may lose mail that is no longer in the Safety Net"
	}
	return fmt.Sprintf("; in %s, a failover would start losing these users' mail", formatRounded(r.ExceptionsLossFrom.Sub(now)))
}

// DescribeExceptions describes how many mailboxes are behind, with their names
// and data-through times where known.
func DescribeExceptions(x *Exceptions) string {
	var b strings.Builder
	fmt.Fprintf(&b, "mailboxes that are behind: %d (%d disabled)", x.Count, x.Disabled)
	for _, m := range x.Named {
		b.WriteString("; " + m.Mailbox)
		if m.Disabled {
			b.WriteString(" (disabled)")
		}
		if m.Through != 0 {
			b.WriteString(" is in sync as of " + m.Through.String())
		}
	}
	return b.String()
}

// DescribeQuarantine describes how many mailboxes have quarantined mail, with
// their names where known and the commands for dealing with it. The replication
// service quarantines mail when it can't tell whether it was lost or deleted.
func DescribeQuarantine(q *Quarantine) string {
	var b strings.Builder
	fmt.Fprintf(&b, "mailboxes with possibly lost mail in quarantine: %d", q.Count)
	for _, m := range q.Named {
		fmt.Fprintf(&b, "; %s: %s", m.Mailbox, english.Plural(m.Messages, "message", ""))
	}
	b.WriteString(`; on either server, run "mailraft dovecot quarantine" to list it, "mailraft dovecot recover USER" to restore it, ` +
		`or "mailraft dovecot accept-loss USER" to accept the loss`)
	return b.String()
}

// DescribeUnreplicated describes how many mailboxes exist on only one copy,
// with their names where known.
func DescribeUnreplicated(u *Unreplicated) string {
	return fmt.Sprintf("only copy %s has %s (disabled or not yet replicated)%s",
		u.Copy, english.Plural(u.Count, "mailbox", ""), phrase.Prefix(": ", strings.Join(u.Named, ", ")))
}

// Describe says how far behind the copy is and when a failover would start losing mail.
func (r *Replication) Describe(now mail.Time) string {
	switch behind := formatRounded(r.Behind.Std()); {
	case r.LossFrom == 0:
		return fmt.Sprintf("replication has not been confirmed for %s; "+
			"a failover would lose any missing mail that is no longer in the Safety Net", behind)
	case r.LossFrom <= now:
		return fmt.Sprintf("it is %s behind; a failover may lose mail now", behind)
	default:
		return fmt.Sprintf("it is %s behind; in %s, a failover would start losing mail", behind, formatRounded(r.LossFrom.Sub(now)))
	}
}

// BehindSeconds returns Behind in whole seconds.
func (r *Replication) BehindSeconds() int { return int(r.Behind.Std().Seconds()) }

func formatRounded(d time.Duration) string {
	if d > time.Hour {
		d = d.Round(time.Minute)
	}
	return mail.FormatDuration(d.Round(time.Second))
}

// AllMailboxes is reported as the failed mailbox when an entire replication run fails.
const AllMailboxes = tables.AllMailboxes

// DescribeFailures describes how many mailboxes failed to replicate, with their
// names and errors where known.
func (r *Replication) DescribeFailures() string {
	if len(r.Failed) == 1 && r.Failed[0].Mailbox == AllMailboxes {
		return "replication failed: " + r.Failed[0].Error
	}
	var b strings.Builder
	fmt.Fprintf(&b, "replication failed for %s", english.Plural(r.Failures, "mailbox", ""))
	for _, f := range r.Failed {
		fmt.Fprintf(&b, "; %s: %s", f.Mailbox, f.Error)
	}
	return b.String()
}

// CanSuggestLive reports whether it's reasonable to suggest declaring d's
// copies live, meaning continuously in sync, as with shared storage. A live
// copy is assumed to have all mail whenever it responds, so a wrong suggestion
// could lose mail.
//
// We don't suggest it if a replication tool has reported on any copy, since
// that shows that the copies are synced periodically. Nor do we with more than
// two copies, since the third may be an empty server that was added to a pair.
func (d *Database) CanSuggestLive() bool {
	return d.Reported == 0 && len(d.Copies) <= 2
}
