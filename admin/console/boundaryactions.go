package console

import (
	"cmp"
	"fmt"
	"net/url"
	"strconv"

	"mailraft/admin/api"
	"mailraft/internal/mail"
	"mailraft/internal/mail/ops"
)

// This file plans the dialogs that change the boundary itself: the activation of another copy of a mailbox
// database (a failover by hand), and the draining of a member for maintenance. action.go runs the dialogs.

// throughOptions are the times up to which an administrator may say that a copy is complete. Mail that was
// delivered after this time is sent to the copy again.
var throughOptions = []option{
	{"", "the time reported by replication"},
	{"1h", "1 hour ago"},
	{"12h", "12 hours ago"},
	{"1d", "1 day ago"},
	{"2d", "2 days ago (resubmit everything)"},
}

// planActivation activates another copy of a database. The form contains the copy that was active in the preview,
// so that the activation fails if another copy was activated meanwhile.
func (r *pageRequest) planActivation() (*action, error) {
	name := r.PathValue("name")
	d := r.Status.FindDatabase(name)
	if d == nil {
		return nil, api.NotFoundf("database %s not found", name)
	}

	copy := r.FormValue("copy")
	target := d.FindCopy(copy)
	if target.Name == "" {
		return nil, api.NotFoundf("database %s has no copy %s", name, copy)
	}

	through := r.FormValue("through")
	dataThrough, err := api.ParseMoment(through)
	if err != nil {
		return nil, api.BadRequestf("%v", err)
	}
	order := api.ActivateOrder{
		Copy:           copy,
		DataThrough:    dataThrough,
		From:           cmp.Or(r.FormValue("from"), d.Active),
		FromActivation: d.Activation,
	}
	if text := r.FormValue("from_activation"); text != "" {
		if order.FromActivation, err = strconv.ParseUint(text, 10, 64); err != nil {
			return nil, api.BadRequestf("from_activation: %v", err)
		}
	}

	a := &action{
		Title:   fmt.Sprintf("Activate copy %s of %s", copy, name),
		Text:    "Currently active: copy " + d.Active,
		Button:  "Activate copy " + copy,
		Example: "replacing a disk in the mailbox server",
		Command: mail.ShellCommand("mailraft database activate", name, "--copy", copy),
		Fields: []field{
			{Name: "through", Label: "Copy " + copy + " is in sync as of", Value: through, Options: throughOptions},
			{Name: "copy", Value: copy},
			{Name: "from", Value: d.Active},
			{Name: "from_activation", Value: strconv.FormatUint(d.Activation, 10)},
		},
		back: "/databases",
	}

	if through != "" {
		a.Command = mail.ShellCommand(a.Command, "--data-through", through)
	}
	if replication := target.Replication; replication != nil && replication.Stale {
		a.Note = fmt.Sprintf("Copy %s is stale: %s.", copy, replication.Describe(r.Now))
	}
	if target.IsDead() {
		a.Danger = true
		a.Note = fmt.Sprintf("Copy %s has failed. If you activate it, mail for %s will be queued until it recovers.", copy, name)
	}

	path := "/v1/databases/" + url.PathEscape(name) + "/activate"
	a.commit = func(o api.Order) (string, error) {
		order.Order = o
		done, err := send[api.Activation](r, path, order)
		text := fmt.Sprintf("Copy %s of %s is active.", copy, name)
		if done.Request != "" {
			text += " Request " + done.Request + " is resubmitting the missing mail."
		}
		return text, err
	}

	if !r.isPreview() {
		return a, nil
	}

	// The preview shows what a dry run would send again.
	order.DryRun = true
	planned, err := send[api.Activation](r, path, order)
	if err != nil {
		return nil, err
	}
	a.Steps = append([]string{fmt.Sprintf("New mail for %s will go to copy %s at %s.", name, copy, target.Addr)},
		describeResending(r.moment, &planned)...)

	coverage, err := r.recentCoverage()
	for _, held := range coverage.Items {
		if held.Database == name {
			a.Picture = new(drawBars(r.moment, &held, planned.Start, barsLow))
		}
	}
	return a, err
}

// describeResending says which mail a planned activation sends again from the Safety Net, which keeps delivered mail.
func describeResending(m moment, planned *api.Activation) []string {
	since := m.Minute(planned.Start).Text
	p := planned.Plan
	if p == nil || p.Total.Sent == 0 {
		return []string{
			"Nothing will be resubmitted because the Safety Net has no deliveries since " + since + ".",
			"The mailboxes were not checked for older mail.",
		}
	}
	return []string{
		fmt.Sprintf("%s since %s will be resubmitted (%s, taking %s).",
			countDeliveries(p.Total.Sent), since, formatBytes(p.Total.Bytes), formatAbout(p.Duration)),
		"Mail that is already in a mailbox may appear twice unless the server detects duplicates.",
	}
}

// planMember drains a member, or returns it to service.
func (r *pageRequest) planMember() (*action, error) {
	name := r.PathValue("name")
	op := r.pathOp()
	a := &action{back: "/", Command: mail.ShellCommand("mailraft boundary", string(op), name)}
	done := ""

	switch op {
	case ops.Drain:
		a.Title = "Drain " + name
		a.Button = a.Title
		a.Example = "kernel update"
		done = name + " is being drained."
		a.Steps = []string{
			name + " will stop accepting mail. Clients will use the other members.",
			"The other members will take over its queued messages within seconds.",
			"It will remain a member, and will accept mail again when you return it to service.",
		}
		switch r.Status.Boundary.Tolerance { // how many more members may fail
		case 0:
			a.Danger = true
			a.Note = "Another member is already down. If you also stop " + name + ", mail flow may stop until one of them is back up."
		case 1:
			a.Note = "While " + name + " is stopped, the cluster cannot tolerate another failure."
		}
	case ops.Undrain:
		a.Title = "Return " + name + " to service"
		a.Button = "Return to service"
		a.Example = "kernel update finished"
		done = name + " is back in service."
		a.Steps = []string{name + " will resume accepting and delivering mail."}
	default:
		return nil, errNoSuchPage
	}

	a.commit = r.commitChange("/v1/members/"+url.PathEscape(name)+"/"+string(op), &api.MemberOrder{}, done)
	if r.isPreview() { // the member refuses to drain if the other members could not accept mail
		_, err := a.commit(api.Order{DryRun: true})
		return a, err
	}
	return a, nil
}
