package admin

import (
	"cmp"
	"fmt"
	"slices"

	"mailraft/admin/api"
	"mailraft/admin/planning"
	"mailraft/admin/view"
	"mailraft/fsm/command"
	"mailraft/fsm/safetynet"
	"mailraft/fsm/tables"
	"mailraft/internal/mail"
	"mailraft/internal/mail/ops"

	"github.com/dustin/go-humanize/english"
)

// This file purges messages from the Safety Net. Purging lets an administrator
// free disk space early, for example after a mail flood. Purged mail can't be
// resubmitted, so the administrator must confirm a purge by giving the
// cluster's name.

// planPurge plans deleting the selected messages from the Safety Net. Messages
// that have to be kept, for example because an open resubmit request needs
// them, are reported as skipped.
//
// During a database's outage, its mail may be retained past the hold time. If
// req.Retained names a database, we select only the messages that are retained
// solely for that database, and never ones that users may still be missing.
func planPurge(p *plan, req api.PurgeRequest) error {
	filter, err := api.ParseFilter(p.query)
	if err != nil {
		return err
	}
	if filter.Client == "" && filter.Sender == "" && req.Retained == "" {
		return api.BadRequestf("nothing selected; use --client, --sender or --retained")
	}

	filter.Database, filter.IDs = cmp.Or(req.Retained, filter.Database), view.WithPieces(p.view, filter.IDs...)
	filter.States = []api.State{api.StateAll} // include queued messages, so they're reported as skipped
	selection, err := p.newChangeSelection(filter)
	if err != nil {
		return err
	}
	// A filter for anna@ must not purge the mail for anna+shop@.
	selection.Subaddresses = false

	openResubmits := slices.Collect(p.view.OpenRequests())
	var ids []mail.ID
	var kept []api.ChangeItem
	var bytes int64
	isUnrestored, unrestored := safetynet.UnrestoredFilter(p.view.Tables, p.now), 0
	for m := range selection.Messages() {
		if req.Retained != "" && (!isRetainedOnlyFor(m, req.Retained) || isUnrestored(m)) {
			continue
		}

		item := newItem(ops.Message, m.ID.String(), ops.Purge)
		if reason, isKept := safetynet.KeepReason(p.view.Tables, m, openResubmits); isKept {
			kept = append(kept, skipItem(item, reason))
			continue
		}
		p.AddItems(item)
		ids = append(ids, m.ID)
		// This is only an estimate of the space freed. It's the amount that
		// counts against the client that sent the message, so it includes an
		// overhead per recipient, and is zero for mail that the cluster
		// generated or that shares another message's content.
		bytes += m.ChargedBytes()
		if isUnrestored(m) {
			unrestored++
		}
	}

	// Split the purge into steps, limiting the messages and recipients in each
	// log entry. A step's ItemsEnd is the index in p.Items just past its last
	// message, and tells commit which items to record in the audit trail with
	// that step. This relies on p.Items matching ids one for one, so the
	// skipped items must be added afterward.
	done := 0
	for _, batch := range p.view.Batches(ids, idsPerEntry) {
		done += len(batch)
		p.Steps = append(p.Steps, planning.Step{Kind: command.KindPurge, Body: command.Purge{IDs: batch}, ItemsEnd: done})
	}
	p.AddItems(kept...)

	if len(ids) == 0 {
		return nil
	}
	loss := fmt.Sprintf("this change deletes %s (%s) from the Safety Net; purged mail cannot be resubmitted after a failover",
		english.Plural(len(ids), "message", ""), api.FormatBytes(bytes))
	if unrestored > 0 {
		loss += fmt.Sprintf("; users are still missing %d of them after a failover", unrestored)
	}
	return p.RequireConfirmation(p.view, p.confirmation(req.Confirm), loss)
}

// isRetainedOnlyFor reports whether m is in the Safety Net solely because of
// deliveries to database that are being retained past their hold time.
func isRetainedOnlyFor(m *tables.Message, database string) bool {
	isOther := func(r tables.Recipient) bool {
		return r.InSafetyNet() && !(r.Retained && tables.SameName(r.Database, database))
	}
	return m.IsRetained() && !slices.ContainsFunc(m.Recipients, isOther)
}
