package admin

import (
	"cmp"
	"math"
	"net/netip"
	"strings"

	"mailraft/admin/api"
	"mailraft/admin/view"
	"mailraft/internal/mail"
)

// searchTracking answers the question "what became of this mail?". It searches the tracking records, which
// members keep for longer than the messages, and also for mail that they have rejected.
func searchTracking(c *call) (found api.Tracked, err error) {
	if c.v.Params().TrackingHoldTime == 0 {
		return found, api.BadRequestf(
			`tracking is disabled (tracking-hold-time is 0); for messages in the queue or the Safety Net, see "mailraft message list"`)
	}
	q, err := parseTracking(c)
	if err != nil {
		return found, err
	}
	found, err = c.Tracking(c.ctx, q)
	found.NoSubjects = q.Words != "" && !c.v.Params().TrackingSubjects
	if found.Items == nil {
		found.Items = []api.Message{} // an empty list in JSON, not null
	}
	return found, err
}

// trackingLimit is how many messages a search returns by default.
const trackingLimit = 50

// parseTracking returns the filter of a search. It returns an error if the records cannot answer it.
func parseTracking(c *call) (f api.Filter, err error) {
	if f, err = api.ParseFilter(c.query); err != nil {
		return f, err
	}
	if text := c.query.Get("before"); text != "" {
		if f.Before, err = mail.ParseID(text); err != nil {
			return f, api.BadRequestf("before: %v", err)
		}
	}

	_, notIP := netip.ParseAddr(f.Client)
	switch {
	case f.Client != "" && notIP != nil:
		return f, api.BadRequestf("client: %q is not an IP address", f.Client)
	case f.Subject != "" && !c.v.Params().TrackingSubjects:
		return f, api.BadRequestf("cannot search by subject because tracking-subjects is false")
	case len(f.IDs) > 1:
		return f, api.BadRequestf("cannot search for more than one ID")
	}

	f.Limit = cmp.Or(f.Limit, trackingLimit)
	// All members and all pages of the search must use the same period.
	f.Newer, f.Older = api.MomentAt(f.Newer.Of(c.now)), api.MomentAt(f.Older.Of(c.now))
	_, err = view.SelectRecords(c.v, f)
	return f, err
}

// findTrackedEvents returns the events in the tracking records, and notes the members that did not reply.
// ids may be empty, and only its first ID counts.
func (c *call) findTrackedEvents(ids []mail.ID) (events []api.Event, err error) {
	q := api.Filter{MessageID: c.query.Get("message_id"), Records: true, Limit: math.MaxInt}
	if len(ids) > 0 {
		q.IDs = ids[:1]
	}

	found, err := c.Tracking(c.ctx, q)
	if err != nil {
		return nil, err
	}
	if found.More {
		return nil, api.BadRequestf(`too many messages to list their events; add --limit N to "mailraft message track"`)
	}

	for _, m := range found.Items {
		events = append(events, m.Detail.Events...)
		for _, x := range m.Detail.Recipients {
			if x.State == api.StateRejected { // a rejection is stored as the state of the recipient, not as an event
				events = append(events, api.Event{
					Time:      x.Done,
					Event:     api.TrackReject,
					Message:   m.ID,
					Member:    m.Primary,
					Recipient: x.Address,
					Text:      x.Reply.String(),
					Times:     x.Attempts,
				})
			}
		}
	}

	c.silent = found.Unreachable
	return events, nil
}

// explainNoRecord returns the error for a message that was not found. silent has the members that did not reply.
func explainNoRecord(silent []string) error {
	if len(silent) > 0 {
		return api.NotFoundf(
			"no record of a message with this ID or Message-ID, but %s did not respond and may have one",
			strings.Join(silent, " and "))
	}
	return api.NotFoundf(
		"no record of a message with this ID or Message-ID: it was never accepted here, or is older than tracking-hold-time; " +
			"to search by address, use \"mailraft message track NAME@DOMAIN\"")
}
