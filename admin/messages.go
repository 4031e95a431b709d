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
)

// This file answers the requests that read messages: those in the queue, and the delivered ones that the Safety
// Net keeps so that they can be sent again. messagechange.go changes them.

// listMessages returns the messages that the filter in the query selects.
func listMessages(c *call) (iter.Seq[api.Message], error) {
	selection, err := c.parseSelection()
	if err != nil {
		return nil, err
	}
	detail := c.isTrue("detail")
	return func(yield func(api.Message) bool) {
		for m := range selection.Messages() {
			doc := view.Message(m, selection.Names, c.now)
			if detail {
				doc.Detail = view.Detail(c.v, m, selection.Names)
			}
			if !yield(doc) {
				return
			}
		}
	}, nil
}

// parseSelection returns the selection for the filter in the query.
func (c *call) parseSelection() (*view.Selection, error) {
	f, err := api.ParseFilter(c.query)
	if err != nil {
		return nil, err
	}
	return view.NewSelection(c.v, f)
}

func showMessage(c *call) (doc api.OneMessage, err error) {
	m, err := findMessage(c)
	if err != nil {
		return doc, err
	}
	n := view.NamesOf(c.v)
	doc = api.OneMessage{AsOf: c.asOf, Message: view.Message(m, n, c.now)}
	doc.Detail = view.Detail(c.v, m, n)
	return doc, nil
}

// findMessage returns the message with the ID in the path.
func findMessage(c *call) (*tables.Message, error) {
	id, err := mail.ParseID(c.r.PathValue("id"))
	if err != nil {
		return nil, api.BadRequestf("%v", err)
	}
	return view.FindMessage(c.v, id)
}

// serveContent sends the content of a message as it is delivered: with our Received field and the
// corrections of its header. With raw=true it sends the content as it is stored.
func serveContent(c *call) error {
	if err := c.refuseOnWitness("does not serve message content"); err != nil {
		return err
	}

	m, err := readView(c, findMessage)
	if err != nil {
		return err
	}
	c.closeView()

	content, err := c.Contents.Open(c.ctx, m.Content.ID)
	if err != nil {
		return api.Problemf(http.StatusServiceUnavailable, "content of %s is currently unavailable: %v", m.ID, err)
	}
	defer content.Close()

	// The stored content never changes. Our fields go on top of it, and the overlay corrects its header.
	top, overlay := m.Top(), m.Overlay
	if c.isTrue("raw") {
		top, overlay = nil, nil
	}

	c.w.Header().Set("Content-Type", "message/rfc822")
	c.w.Header().Set("Content-Length", strconv.FormatInt(int64(len(top))+overlay.Size(m.Content.Size), 10))
	if _, err := io.Copy(c.w, io.MultiReader(bytes.NewReader(top), overlay.Apply(content))); err != nil {
		c.Logger.Warn("cannot send message content", "id", m.ID, "error", err)
		panic(http.ErrAbortHandler)
	}
	return nil
}

// listEvents returns the history of messages in the order of time. Messages that are selected by ID
// include their resubmissions, which are the messages that have sent the same mail again.
//
// There are two sources: the messages in the queue and the Safety Net ("held"), and the tracking records, which
// members keep for longer. The records are searched if no message is held, or if the query has a Message-ID and no
// queue ID. If they have events, these replace the held ones.
func listEvents(c *call) (iter.Seq[api.Event], error) {
	filter, err := api.ParseFilter(url.Values{"id": c.query["id"], "message_id": c.query["message_id"]})
	if err != nil {
		return nil, err
	}
	if !filter.Given {
		return nil, api.BadRequestf("id or message_id is required")
	}

	var held []api.Event // of messages in the queue or the Safety Net
	// The only possible error is an unknown ID. Such a message may have expired, and still have a record.
	if selection, err := view.NewSelection(c.v, filter); err == nil {
		held = findHeldEvents(c.v, selection)
	}

	var events []api.Event
	c.silent = nil // of an earlier attempt of readView
	// Several messages can have the same Message-ID, and some of them may have expired.
	mayHaveMore := c.v.Params().TrackingHoldTime != 0 && len(filter.IDs) == 0 // a hold time of 0 switches tracking off
	if len(held) == 0 || mayHaveMore {
		if events, err = c.findTrackedEvents(filter.IDs); err != nil {
			return nil, err
		}
	}

	if len(events) == 0 {
		events = held
	}
	if len(events) == 0 {
		return nil, explainNoRecord(c.silent)
	}

	slices.SortStableFunc(events, func(a, b api.Event) int { return int(a.Time - b.Time) })
	return slices.Values(events), nil
}

// findHeldEvents returns the events of the selected messages in the queue and the Safety Net.
func findHeldEvents(v *tables.View, selection *view.Selection) (events []api.Event) {
	for m := range selection.Messages() {
		events = append(events, view.Events(m, selection.Names)...)
		if selection.MessageID != "" {
			continue // resubmissions have the same Message-ID, and are selected too
		}
		for x := range v.Resubmissions(m.ID) {
			events = append(events, view.Events(x, selection.Names)...)
		}
	}
	return events
}
