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
	"mailraft/internal/phrase"
)

// This file implements the Settings page, which lists the cluster's parameters,
// and the dialog for changing one. A bad value can delete mail immediately, so
// the dialog shows the result of a dry run and requires the same confirmation
// as the command line.

// holdTimeParameter names the parameter that sets how long the Safety Net
// retains delivered mail.
const holdTimeParameter = "safety-net-hold-time"

// topic is a section of related parameters on the Settings page.
type topic struct {
	Title    string
	names    []string // parameters that belong to this topic
	Settings []setting
}

var topics = []topic{
	{Title: "Safety Net and failover", names: []string{holdTimeParameter, "unresponsive-primary-timeout", "shadow-resubmit-recipients",
		"failover-after", "host-failover-after", "replication-slack", "resubmit-rate", "request-retention"}},
	{Title: "Delivery", names: []string{"message-expiration-timeout", "delay-notification-timeout", "message-size-max", "retry-schedule",
		"notification-next-hop"}},
	{Title: "Redundancy", names: []string{"shadow-redundancy-enabled", "shadow-message-preference",
		"reject-message-on-shadow-failure", "shadow-heartbeat-frequency", "shadow-resubmit-time-span", "commit-timeout", "min-voters"}},
	{Title: "Tracking and alerts"}, // catch-all, including parameters added in newer versions
}

// setting is a parameter and its most recent change. Change and Changed are
// zero if the cluster's events, which are kept for up to a year, don't include
// one.
type setting struct {
	api.Parameter
	Change  api.BoundaryEvent
	Changed *timeText
}

type settingsPage struct {
	snapshot
	Topics []topic
}

func (r *pageRequest) loadSettings() (view, error) {
	p := settingsPage{snapshot: r.snapshot, Topics: slices.Clone(topics)}
	v := view{Page: "settings", Title: "Settings", Template: "settings", Regions: []string{"topics"}, Interval: 2 * time.Second, Data: &p}

	parameters, err := read[api.List[api.Parameter]](r, readTimeout, "/v1/parameters", nil)
	if err != nil {
		return v, err
	}
	q := url.Values{"object": {string(ops.Parameter)}}
	// An error here is returned at the end, and fails the whole page.
	changes, err := read[api.List[api.BoundaryEvent]](r, searchTimeout, "/v1/events", q)

	for _, parameter := range parameters.Items {
		s := setting{Parameter: parameter}
		for _, e := range changes.Items { // newest first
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

// planSetting plans a change to one parameter. It repeats the dry run when
// committing, because a value that was safe during the preview may need
// confirmation by now.
func (r *pageRequest) planSetting() (*action, error) {
	found, err := read[api.List[api.Parameter]](r, readTimeout, "/v1/parameters", url.Values{"name": {r.PathValue("name")}})
	if err != nil {
		return nil, err
	}
	p := found.Items[0] // never empty, since the member rejects unknown names
	value := strings.TrimSpace(r.FormValue("value"))
	if !r.Form.Has("value") {
		value = p.Value
	}

	req := api.ParameterRequest{
		DryRun:  true,
		Set:     map[string]string{p.Name: value},
		Confirm: r.confirmation(),
	}
	a := &action{
		Title:   "Change " + p.Name,
		Text:    strings.ToUpper(p.Doc[:1]) + p.Doc[1:] + ".",
		Fields:  []field{newValueField(p, value)},
		Button:  "Save",
		Example: "ticket 1234",
		Command: phrase.ShellCommand("mailraft config set", p.Name+"="+value),
		back:    "/settings",

		skipDryRun: true,
	}

	planned, err := send[api.Change](r, "/v1/parameters", req)
	if err != nil {
		return a, err
	}

	// The parameter has an item even if its value is unchanged, in which case
	// planned.Count is zero.
	change := planned.Items[0]
	newValue := cmp.Or(change.To, "none")
	a.Command = phrase.ShellCommand("mailraft config set", p.Name+"="+change.To)
	a.Danger = planned.NeedsConfirmation
	a.Steps = []string{"The value is already " + newValue + ", so nothing will change."}
	if planned.Count > 0 {
		a.Steps = []string{fmt.Sprintf("The value will change from %s to %s on all members immediately.",
			cmp.Or(change.From, "none"), newValue)}
	}
	if planned.Count > 0 && p.Name == holdTimeParameter {
		a.Steps = append(a.Steps, r.describeHoldTime(change)...)
	}

	if planned.NeedsConfirmation { // the new value would delete or bounce mail at once
		r.requireConfirmation(a)
	}

	a.commit = func(common api.ChangeRequest) (string, error) {
		req.ChangeRequest = common
		_, err := send[api.Change](r, "/v1/parameters", req)
		return p.Name + " is now " + newValue + ".", err
	}
	return a, nil
}

// newValueField returns the input for a parameter's value: a drop-down list if
// it has fixed choices, or a text box otherwise. An empty value restores the
// default.
func newValueField(p api.Parameter, value string) field {
	f := field{Name: "value", Label: "New value", Value: value, Type: "text", Optional: true, Placeholder: p.Default}
	f.Help = fmt.Sprintf("Allowed: %s. Default: %s%s.", p.Allowed, cmp.Or(p.Default, "none"), phrase.Prefix("; in Exchange: ", p.Exchange))
	for _, choice := range p.Choices {
		f.Options = append(f.Options, option{Value: choice, Text: choice})
	}
	return f
}

// describeHoldTime returns a dialog step that estimates the Safety Net's size
// under the new hold time, based on the deliveries that it holds now. It
// returns nil if there are no recent ones.
func (r *pageRequest) describeHoldTime(change api.ChangeItem) []string {
	coverage, _ := r.cachedCoverage() // treat an error as an empty Safety Net
	delivered := dailyBytes(r.snapshot, coverage.Items)
	if delivered == 0 {
		return nil
	}
	oldHold, _ := mail.ParseDuration(change.From) // both values were formatted by a member, so they're valid
	newHold, _ := mail.ParseDuration(change.To)
	// delivered covers the last 24 hours, or less if the cluster is younger
	// than that or the old hold time has already discarded some of the mail.
	span := max(min(24*time.Hour, oldHold, r.Now.Sub(r.Status.Boundary.Created)), time.Second)
	size := int64(float64(delivered) * newHold.Seconds() / span.Seconds())
	return []string{fmt.Sprintf("%s of mail was delivered in %s. At this rate, the Safety Net will hold about %s.",
		api.FormatBytes(delivered), formatSpan(span), api.FormatBytes(size))}
}
