package console

import (
	"cmp"
	"fmt"
	"net/url"
	"slices"
	"strings"
	"time"

	"mailraft/admin/api"
	"mailraft/internal/mail"
	"mailraft/internal/mail/ops"
)

// This file has the page that shows the parameters of the boundary, and the dialog that changes one. A wrong value can
// delete mail at once. So the dialog shows the dry run of a member, and asks for the same consent as the command line.

const holdTime = "safety-net-hold-time"

// topic is a group of parameters on the page.
type topic struct {
	Title    string
	names    []string // of its parameters
	Settings []setting
}

var topics = []topic{
	{Title: "Safety Net and failover", names: []string{holdTime, "unresponsive-primary-timeout", "shadow-resubmit-recipients",
		"failover-after", "host-failover-after", "replication-slack", "resubmit-rate", "request-retention"}},
	{Title: "Delivery", names: []string{"message-expiration-timeout", "delay-notification-timeout", "message-size-max", "retry-schedule",
		"notice-next-hop"}},
	{Title: "Redundancy", names: []string{"shadow-redundancy-enabled", "shadow-message-preference",
		"reject-message-on-shadow-failure", "shadow-heartbeat-frequency", "shadow-resubmit-time-span", "commit-timeout", "min-voters"}},
	{Title: "Tracking and alerts"}, // the last topic has all other parameters, also those of a member with a newer version
}

// setting is a parameter with its last change, which is empty if the events of the last year have none.
type setting struct {
	api.Parameter
	Change  api.BoundaryEvent
	Changed *timeText
}

type settingsPage struct {
	moment
	Topics []topic
}

func (r *pageRequest) loadSettings() (view, error) {
	p := settingsPage{moment: r.moment, Topics: slices.Clone(topics)}
	v := view{Page: "settings", Title: "Settings", Template: "settings", Regions: []string{"topics"}, Every: 2 * time.Second, Data: &p}

	parameters, err := read[api.List[api.Parameter]](r, replyTime, "/v1/parameters", nil)
	if err != nil {
		return v, err
	}
	q := url.Values{"object": {string(ops.Parameter)}}
	changes, err := read[api.List[api.BoundaryEvent]](r, searchTime, "/v1/events", q)

	for _, parameter := range parameters.Items {
		s := setting{Parameter: parameter}
		for _, e := range changes.Items { // the newest first
			if e.Name == s.Name {
				s.Change, s.Changed = e, r.Minute(e.Time)
				break
			}
		}
		i := slices.IndexFunc(topics, func(t topic) bool { return t.names == nil || slices.Contains(t.names, s.Name) })
		p.Topics[i].Settings = append(p.Topics[i].Settings, s)
	}

	return v, err
}

// planSetting changes one parameter. It makes a dry run also before the change, because time has passed since the
// preview, and the value may need consent by now.
func (r *pageRequest) planSetting() (*action, error) {
	found, err := read[api.List[api.Parameter]](r, replyTime, "/v1/parameters", url.Values{"name": {r.PathValue("name")}})
	if err != nil {
		return nil, err
	}
	p := found.Items[0] // the member refuses an unknown name
	value := strings.TrimSpace(r.FormValue("value"))
	if !r.Form.Has("value") {
		value = p.Value
	}

	order := api.ParameterOrder{Order: api.Order{DryRun: true}, Set: map[string]string{p.Name: value}, Consent: r.PostFormValue("consent")}
	planned, err := send[api.Change](r, "/v1/parameters", order)
	if err != nil {
		return nil, err
	}

	change := planned.Items[0]
	next := cmp.Or(change.To, "none")
	a := &action{
		Title:   "Change " + p.Name,
		Text:    strings.ToUpper(p.Doc[:1]) + p.Doc[1:] + ".",
		Fields:  []field{newValueField(p, value)},
		Steps:   []string{"The value is already " + next + ", so nothing will change."},
		Button:  "Save",
		Example: "ticket 1234",
		Command: mail.ShellCommand("mailraft config set", p.Name+"="+change.To),
		Danger:  planned.NeedsConsent,
		back:    "/settings",
	}

	if planned.Count > 0 {
		a.Steps = []string{fmt.Sprintf("The value will change from %s to %s on all members immediately.",
			cmp.Or(change.From, "none"), next)}
	}
	if len(planned.Warnings) > 0 {
		a.Note = "Warning: " + strings.Join(planned.Warnings, ". Also, ") + "."
	}
	if planned.Count > 0 && p.Name == holdTime {
		a.Steps = append(a.Steps, r.describeHoldTime(change)...)
	}

	if planned.NeedsConsent {
		a.Consent = r.Status.Boundary.Name
		a.Command = mail.ShellCommand(a.Command, "--confirm", a.Consent)
	}

	a.commit = func(o api.Order) (string, error) {
		if planned.NeedsConsent && !strings.EqualFold(order.Consent, a.Consent) {
			return "", api.Conflictf("no changes made: to accept the loss, type %s", a.Consent)
		}
		order.Order = o
		_, err := send[api.Change](r, "/v1/parameters", order)
		return p.Name + " is now " + next + ".", err
	}
	return a, nil
}

// newValueField returns the input for a parameter: a list if it has few values, and otherwise a line of text.
func newValueField(p api.Parameter, value string) field {
	f := field{Name: "value", Label: "New value", Value: value, Type: "text", Optional: true, Placeholder: p.Default}
	f.Help = fmt.Sprintf("Allowed: %s. Default: %s%s.", p.Allowed, cmp.Or(p.Default, "none"), mail.Prefix("; in Exchange: ", p.Exchange))
	for _, choice := range p.Choices {
		f.Options = append(f.Options, option{Value: choice, Text: choice})
	}
	return f
}

// describeHoldTime estimates the size of the Safety Net with another hold time. It returns nil if the traffic is not known.
func (r *pageRequest) describeHoldTime(change api.ChangeItem) []string {
	coverage, _ := r.recentCoverage() // without it, the traffic is zero
	delivered := dailyBytes(r.moment, coverage.Items)
	if delivered == 0 {
		return nil
	}
	old, _ := mail.ParseDuration(change.From) // a member has written both values
	next, _ := mail.ParseDuration(change.To)
	span := max(min(24*time.Hour, old, r.Now.Sub(r.Status.Boundary.Created)), time.Second) // that the sum covers
	size := int64(float64(delivered) * next.Seconds() / span.Seconds())
	return []string{fmt.Sprintf("%s of mail was delivered in %s. At this rate, the Safety Net will hold about %s.",
		formatBytes(delivered), formatSpan(span), formatBytes(size))}
}
