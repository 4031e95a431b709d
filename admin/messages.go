package admin

import (
	"bytes"
	"io"
	"iter"
	"net/http"
	"net/url"
	"slices"
	"strconv"

	"mailraft/admin/api"
	"mailraft/admin/view"
	"mailraft/fsm/tables"
	"mailraft/internal/mail"
	"mailraft/internal/mail/ops"
)

// This file implements the read-only endpoints for messages in the queue and
// the Safety Net. The endpoints that modify messages are in messagechange.go.

// listMessages returns the messages that match the query's filter. With "by", it only
// returns those that summarizeQueues counts in the group named "group".
func listMessages(c *call) (iter.Seq[api.Message], error) {
	selection, err := c.parseSelection()
	if err != nil {
		return nil, err
	}
	selection.IsWhole = true
	if text := c.query.Get("after_id"); text != "" {
		if selection.After, err = mail.ParseID(text); err != nil {
			return nil, api.BadRequestf("after_id: %v", err)
		}
	}

	by, group := api.Grouping(c.query.Get("by")), c.query.Get("group")
	if by != "" && !slices.Contains(api.Groupings(), by) {
		return nil, api.BadRequestf("by: %q is not one of %s", by, ops.List(api.Groupings()))
	}
	isInGroup := func(m *tables.Message) bool {
		return slices.ContainsFunc(m.Recipients, func(r tables.Recipient) bool {
			return r.State == tables.Pending && groupName(by, m, &r, selection.Names, c.now) == group
		})
	}

	detail := c.isTrue("detail")
	return func(yield func(api.Message) bool) {
		for m := range selection.Messages() {
			if by != "" && !isInGroup(m) {
				continue
			}

			doc := view.Message(c.view, m, selection.Names, c.now)
			if detail {
				doc.Detail = view.Detail(c.view, m, selection.Names)
			}
			if !yield(doc) {
				return
			}
		}
	}, nil
}

// parseSelection returns the selection of messages described by the filter in
// the query string. The selection reads from c's open view of the state.
func (c *call) parseSelection() (*view.Selection, error) {
	f, err := api.ParseFilter(c.query)
	if err != nil {
		return nil, err
	}
	return view.NewSelection(c.view, f)
}

func showMessage(c *call) (doc api.OneMessage, err error) {
	m, err := lookupMessage(c)
	if err != nil {
		return doc, err
	}

	m, n := view.Whole(c.view, m), view.NamesOf(c.view)
	doc = api.OneMessage{AsOf: c.asOf, Message: view.Message(c.view, m, n, c.now)}
	doc.Detail = view.Detail(c.view, m, n)
	return doc, nil
}

// lookupMessage returns the message named by {id} in the request path.
func lookupMessage(c *call) (*tables.Message, error) {
	id, err := mail.ParseID(c.r.PathValue("id"))
	if err != nil {
		return nil, api.BadRequestf("%v", err)
	}
	return view.LookupMessage(c.view, id)
}

// serveContent streams a message as it would be delivered, including our
// Received header and any header fixes. With raw=true, it streams the message
// exactly as stored.
func serveContent(c *call) error {
	if err := c.rejectOnWitness("does not serve message content"); err != nil {
		return err
	}

	// Close the view before the transfer, which may be slow.
	m, err := readView(c, lookupMessage)
	if err != nil {
		return err
	}
	c.closeView()

	content, err := c.Contents.Open(c.ctx, m.Content.ID)
	if err != nil {
		return api.Problemf(http.StatusServiceUnavailable, "content of %s is currently unavailable: %v", m.ID, err)
	}
	defer content.Close()

	// Stored content is immutable, so we prepend our own headers and apply the
	// overlay on the fly.
	addedHeaders, overlay := m.AddedHeaders(), m.Overlay
	if c.isTrue("raw") {
		addedHeaders, overlay = nil, nil
	}

	c.w.Header().Set("Content-Type", "message/rfc822")
	c.w.Header().Set("Content-Length", strconv.FormatInt(int64(len(addedHeaders))+overlay.Size(m.Content.Size), 10))
	if _, err := io.Copy(c.w, io.MultiReader(bytes.NewReader(addedHeaders), overlay.Apply(content))); err != nil {
		c.Logger.Warn("cannot send message content", "id", m.ID, "error", err)
		// It's too late to send an error status, so have net/http abort the response.
		panic(http.ErrAbortHandler)
	}
	return nil
}

// listMessageEvents returns the history of the messages with the given queue
// IDs (id) or Message-ID header (message_id), and of their resubmissions, in
// chronological order.
func listMessageEvents(c *call) (iter.Seq[api.Event], error) {
	filter, err := api.ParseFilter(url.Values{"id": c.query["id"], "message_id": c.query["message_id"]})
	if err != nil {
		return nil, err
	}
	if !filter.Given {
		return nil, api.BadRequestf("id or message_id is required")
	}

	// Look up each ID separately, since a selection fails if any of its IDs has
	// expired.
	filters := []api.Filter{filter}
	if len(filter.IDs) > 1 {
		filters = nil
		for _, id := range slices.Compact(slices.SortedFunc(slices.Values(filter.IDs), mail.ID.Compare)) {
			filter.IDs = []mail.ID{id}
			filters = append(filters, filter)
		}
	}

	var events []api.Event
	// findTrackedEvents adds to c.unreachableMembers, which listRoute includes
	// in the response. Reset the list, because after a not-found error
	// listRoute catches up with the leader and calls us again.
	c.unreachableMembers = nil
	for _, f := range filters {
		found, err := c.findMessageEvents(f)
		if err != nil {
			return nil, err
		}
		events = append(events, found...)
	}
	if len(events) == 0 {
		return nil, explainNoRecord(c.unreachableMembers)
	}

	slices.SortStableFunc(events, func(a, b api.Event) int { return int(a.Time - b.Time) })
	return slices.Values(events), nil
}

// findMessageEvents returns the unsorted events for a filter with at most one
// ID.
//
// Events come either from live messages (those still in the queue or the Safety
// Net) or from tracking records, which members keep for longer. Tracking
// records also cover live messages, so any events found there take the place of
// the live ones. findTrackedEvents asks every member for them, by filter's ID,
// if any, and the Message-ID in c's query string.
func (c *call) findMessageEvents(filter api.Filter) ([]api.Event, error) {
	var live []api.Event
	// NewSelection can only fail here because of an unknown ID. That message
	// may have expired and still have a tracking record, so ignore the error.
	if selection, err := view.NewSelection(c.view, filter); err == nil {
		live = liveEvents(c.view, selection)
	}

	// A Message-ID isn't unique, so a query with no ID may also match messages
	// that have expired.
	mayHaveMore := c.view.Params().TrackingHoldTime != 0 && len(filter.IDs) == 0 // zero disables tracking
	if len(live) == 0 || mayHaveMore {
		if events, err := c.findTrackedEvents(filter.IDs); err != nil || len(events) > 0 {
			return events, err
		}
	}
	return live, nil
}

// liveEvents returns the events of the selected messages in the queue and the
// Safety Net, and of their resubmissions.
func liveEvents(v *tables.View, selection *view.Selection) (events []api.Event) {
	selection.IsWhole = true
	for m := range selection.Messages() {
		events = append(events, view.Events(m, selection.Names)...)
		if selection.MessageID != "" {
			continue // resubmissions share the Message-ID, so they're already selected
		}
		for x := range v.Resubmissions(m.ID) {
			events = append(events, view.Events(x, selection.Names)...)
		}
	}
	return events
}
