package admin

import (
	"fmt"
	"net/http"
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
func planPurge(r *http.Request, v *tables.View, order api.PurgeOrder) (p plan, err error) {
	filter, err := api.ParseFilter(r.URL.Query())
	if err != nil {
		return p, err
	}
	if filter.Client == "" && filter.Sender == "" {
		return p, api.BadRequestf("nothing is selected; use --client or --sender")
	}
	filter.States = []api.State{api.StateAll} // so that the preview also lists the messages that stay in the queue
	selection, err := view.NewSelection(v, filter)
	if err != nil {
		return p, err
	}
	requests := slices.Collect(v.OpenRequests())
	var ids []mail.ID
	var kept []api.ChangeItem
	var bytes int64
	for m := range selection.Messages() {
		item := newItem(ops.Message, m.ID.String(), ops.Purge)
		if reason, isKept := safetynet.WhyKept(v.Tables, m, requests); isKept {
			kept = append(kept, skipItem(item, reason))
			continue
		}
		p.add(item)
		ids = append(ids, m.ID)
		bytes += m.ChargedBytes()
	}
	done := 0
	for _, some := range v.Batches(ids, idsPerEntry) {
		done += len(some)
		p.steps = append(p.steps, step{kind: command.KindPurge, body: command.Purge{IDs: some}, done: done})
	}
	p.add(kept...)
	if len(ids) == 0 {
		return p, nil
	}
	loss := fmt.Sprintf("this change deletes %s (%s) from the Safety Net, so that a failover cannot send this mail again",
		english.Plural(len(ids), "message", ""), humanize.IBytes(uint64(bytes)))
	p.warnings = []string{loss}
	return p, checkConsent(v, order.Order, order.Consent, loss)
}
