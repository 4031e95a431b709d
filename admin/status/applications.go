package status

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"time"

	"mailraft/fsm/tables"
	"mailraft/internal/directory"
	"mailraft/internal/mail"
	"mailraft/internal/metric"
	"mailraft/internal/phrase"

	"github.com/dustin/go-humanize/english"
)

// This file reports on applications and their webhooks. Only stuck events affect
// the cluster's health.

const (
	unsignedNotePeriod  = 24 * time.Hour
	maxApplicationNotes = 10
)

// applicationQueue summarizes one application's queued mail.
type applicationQueue struct {
	messages int
	oldest   mail.Time
	dueSince mail.Time // of the relayed mail that has been overdue longest, or zero
}

// addToApplications counts m for its application or, if it's a stuck event, for its webhook.
func (q *queueScan) addToApplications(settings *tables.Settings, m *tables.Message) {
	if m.IsEvent() {
		q.addToStuckEvents(settings, m)
	}
	if m.Trace.Application == "" {
		return
	}

	a := q.applications[m.Trace.Application]
	a.messages, a.oldest = a.messages+1, earliest(a.oldest, m.Accepted)
	for r := range m.PendingRecipients() {
		a.dueSince = earliest(a.dueSince, q.relayOverdueSince(settings, m, r))
	}
	q.applications[m.Trace.Application] = a
}

// earliest returns the earlier of two times, ignoring one that's zero.
func earliest(a, b mail.Time) mail.Time {
	if a == 0 || b == 0 {
		return max(a, b)
	}
	return min(a, b)
}

func (q *queueScan) addToStuckEvents(settings *tables.Settings, m *tables.Message) {
	r := &m.Recipients[0]
	if m.Suspension != nil || settings.IsSuspended(r.Destination()) || q.now.Sub(m.Accepted) < maxUnusable {
		return
	}

	n := q.stuckEvents[m.Envelope.Webhook]
	n.count, n.oldest = n.count+1, earliest(n.oldest, m.Accepted)
	if r.Reply != nil { // while the webhook is down, most events aren't attempted
		n.reply = *r.Reply
	}
	q.stuckEvents[m.Envelope.Webhook] = n
}

// evaluateWebhooks reports the webhooks that have stuck events.
func (e *evaluator) evaluateWebhooks() {
	for _, name := range slices.Sorted(maps.Keys(e.stuckEvents)) {
		n, queue := e.stuckEvents[name], string(directory.WebhookNamed(name).Queue())
		key := "webhook " + name + " is not accepting events"
		count := english.Plural(n.count, "event has", "events have")
		text := fmt.Sprintf("%s: %s been queued for up to %s%s", key, count, e.formatAge(n.oldest), phrase.Prefix(": ", n.reply.Text))
		e.warnWithKey(key, text,
			advise("Fix the endpoint, then retry", "mailraft queue retry", queue),
			advise("Or discard the events", "mailraft message remove --queue", queue).
				withEffect("The application won't learn of those failures."))
	}
}

// applicationNotes describes policies that don't seem to do what was intended, and
// logins that need one.
func (e *evaluator) applicationNotes() (notes []string) {
	isDeclared := map[string]bool{}
	for _, a := range e.applications {
		isDeclared[a.Name] = true
		if e.lacksLogin(a.Name) {
			notes = append(notes, fmt.Sprintf("Application %s has no network and is not a known login, so its policy applies to nobody. "+
				"Check the name.", a.Name))
		}
		if e.sendsUnsigned(a.Name) {
			notes = append(notes, describeUnsigned(a))
		}
		if since := e.applicationQueues[a.Name].dueSince; a.Rate != "" && since != 0 {
			notes = append(notes, fmt.Sprintf("Mail has been waiting %s from application %s, which has a rate.",
				e.formatAge(since), a.Name))
		}
	}

	var limited []string
	for _, r := range e.reports {
		limited = append(limited, r.Applications.LimitedLogins...)
	}
	for _, login := range slices.Compact(slices.Sorted(slices.Values(limited))) {
		if !isDeclared[login] {
			notes = append(notes, fmt.Sprintf("Login %s has been refused by the rate limits in the last hour, and may not retry. "+
				"If it's an application and its password wasn't stolen, run: %s", login,
				phrase.ShellCommand("mailraft directory application add", login)))
		}
	}

	if more := len(notes) - maxApplicationNotes; more > 0 {
		notes = append(notes[:maxApplicationNotes], fmt.Sprintf("%d more notes about applications and logins are not shown.", more))
	}
	return notes
}

func describeUnsigned(a directory.Application) string {
	args := []string{a.Name}
	for _, sender := range append(slices.Clone(a.Senders), "ADDRESS") { // the flags replace the list
		args = append(args, "--sender", sender)
	}
	return fmt.Sprintf("Mail from application %s is leaving without a DKIM signature, because it wasn't granted its From address. "+
		"If that's your address, list all of its senders, including the envelope's: %s",
		a.Name, phrase.ShellCommand("mailraft directory application set", args...))
}

// lacksLogin reports whether every member that accepts mail, and has responded, says
// that no client can match the application.
func (e *evaluator) lacksLogin(name string) (lacks bool) {
	for _, m := range e.Members {
		if r, replied := e.reports[m.ID]; replied && !m.Witness {
			if lacks = slices.Contains(r.Applications.WithoutLogin, name); !lacks {
				return false
			}
		}
	}
	return lacks
}

// sendsUnsigned reports whether the application's latest relayed mail lacked a grant.
func (e *evaluator) sendsUnsigned(name string) bool {
	var granted, unsigned mail.Time
	for _, r := range e.reports {
		granted, unsigned = max(granted, r.Applications.Granted[name]), max(unsigned, r.Applications.Unsigned[name])
	}
	return unsigned > granted && e.now.Sub(unsigned) < unsignedNotePeriod
}

// writeApplications writes the queue's metrics for each declared application.
func writeApplications(w metric.Writer, v *tables.View, q *queueScan) {
	for _, a := range v.Applications() {
		queued := q.applications[a.Name]
		w.Gauge("application_messages", "Active messages from a declared application.", float64(queued.messages), "application", a.Name)
		w.Gauge("application_oldest_message_age_seconds", "Age of a declared application's oldest active message, or 0.",
			q.now.Sub(cmp.Or(queued.oldest, q.now)).Seconds(), "application", a.Name)
		w.Gauge("application_suspended", "1 if a declared application is suspended.",
			metric.Bool(v.Settings().HoldsApplication(a.Name)), "application", a.Name)
	}
}
