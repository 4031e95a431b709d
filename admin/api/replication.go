package api

import (
	"fmt"
	"strings"
	"time"

	"mailraft/fsm/tables"
	"mailraft/internal/mail"

	"github.com/dustin/go-humanize"
	"github.com/dustin/go-humanize/english"
)

// Replication tells how well a passive copy of a mailbox database follows the active copy. After a failover, the
// mail that the copy lacks is sent again from the Safety Net, which keeps delivered mail only for a limited time.
// So a copy that is too far behind would lose mail, and administrators must be warned before that.
type Replication struct {
	// time since the copy was last known to be complete, without its replay lag; if it never was, the
	// time since it was added
	Behind mail.Duration `json:"behind"`
	Stale  bool          `json:"stale,omitempty"` // it is so far behind that an administrator must act
	// from this time on, the Safety Net deletes mail that the copy may lack; missing if it is not known
	// which mail the copy has
	LossFrom mail.Time       `json:"loss_from,omitzero"`
	Failures int             `json:"failures,omitempty"` // number of mailboxes that failed in the last report
	Failed   []FailedMailbox `json:"failed,omitempty"`   // the first ones of these mailboxes; not for the role monitor
	Unseeded bool            `json:"unseeded,omitempty"` // it is new or was emptied, and is not activated automatically
	Waiting  int             `json:"waiting,omitempty"`  // number of mailboxes that wait for their first copy, or for more than a minute
	Seeding  Seeding         `json:"seeding,omitzero"`   // missing if no mailbox is being seeded
	// number of mailboxes whose folder subscriptions couldn't be replicated
	StaleSubscriptions int `json:"stale_subscriptions,omitempty"`
	// its server lacks the mail disk, or has not reported since it returned; it is not activated automatically
	MayBeEmpty bool `json:"may_be_empty,omitempty"`
	// mailboxes that are behind the others; the times above, and data_through of the copy, do not hold for them
	Exceptions *Exceptions `json:"exceptions,omitempty"`
	// like loss_from, for the earliest exception that is not a disabled account
	ExceptionsLossFrom mail.Time `json:"exceptions_loss_from,omitzero"`
}

// Seeding is the progress of the first copies.
type Seeding = tables.Seeding

// DescribeSeeding returns how much of the first copies is done, and an estimate of the rest. It returns "" if there are none.
func (r *Replication) DescribeSeeding() string {
	if r == nil || r.Seeding.Mailboxes == 0 {
		return ""
	}

	s := r.Seeding
	text := fmt.Sprintf("%d of %s done", s.MailboxesDone, english.Plural(s.Mailboxes, "mailbox", ""))
	if s.Bytes > 0 {
		text += fmt.Sprintf(", %s of about %s", humanize.IBytes(uint64(s.BytesDone)), humanize.IBytes(uint64(s.Bytes)))
	}
	if s.Remaining > 0 {
		text += ", about " + mail.FormatDuration(max(s.Remaining.Std().Round(time.Minute), time.Minute)) + " left"
	}
	return text
}

// NeedsRepair reports whether a mailbox is behind the others, although its account is not disabled.
func (r *Replication) NeedsRepair() bool {
	return r != nil && r.Exceptions != nil && r.Exceptions.Count > r.Exceptions.Disabled
}

// DescribeLoss returns a clause with the time at which a failover would lose mail of the exceptions, or "" if none needs a repair.
func (r *Replication) DescribeLoss(now mail.Time) string {
	switch {
	case !r.NeedsRepair():
		return ""
	case r.ExceptionsLossFrom <= now:
		return "; in a failover, these users may lose mail that is no longer in the Safety Net"
	}
	return fmt.Sprintf("; in %s, a failover would start losing these users' mail", formatRounded(r.ExceptionsLossFrom.Sub(now)))
}

// DescribeExceptions returns the number of exceptions, and the names and times that are known.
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

// DescribeQuarantine returns the number of mailboxes with quarantined mail, the names that are known, and the remedy.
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

// DescribeUnreplicated returns the number of mailboxes that only one copy has, and the names that are known.
func DescribeUnreplicated(u *Unreplicated) string {
	return fmt.Sprintf("only copy %s has %s (disabled or not yet replicated)%s",
		u.Copy, english.Plural(u.Count, "mailbox", ""), mail.Prefix(": ", strings.Join(u.Named, ", ")))
}

// Describe returns how far the copy is behind, and when a failover would begin to lose mail.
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

// AllMailboxes is the name of the failed mailbox in a report about a run that has failed as a whole.
const AllMailboxes = tables.AllMailboxes

// DescribeFailures returns the number of failed mailboxes, and the names and errors that are known.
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

// MayBeLive reports whether an administrator may be advised to declare the copies of the database live, which
// means that they are replicated all the time. A live copy counts as complete whenever it answers. That would be
// wrong if a tool replicates and sends reports, or for an empty third server that was added to a pair.
func (d *Database) MayBeLive() bool {
	return d.Reported == 0 && len(d.Copies) <= 2
}
