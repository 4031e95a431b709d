package admin

import (
	"cmp"
	"net/http"
	"slices"
	"strings"
	"time"

	"mailraft/admin/api"
	planner "mailraft/admin/directory"
	"mailraft/fsm/command"
	"mailraft/fsm/tables"
	"mailraft/internal/mail"

	"github.com/dustin/go-humanize/english"
)

// importDirectory imports parameters, databases, next hops, domains, mailboxes
// and groups from a document.
//
// If req.Source is set, the document is an address list from another system.
// Such an import usually runs unattended from a timer, where nobody would see
// an error. If one fails, even in part, we store the reason, and "mailraft
// check" reports it until an import from that source succeeds.
func importDirectory(c *call, req api.ImportRequest) (change api.Change, err error) {
	if err := c.openCaughtUpView(); err != nil {
		return change, err
	}

	// Look up the source now, because commit closes the view.
	isSameSource := func(rejection tables.RejectedImport) bool { return rejection.Source == req.Source }
	wasRejected := slices.ContainsFunc(slices.Collect(c.view.RejectedImports()), isSameSource)

	p := &plan{call: c}
	skippedForwards, err := planImport(p, req)
	if err == nil {
		change, err = p.commit()
	}

	rejection := tables.RejectedImport{Source: req.Source, By: req.By}
	switch {
	case req.DryRun || req.Source == "":
		return change, err
	case err == nil && len(skippedForwards) > 0:
		rejection.Text = "it was applied except for " + english.Plural(len(skippedForwards), "entry", "entries") + ": " +
			mail.Truncate(strings.Join(skippedForwards, ". Also "), maxRejectionBytes)
	case err == nil && !wasRejected:
		return change, nil
	case err == nil: // an empty Text clears the stored rejection
	case wasRejected || problemFromError(err).Forceable || hasImported(c, req.Source):
		rejection.Text = describeImportFailure(problemFromError(err))
	default: // a mistyped file name would raise a warning that no import clears
		return change, err
	}

	_, proposeErr := c.propose(command.KindDirectory, command.Directory{RejectedImports: []tables.RejectedImport{rejection}})
	return change, cmp.Or(err, proposeErr)
}

// hasImported reports whether the directory has addresses from source.
func hasImported(c *call, source string) bool {
	c.openView()
	return planner.CountImported(c.view, source) > 0
}

// These limit how long a stalled client can hold up the other imports.
const (
	importReadTimeout  = 5 * time.Minute
	importWriteTimeout = time.Hour // includes committing the changes
)

// queueLarge returns rt, changed so that requests of at least minBytes, or of
// unknown length, run one at a time on this member. They wait before their body
// is read, since [api.MaxObjects] only leaves enough memory for one.
func queueLarge(rt route, minBytes int64) route {
	handler := rt.handler
	rt.handler = func(c *call) error {
		if c.r.ContentLength >= 0 && c.r.ContentLength < minBytes {
			return handler(c)
		}

		select {
		case c.importSlot <- struct{}{}:
			defer func() { <-c.importSlot }()
		case <-time.After(importReadTimeout):
			return api.Unavailablef("another import is still running on this member; try again later")
		case <-c.running.Done():
			return api.Unavailablef("this member is stopping")
		}

		conn := http.NewResponseController(c.w)
		_ = conn.SetReadDeadline(time.Now().Add(importReadTimeout)) // fails only if the connection is closed
		_ = conn.SetWriteDeadline(time.Now().Add(importWriteTimeout))
		return handler(c)
	}
	return rt
}

// describeImportFailure returns problem's first reason, followed by advice.
func describeImportFailure(problem *api.Problem) string {
	text := problem.Text
	if len(problem.Objects) > 0 {
		text = problem.Objects[0].Text
	}
	text = mail.Truncate(text, maxRejectionBytes)
	if more := len(problem.Objects) - 1; more > 0 {
		text += " (and " + english.Plural(more, "more reason", "") + ")"
	}
	if problem.Forceable {
		return text + "; if the file is correct, import it with --force"
	}
	return text + "; check the import's output, fix the cause and run it again"
}

// maxRejectionBytes limits the length of the reason stored for a rejected import.
const maxRejectionBytes = 500

// planImport plans to add the objects in a document and update any that differ.
//
// If req has a source, the document is that source's current address list, and
// addresses it no longer lists are removed unless someone else also added them.
// Otherwise, the document contains the cluster's settings, as written by
// exportDirectory. For skippedForwards, see [planner.Result].
func planImport(p *plan, req api.ImportRequest) (skippedForwards []string, err error) {
	if req.Unreadable {
		return nil, api.BadRequestf("the file cannot be read or has errors")
	}
	if req.Prune && req.Source != "" {
		return nil, api.BadRequestf("--prune only applies to the output of \"directory export\" and cannot be combined with --source")
	}

	opts := planner.Options{
		Force:    req.Force,
		Confirm:  p.confirmation(req.Confirm),
		Reason:   req.Reason,
		Database: req.Database,
		Declared: req.Document.Domains,
		Source: planner.Source{
			Name:            req.Source,
			ListsRecipients: req.ListsRecipients,
			SkipForeign:     req.SkipForeign,
			Skipped:         req.Skipped,
		},
	}
	if req.Source == "" {
		var warnings []string
		opts.Remove, warnings = planner.FindSurplus(p.view, req.Document, req.Prune)
		p.Warn(warnings...)
	}

	result, err := planner.Plan(p.plannerInput(p.ctx, p.view), req.Document, opts)
	p.Extend(&result.Plan)
	return result.SkippedForwards, err
}
