package console

import (
	"errors"
	"net/http"
	"slices"
	"strings"

	"mailraft/admin/api"
	"mailraft/internal/phrase"
)

// This file shows an action's preview, or the reason why there can't be one.

// dialog is the template data for an action's confirmation dialog.
type dialog struct {
	*action
	snapshot
	Path                string // URL that the form posts to
	Reason, ReasonError string
	Warnings            []string
	Version             string // see dryRun.version
	IsInvalid           bool   // Error or one of the fields says why
	Error               string // a mistake that we can't attribute to one field
}

// FullCommand returns the equivalent command line, including the reason if one
// was given.
func (d *dialog) FullCommand() string {
	if d.Reason == "" {
		return d.Command
	}
	return phrase.ShellCommand(d.Command, "--reason", d.Reason)
}

// fieldError is a mistake in the form field with the given name.
type fieldError struct {
	name string
	error
}

func (e fieldError) Unwrap() error { return e.error }

// loadDialog returns a loader for the confirmation dialog of plan's action. If a value
// is invalid, the dialog shows that beside its field, and has no preview.
func loadDialog(plan planner) loader {
	return func(r *pageRequest) (view, error) {
		a, err := r.preview(plan)
		code := errorStatus(err)
		isInvalid := a != nil && a.HasChoices() && code < http.StatusInternalServerError && code != http.StatusForbidden
		if err != nil && !isInvalid {
			return view{Dialog: true}, err
		}

		d := &dialog{action: a, snapshot: r.snapshot, Path: r.URL.RequestURI(), Reason: r.FormValue("reason"), IsInvalid: isInvalid}
		if err := checkReasonLength(d.Reason); err != nil {
			d.ReasonError = err.Error()
		}
		d.Warnings, d.Version = r.last.Warnings, r.last.version(a)
		if isInvalid {
			a.Steps, d.Warnings = nil, nil
			if i := faultyField(a.Fields, err); i >= 0 {
				a.Fields[i].Error = err.Error()
			} else {
				d.Error = err.Error()
			}
		}
		return view{Title: a.Title, Template: "dialog", Dialog: true, Data: d}, nil
	}
}

// preview plans an action and does its dry run. With an error, it may still return
// the action, so that the user can correct its fields.
func (r *pageRequest) preview(plan planner) (*action, error) {
	if err := r.ParseForm(); err != nil {
		return nil, api.BadRequestf("%v", err)
	}

	a, err := plan(r)
	if err == nil && !a.skipDryRun {
		_, err = a.commit(api.ChangeRequest{DryRun: true})
	}
	return a, err
}

// faultyField returns the index of the field that err is about, or -1. Members don't
// say, so for their errors we only know if there's a single editable field.
func faultyField(fields []field, err error) int {
	if e, ok := errors.AsType[fieldError](err); ok {
		return slices.IndexFunc(fields, func(f field) bool { return f.Name == e.name })
	}
	i := slices.IndexFunc(fields, field.isEditable)
	if slices.ContainsFunc(fields[i+1:], field.isEditable) {
		return -1
	}
	return i
}

// checkReasonLength rejects a reason that a member would truncate. The limit is in
// bytes, so it allows fewer letters in some scripts.
func checkReasonLength(reason string) error {
	const maxBytes = 300
	if reason = strings.TrimSpace(reason); len(reason) <= maxBytes {
		return nil
	}
	excess := len([]rune(reason)) - len([]rune(strings.ToValidUTF8(reason[:maxBytes], "")))
	return api.BadRequestf("the reason is too long; remove %s", countOf(excess, "character"))
}
