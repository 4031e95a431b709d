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
func (s *Server) listMessages(r *http.Request, v *tables.View, as api.AsOf) (iter.Seq[api.Message], error) {
	selection, err := parseSelection(r, v)
	if err != nil {
		return nil, err
	}
	detail := isTrue(r.URL.Query(), "detail")
	return func(yield func(api.Message) bool) {
		for m := range selection.Messages() {
			doc := view.Message(m, selection.Names, as.Time)
			if detail {
				doc.Detail = view.Detail(v, m, selection.Names)
			}
			if !yield(doc) {
				return
			}
		}
	}, nil
}

// parseSelection returns the selection for the filter in the query.
func parseSelection(r *http.Request, v *tables.View) (*view.Selection, error) {
	f, err := api.ParseFilter(r.URL.Query())
	if err != nil {
		return nil, err
	}
	return view.NewSelection(v, f)
}

func (s *Server) showMessage(r *http.Request, v *tables.View, as api.AsOf) (doc api.OneMessage, err error) {
	m, err := findMessage(r, v)
	if err != nil {
		return doc, err
	}
	n := view.NamesOf(v)
	doc = api.OneMessage{AsOf: as, Message: view.Message(m, n, as.Time)}
	doc.Detail = view.Detail(v, m, n)
	return doc, nil
}

// findMessage returns the message with the ID in the path.
func findMessage(r *http.Request, v *tables.View) (*tables.Message, error) {
	id, err := mail.ParseID(r.PathValue("id"))
	if err != nil {
		return nil, api.BadRequestf("%v", err)
	}
	return view.FindMessage(v, id)
}

// serveContent sends the content of a message as it is delivered: with our Received field and the
// corrections of its header. With raw=true it sends the content as it is stored.
func (s *Server) serveContent(w http.ResponseWriter, r *http.Request) {
	var m *tables.Message
	err := s.readView(r.Context(), func(v *tables.View, _ api.AsOf) (err error) {
		if err := s.refuseOnWitness("it keeps no content"); err != nil {
			return err
		}
		m, err = findMessage(r, v)
		return err
	})
	if err != nil {
		writeProblem(w, err)
		return
	}
	content, err := s.Contents.Open(r.Context(), m.Content.ID)
	if err != nil {
		writeProblem(w, api.Problemf(http.StatusServiceUnavailable, "the content of %s cannot be read now: %v", m.ID, err))
		return
	}
	defer content.Close()
	// The stored content never changes. Our fields go on top of it, and the overlay corrects its header.
	top, overlay := m.Top(), m.Overlay
	if isTrue(r.URL.Query(), "raw") {
		top, overlay = nil, nil
	}
	w.Header().Set("Content-Type", "message/rfc822")
	w.Header().Set("Content-Length", strconv.FormatInt(int64(len(top))+overlay.Size(m.Content.Size), 10))
	if _, err := io.Copy(w, io.MultiReader(bytes.NewReader(top), overlay.Apply(content))); err != nil {
		s.Logger.Warn("cannot send the content of a message", "id", m.ID, "error", err)
		panic(http.ErrAbortHandler)
	}
}

// listEvents returns the history of messages in the order of time. Messages that are selected by ID
// include their resubmissions, which are the messages that have sent the same mail again.
//
// There are two sources: the messages in the queue and the Safety Net ("held"), and the tracking records, which
// members keep for longer. The records are searched if no message is held, or if the query has a Message-ID and no
// queue ID. If they have events, these replace the held ones. silent names the members that did not reply to this
// search.
func (s *Server) listEvents(r *http.Request, v *tables.View, _ api.AsOf) (_ iter.Seq[api.Event], silent []string, err error) {
	query := r.URL.Query()
	filter, err := api.ParseFilter(url.Values{"id": query["id"], "message_id": query["message_id"]})
	if err != nil {
		return nil, nil, err
	}
	if !filter.Given {
		return nil, nil, api.BadRequestf("id or message_id is missing")
	}
	var held []api.Event // of messages in the queue or the Safety Net
	// The only possible error is an unknown ID. Such a message may have expired, and still have a record.
	if selection, err := view.NewSelection(v, filter); err == nil {
		held = findHeldEvents(v, selection)
	}
	var events []api.Event
	// Several messages can have the same Message-ID, and some of them may have expired.
	mayHaveMore := v.Params().TrackingHoldTime != 0 && len(filter.IDs) == 0 // a hold time of 0 switches tracking off
	if len(held) == 0 || mayHaveMore {
		if events, silent, err = s.findTrackedEvents(r, filter.IDs); err != nil {
			return nil, nil, err
		}
	}
	if len(events) == 0 {
		events = held
	}
	if len(events) == 0 {
		return nil, nil, explainNoRecord(silent)
	}
	slices.SortStableFunc(events, func(a, b api.Event) int { return int(a.Time - b.Time) })
	return slices.Values(events), silent, nil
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
