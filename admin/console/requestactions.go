package console

import (
	"cmp"
	"fmt"
	"net/http"
	"net/url"
	"slices"
	"strconv"
	"strings"

	"mailraft/admin/api"
	"mailraft/internal/directory"
	"mailraft/internal/mail"
	"mailraft/internal/mail/ops"
	"mailraft/internal/phrase"
)

// This file builds the dialogs and API calls that create and change resubmit requests.

// planResubmitMessage plans resubmitting one delivered message, either to one
// recipient or, if the "recipient" form value is empty, to all of them. The
// helpdesk role may only resubmit to a single recipient, and defaults to the
// first. With "relayed", it's for the recipients that were relayed instead.
func (r *pageRequest) planResubmitMessage() (*action, error) {
	msg, _, err := r.findMessage()
	if err != nil {
		return nil, err
	}

	a := &action{
		Title:   "Resubmit this message",
		Example: "user deleted it by mistake",
		Command: phrase.ShellCommand("mailraft resubmit add", msg.ID.String()),
		back:    "/messages/" + msg.ID.String(),
	}
	if r.Form.Has("relayed") {
		a.Example = "the provider dropped it"
		a.Command += " --relayed"
		return a, r.completeResubmission(a, api.CreateResubmitRequest{IDs: []mail.ID{msg.ID}, Relayed: true})
	}

	var choices []option
	if !r.members.isHelpdesk() {
		choices = append(choices, option{Text: "all mailboxes that received it"})
	}
	// findMessage always fills in Detail.
	for _, recipient := range msg.Detail.Recipients {
		if recipient.State == api.StateDelivered {
			choices = append(choices, option{Value: recipient.Address, Text: recipient.Address})
		}
	}
	if len(choices) == 0 {
		return nil, api.Problemf(http.StatusUnprocessableEntity, "this message was not delivered to any mailbox")
	}

	to := cmp.Or(r.FormValue("recipient"), choices[0].Value)
	a.Fields = []field{{Name: "recipient", Label: "To", Value: to, Options: choices}}
	req := api.CreateResubmitRequest{IDs: []mail.ID{msg.ID}}
	if to != "" {
		a.Command = phrase.ShellCommand(a.Command, "--recipient", to)
		req.Recipients = []string{to}
	}

	return a, r.completeResubmission(a, req)
}

// planResubmitMailbox plans resubmitting the mail delivered to a mailbox or database.
func (r *pageRequest) planResubmitMailbox() (*action, error) {
	recipient, database := strings.TrimSpace(r.FormValue("recipient")), r.FormValue("database")
	a := &action{
		Title:   "Resubmit mail",
		Text:    "Redeliver mail that is still in the Safety Net. To restore a single message, search for it and resubmit it from its page.",
		Example: "user emptied the mailbox by mistake",
		Fields:  []field{{Name: "recipient", Label: "Mailbox", Value: recipient, Type: "email", Placeholder: "anna.berg@example.test"}},
		back:    "/requests",
	}
	a.Fields = append(a.Fields, r.periodFields("Delivered", "12h")...)

	if !r.members.isHelpdesk() {
		databases := []option{{Text: "any"}}
		for _, d := range r.Status.Databases {
			databases = append(databases, option{Value: d.Name, Text: d.Name})
		}
		a.Fields[0].Optional = true
		a.Fields = append(a.Fields, field{Name: "database", Label: "Database", Value: database, Options: databases})
	}
	a.Command = phrase.ShellCommand("mailraft resubmit add", flagsFor(a.Fields)...)

	req := api.CreateResubmitRequest{Database: database}
	if recipient != "" {
		req.Recipients = []string{recipient}
	}
	return a, r.completeResubmission(a, req)
}

// planResubmitRelayed plans sending mail to its next hops again.
func (r *pageRequest) planResubmitRelayed() (*action, error) {
	application := r.optionalField("application", "Application", "any")
	nextHop := r.optionalField("next-hop", "Next hop", "any, or one such as smtp://smtp.example.net:587")
	recipient := r.optionalField("recipient", "Recipient", "any")
	outcomes := []option{{"", "was relayed"}, {"true", "failed"}}
	outcome := field{Name: "bounced", Label: "Mail that", Value: r.FormValue("bounced"), Options: outcomes}
	period := r.periodFields("Sent", "1h")
	period[0].Optional, period[0].Placeholder = false, "" // relayed mail needs a start

	a := &action{
		Title:   "Resubmit relayed mail",
		Text:    "Send mail to its next hop again, for example after a provider has lost or rejected it.",
		Example: "the provider had an outage",
		Fields:  append([]field{application, nextHop, recipient}, period...),
		back:    "/requests",
	}
	a.Command = phrase.ShellCommand("mailraft resubmit add --relayed", flagsFor(a.Fields)...)
	a.Fields = append(a.Fields, outcome)

	req := api.CreateResubmitRequest{Relayed: true, Application: application.Value, NextHop: directory.Addr(nextHop.Value)}
	if recipient.Value != "" {
		req.Recipients = []string{recipient.Value}
	}
	if req.Bounced = outcome.Value == "true"; req.Bounced {
		a.Command += " --bounced"
	}
	return a, r.completeResubmission(a, req)
}

// optionalField returns a text input with the request's value.
func (r *pageRequest) optionalField(name, label, placeholder string) field {
	value := strings.TrimSpace(r.FormValue(name))
	return field{Name: name, Label: label, Value: value, Type: "text", Optional: true, Placeholder: placeholder}
}

// periodFields returns the inputs for a resubmission's start and end.
func (r *pageRequest) periodFields(verb, defaultStart string) []field {
	start := r.optionalField("start", verb+" since", "the oldest mail")
	start.Help = "Such as " + timeExamples + "."
	if !r.Form.Has("start") { // an empty value selects the oldest mail
		start.Value = defaultStart
	}
	return []field{start, r.optionalField("end", verb+" before", "now")}
}

const timeExamples = "20 minutes, 14:30, yesterday or 2026-12-18 15:00"

// flagsFor returns a command line flag and its value for each field that has one.
func flagsFor(fields []field) (args []string) {
	for _, f := range fields {
		if f.Value != "" {
			args = append(args, "--"+f.Name, f.Value)
		}
	}
	return args
}

// completeResubmission fills in a so that it creates the resubmit request req, for the
// period in a's fields, if any. It adds a field that asks whether to deliver duplicates.
// When showing the dialog, it also does a dry run to count the matching deliveries.
//
// The request only covers the mail that was previewed. Its version is the time of that
// preview, which ends the period and from which ages such as "12h" count back.
func (r *pageRequest) completeResubmission(a *action, req api.CreateResubmitRequest) (err error) {
	a.Button = "Resubmit"
	a.skipDryRun = true
	choice := r.addDuplicateChoice(a, req.Relayed)
	if req.AllowDuplicates = choice == "true"; req.AllowDuplicates {
		a.Command += " --allow-duplicates"
	}
	if req.Relayed {
		a.Danger, req.Confirm = true, r.confirmation()
		r.requireConfirmation(a)
	}

	previewed, _ := strconv.ParseInt(r.PostFormValue("as_of"), 10, 64) // zero if there was no preview
	if req.Start, req.End, err = parsePeriod(a.Fields, r.clock, mail.Time(previewed)); err != nil {
		return err
	}
	a.commit = func(common api.ChangeRequest) (string, error) {
		if choice == "" {
			return "", api.BadRequestf("choose whether to skip messages that the user still has or deleted recently")
		}
		req.ChangeRequest = common
		added, err := send[api.AddedRequest](r, "/v1/requests", req)
		return "Request " + added.ID + " was created.", err
	}

	if !r.isPreview() {
		return nil
	}
	// There's nothing to count until the user has selected some mail.
	if len(req.IDs) == 0 && len(req.Recipients) == 0 && req.Database == "" && !req.Relayed {
		a.Steps = []string{"Enter an address to see how many messages match."}
		return nil
	}

	req.DryRun = true
	planned, err := send[api.AddedRequest](r, "/v1/requests", req)
	if err != nil {
		return err
	}
	a.AsOf, a.Steps = int64(planned.Time), []string{describePlan(planned.Plan, "")}
	if n := planned.Plan.Deliveries(); n > 0 {
		a.Button = "Resubmit " + countDeliveries(n)
		if !req.Relayed {
			a.Steps = append(a.Steps, describeDuplicateChoice(choice))
		}
	}
	return nil
}

// parsePeriod parses the fields named "start" and "end". Unless previewed is zero, the
// period is the one that they meant at that time.
func parsePeriod(fields []field, c clock, previewed mail.Time) (start, end api.Moment, err error) {
	parse := func(name string, edge api.Edge) (m api.Moment, err error) {
		i := slices.IndexFunc(fields, func(f field) bool { return f.Name == name })
		if i < 0 {
			return m, nil
		}
		if m, err = api.ParseLocalMoment(fields[i].Value, cmp.Or(previewed, c.Now).Std().In(c.zone), edge); err != nil {
			return m, fieldError{name: name, error: api.BadRequestf("%q is not a time; use one such as %s", fields[i].Value, timeExamples)}
		}
		return m, nil
	}

	start, startErr := parse("start", api.EdgeStart)
	end, endErr := parse("end", api.EdgeEnd)
	if from := start.Resolve(c.Now); from > c.Now {
		startErr = fieldError{name: "start", error: api.BadRequestf("%s is in the future", c.Minute(from).Full)}
	}
	if api.CheckInterval(start, end, c.Now) != nil {
		endErr = fieldError{name: "end", error: api.BadRequestf("this is not after the start")}
	}
	if previewed != 0 {
		last := previewed + 1 // the end is exclusive
		start, end = api.MomentAt(start.Resolve(previewed)), api.MomentAt(min(cmp.Or(end.Resolve(previewed), last), last))
	}
	return start, end, cmp.Or(startErr, endErr)
}

// addDuplicateChoice adds the field "allow_duplicates" to a, and returns its value.
func (r *pageRequest) addDuplicateChoice(a *action, isRelayed bool) string {
	f := field{
		Name:    "allow_duplicates",
		Label:   "If the user still has a message, or deleted it recently",
		Value:   r.FormValue("allow_duplicates"),
		Options: []option{{"false", "skip it"}, {"true", "deliver it again (restores deleted mail)"}},
	}
	if isRelayed {
		f.Label, f.Options[1].Text = "If a message was resubmitted before", "send it once more"
	}

	// The helpdesk mostly restores deleted mail, so neither default would be
	// safe. Skipping restores nothing, and delivering duplicates the rest.
	if r.members.isHelpdesk() {
		f.Options = append([]option{{Text: "choose…"}}, f.Options...)
	} else {
		f.Value = cmp.Or(f.Value, "false")
	}
	a.Fields = append(a.Fields, f)
	return f.Value
}

// describePlan says how much p would resubmit. since follows the count.
func describePlan(p *api.Plan, since string) string {
	switch n := p.Deliveries(); {
	case n > p.Total.Sent: // some have to wait, so we can't tell how long it takes
		return fmt.Sprintf("%s%s will be resubmitted.", countDeliveries(n), since)
	case n > 0:
		return fmt.Sprintf("%s%s will be resubmitted (%s, taking %s).",
			countDeliveries(n), since, api.FormatBytes(p.Total.Bytes), formatAbout(p.Duration))
	case p.Total.Matched > 0:
		return fmt.Sprintf("%s%s matched, but nothing will be resubmitted.", countDeliveries(p.Total.Matched), since)
	case p.Partial:
		return "Nothing has matched so far."
	}
	return "Nothing matches, so nothing will be resubmitted."
}

// describeDuplicateChoice returns the drawback of an "allow_duplicates" form
// value, or of both values if choice is empty. Skipping isn't harmless, because
// the check also finds deleted mail in a folder that the user can't see.
func describeDuplicateChoice(choice string) string {
	const duplicated = "Any of these messages that the user still has will appear twice."
	const skipped = "Deleted mail will not come back if it is still in Trash or the hidden " + mail.ExpungedFolder + " folder."
	switch choice {
	case "":
		return "With “skip it”: " + skipped + " With “deliver it again”: " + duplicated
	case "true":
		return duplicated
	}
	return skipped + " To restore it, choose “deliver it again”."
}

// planRequestChange plans suspending, resuming or canceling a resubmit request.
func (r *pageRequest) planRequestChange() (*action, error) {
	id := r.PathValue("id")
	op := r.pathOp()
	request, err := read[api.OneRequest](r, readTimeout, "/v1/requests/"+url.PathEscape(id), nil)
	if err != nil {
		return nil, err
	}

	a := &action{
		reasonOptional: op != ops.Cancel,
		Command:        phrase.ShellCommand("mailraft resubmit", string(op), id),
		back:           "/requests/" + id,
	}
	success := "Request " + id
	switch op {
	case ops.Suspend:
		a.Title = "Suspend request " + id
		a.Button = "Suspend"
		success += " suspended."
	case ops.Resume:
		a.Title = "Resume request " + id
		a.Button = "Resume"
		success += " resumed."
	case ops.Cancel:
		a.Title = "Cancel request " + id
		a.Button = "Cancel request"
		a.Example = "the old copy is back"
		a.Danger = true
		success += " canceled."
		// The member warns about the deliveries that haven't been queued.
		total := request.Total
		a.Steps = []string{
			fmt.Sprintf("The request is %s done, and will resubmit nothing more.", request.Percent()),
			countDeliveries(max(total.Sent-total.Delivered-total.Failed, 0)) + " already in progress will continue.",
		}
		if request.Database != "" {
			a.Steps = append(a.Steps, request.Database+" may be left without mail delivered since "+request.Start.String()+".")
		}
	default:
		return nil, errNoSuchPage
	}

	// Canceling can also dismiss a warning and let unrestored mail expire.
	path := "/v1/requests/" + string(op)
	req := api.UpdateResubmitRequest{IDs: []string{id}, Confirm: r.confirmation(), DryRun: true}
	planned, err := send[api.Change](r, path, req)
	if err != nil {
		return nil, err
	}
	if planned.NeedsConfirmation {
		r.requireConfirmation(a)
	}

	a.commit, a.skipDryRun = r.newCommitFunc(path, &req, success), planned.Count > 0 // otherwise it explains why
	return a, nil
}
