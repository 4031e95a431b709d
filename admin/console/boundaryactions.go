package console

import (
	"cmp"
	"fmt"
	"net/url"
	"strconv"

	"mailraft/admin/api"
	"mailraft/internal/mail/ops"
	"mailraft/internal/phrase"
)

// This file builds the confirmation dialogs and API calls for changes to the
// cluster itself: manually activating another copy of a mailbox database, and
// draining a member for maintenance.

// planActivation plans making another copy of a database the active one.
//
// The hidden form fields "from" and "from_activation" record the active copy
// and the activation number at the time of the preview. They come back with the
// POST, so the change fails if another activation has happened since.
func (r *pageRequest) planActivation() (*action, error) {
	name := r.PathValue("name")
	d := r.Status.LookupDatabase(name)
	if d == nil {
		return nil, api.NotFoundf("database %s not found", name)
	}

	copy := r.FormValue("copy")
	target := d.LookupCopy(copy)
	if target.Name == "" {
		return nil, api.NotFoundf("database %s has no copy %s", name, copy)
	}

	req := api.ActivateRequest{
		Copy:           copy,
		From:           cmp.Or(r.FormValue("from"), d.Active),
		FromActivation: d.Activation,
	}
	if text := r.FormValue("from_activation"); text != "" {
		var err error
		if req.FromActivation, err = strconv.ParseUint(text, 10, 64); err != nil {
			return nil, api.BadRequestf("from_activation: %v", err)
		}
	}

	a := &action{
		Title:   fmt.Sprintf("Activate copy %s of %s", copy, name),
		Text:    "Currently active: copy " + d.Active + ". To resubmit from another time, run the command below with --data-through.",
		Button:  "Activate copy " + copy,
		Example: "replacing a disk in the mailbox server",
		Command: phrase.ShellCommand("mailraft database activate", name, "--copy", copy),
		Fields: []field{
			// These are hidden, because they have neither a Type nor Options.
			{Name: "copy", Value: copy},
			{Name: "from", Value: d.Active},
			{Name: "from_activation", Value: strconv.FormatUint(d.Activation, 10)},
		},
		back:       "/databases",
		skipDryRun: true,
	}

	path := "/v1/databases/" + url.PathEscape(name) + "/activate"
	a.commit = func(common api.ChangeRequest) (string, error) {
		req.ChangeRequest = common
		resp, err := send[api.Activation](r, path, req)
		text := fmt.Sprintf("Copy %s of %s is active.", copy, name)
		if resp.Request != "" {
			text += " Request " + resp.Request + " is resubmitting the missing mail."
		}
		return text, err
	}

	if !r.isPreview() {
		return a, nil
	}

	// Do a dry run to preview the resubmission.
	req.DryRun = true
	planned, err := send[api.Activation](r, path, req)
	if err != nil {
		return nil, err
	}
	if planned.CancelsFailback { // a reboot has moved users here since the page was loaded
		a.Steps = []string{"Copy " + copy + " is already active. Users will stay on it instead of failing back."}
		return a, nil
	}

	a.Danger = len(r.last.Warnings) > 0
	a.Steps = append([]string{fmt.Sprintf("New mail for %s will go to copy %s at %s.", name, copy, target.Addr)},
		describeResubmission(r.snapshot, &planned)...)
	return a, nil
}

// describeResubmission returns the dialog steps that explain what a planned
// activation would resubmit from the Safety Net.
func describeResubmission(snap snapshot, planned *api.Activation) []string {
	since := snap.Minute(planned.Start).Text
	if plan := planned.Plan; plan != nil && plan.Total.Matched+plan.Deliveries() > 0 {
		return []string{describePlan(plan, " since "+since)}
	}
	return []string{
		"Nothing will be resubmitted because the Safety Net has no deliveries since " + since + ".",
		"The mailboxes were not checked for older mail.",
	}
}

// planMember plans draining a member or returning it to service, depending on
// the operation in the URL.
func (r *pageRequest) planMember() (*action, error) {
	name := r.PathValue("name")
	op := r.pathOp()
	a := &action{back: "/", Command: phrase.ShellCommand("mailraft boundary", string(op), name)}
	success := ""

	switch op {
	case ops.Drain:
		a.Title = "Drain " + name
		a.Button = a.Title
		a.Example = "kernel update"
		success = name + " is being drained."
		a.Steps = []string{
			name + " will stop accepting mail. Clients will use the other members.",
			"The other members will take over its queued messages within seconds.",
			"It will remain a member, and will accept mail again when you return it to service.",
		}
		a.Danger = r.Status.Boundary.Tolerance == 0
	case ops.Undrain:
		a.Title = "Return " + name + " to service"
		a.Button = "Return to service"
		a.Example = "kernel update finished"
		success = name + " is back in service."
		a.Steps = []string{name + " will resume accepting and delivering mail."}
	default:
		return nil, errNoSuchPage
	}

	a.commit = r.newCommitFunc("/v1/members/"+url.PathEscape(name)+"/"+string(op), &api.MemberRequest{}, success)
	return a, nil
}
