package admin

import (
	"cmp"
	"math"
	"net/netip"
	"slices"
	"strings"

	"mailraft/admin/api"
	"mailraft/admin/view"
	"mailraft/internal/mail"
)

// searchTracking searches every member's tracking records.
func searchTracking(c *call) (found api.Tracked, err error) {
	if c.view.Params().TrackingHoldTime == 0 {
		return found, api.BadRequestf(
			`tracking is disabled (tracking-hold-time is 0); for messages in the queue or the Safety Net, see "mailraft message list"`)
	}
	q, err := parseTracking(c)
	if err != nil {
		return found, err
	}
	found, err = c.Tracking(c.ctx, q)
	// Tell the client if its free-text search couldn't cover subjects because
	// they aren't recorded.
	found.NoSubjects = q.Search != "" && !c.view.Params().TrackingSubjects
	if found.Items == nil {
		found.Items = []api.Message{} // encode as [] rather than null
	}
	return found, err
}

// parseTracking parses the filter for a tracking search. It returns an error if
// the filter can't be applied to tracking records.
func parseTracking(c *call) (f api.Filter, err error) {
	if f, err = api.ParseFilter(c.query); err != nil {
		return f, err
	}
	// "before" is the pagination cursor, a queue ID from the previous page's response.
	if text := c.query.Get("before"); text != "" {
		if f.Before, err = mail.ParseID(text); err != nil {
			return f, api.BadRequestf("before: %v", err)
		}
	}

	_, parseErr := netip.ParseAddr(f.Client)
	switch {
	case f.Client != "" && parseErr != nil:
		return f, api.BadRequestf("client: %q is not an IP address", f.Client)
	case f.Subject != "" && !c.view.Params().TrackingSubjects:
		return f, api.BadRequestf("cannot search by subject because tracking-subjects is false")
	case len(f.IDs) > 1:
		return f, api.BadRequestf("cannot search for more than one ID")
	}

	f.Limit = cmp.Or(f.Limit, api.DefaultTrackingLimit)
	// Convert relative times to absolute ones, so that every member and every
	// page of results uses the same time range. Unset times stay unset.
	f.NewerThan, f.OlderThan = api.MomentAt(f.NewerThan.Resolve(c.now)), api.MomentAt(f.OlderThan.Resolve(c.now))
	// Build a selection only to validate the filter.
	_, err = view.NewTrackingSelection(c.view, f)
	return f, err
}

// findTrackedEvents searches every member's tracking records for the events of
// the messages that match the query's Message-ID and ids, which has at most one
// element. It saves the names of unreachable members in c for the response.
func (c *call) findTrackedEvents(ids []mail.ID) (events []api.Event, err error) {
	// Without Records, the search would hide resubmissions whose original also
	// matches.
	q := api.Filter{MessageID: c.query.Get("message_id"), Records: true, Limit: math.MaxInt}
	if len(ids) > 0 {
		q.IDs = ids[:1]
	}

	found, err := c.Tracking(c.ctx, q)
	if err != nil {
		return nil, err
	}
	// Even without a limit, a search stops early if it gets too large or takes
	// too long. We suggest --limit because it makes that command list the
	// matching messages instead of their events.
	if found.More {
		return nil, api.BadRequestf(`too many messages to list their events; add --limit N to "mailraft message track"`)
	}

	// Tracking results always include Detail.
	for _, m := range found.Items {
		events = append(events, m.Detail.Events...)
		for _, x := range m.Detail.Recipients {
			// A rejection has no event, so build one from the recipient. In
			// such a record, Primary is the member that rejected the mail, and
			// Attempts counts the rejections.
			if x.State == api.StateRejected {
				events = append(events, api.Event{
					Time:      x.Done,
					Event:     api.TrackReject,
					Message:   m.ID,
					Member:    m.Primary,
					Recipient: x.Address,
					Text:      view.Reply(x.Reply).String(),
					Times:     x.Attempts,
				})
			}
		}
	}

	for _, name := range found.Unreachable {
		if !slices.Contains(c.unreachableMembers, name) {
			c.unreachableMembers = append(c.unreachableMembers, name)
		}
	}
	return events, nil
}

// explainNoRecord returns the not-found error for a message, mentioning any
// unreachable members that might have a record of it.
func explainNoRecord(unreachable []string) error {
	if len(unreachable) > 0 {
		return api.NotFoundf(
			"no record of a message with this ID or Message-ID, but %s did not respond and may have one",
			strings.Join(unreachable, " and "))
	}
	return api.NotFoundf(
		"no record of a message with this ID or Message-ID: it was never accepted here, or is older than tracking-hold-time; " +
			"to search by address, use \"mailraft message track NAME@DOMAIN\"")
}
