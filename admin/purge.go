package admin

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/dustin/go-humanize"
	"github.com/dustin/go-humanize/english"

	"mailraft/admin/api"
	"mailraft/admin/view"
	"mailraft/fsm/command"
	"mailraft/fsm/safetynet"
	"mailraft/fsm/tables"
	"mailraft/internal/mail"
	"mailraft/internal/mail/ops"
)

// After a flood of mail, an administrator must be able to free the disks without giving up the Safety Net of all other
// mail. Purged mail cannot be sent again after a failover, so the change needs consent.

// planPurge plans to delete the selected messages from the Safety Net.
func planPurge(p *plan, order api.PurgeOrder) error {
	filter, err := api.ParseFilter(p.query)
	if err != nil {
		return err
	}
	if filter.Client == "" && filter.Sender == "" && order.Retained == "" {
		return api.BadRequestf("nothing selected; use --client, --sender or --retained")
	}

	filter.Database = cmp.Or(order.Retained, filter.Database)
	filter.States = []api.State{api.StateAll} // so that the preview also lists the messages that stay in the queue
	selection, err := view.NewSelection(p.v, filter)
	if err != nil {
		return err
	}
	selection.Subaddresses = false

	requests := slices.Collect(p.v.OpenRequests())
	var ids []mail.ID
	var kept []api.ChangeItem
	var bytes int64
	isUnrestored, unrestored := safetynet.UnrestoredFilter(p.v.Tables, p.now), 0
	for m := range selection.Messages() {
		if order.Retained != "" && (!isRetainedOnlyFor(m, order.Retained) || isUnrestored(m)) {
			continue
		}

		item := newItem(ops.Message, m.ID.String(), ops.Purge)
		if reason, isKept := safetynet.WhyKept(p.v.Tables, m, requests); isKept {
			kept = append(kept, skipItem(item, reason))
			continue
		}
		p.add(item)
		ids = append(ids, m.ID)
		bytes += m.ChargedBytes()
		if isUnrestored(m) {
			unrestored++
		}
	}

	done := 0
	for _, some := range p.v.Batches(ids, idsPerEntry) {
		done += len(some)
		p.steps = append(p.steps, step{kind: command.KindPurge, body: command.Purge{IDs: some}, done: done})
	}
	p.add(kept...)

	if len(ids) == 0 {
		return nil
	}
	loss := fmt.Sprintf("this change deletes %s (%s) from the Safety Net; purged mail cannot be resubmitted after a failover",
		english.Plural(len(ids), "message", ""), humanize.IBytes(uint64(bytes)))
	if unrestored > 0 {
		loss += fmt.Sprintf("; users are still missing %d of them after a failover", unrestored)
	}
	return p.requireConsent(order.Consent, loss)
}

// isRetainedOnlyFor reports whether every remaining delivery of m went to the database and is past its hold time.
func isRetainedOnlyFor(m *tables.Message, database string) bool {
	isOther := func(r tables.Recipient) bool {
		return r.Held() && !(r.Retained && tables.SameName(r.Database, database))
	}
	return m.IsRetained() && !slices.ContainsFunc(m.Recipients, isOther)
}
