package admin

import (
	"iter"
	"slices"
	"strconv"
	"strings"

	"mailraft/admin/api"
	"mailraft/admin/view"
	"mailraft/fsm/tables"
	"mailraft/internal/mail"
)

// eventFilter selects cluster events. The events form an audit trail of both
// administrators' changes and automatic actions, such as failovers. A zero
// field matches every event.
type eventFilter struct {
	after      uint64    // log index, exclusive
	start, end mail.Time // end is exclusive
	kinds      []api.BoundaryEventKind
	by         string   // administrator, client or user name
	objects    []string // object names or kinds
	database   string
}

func parseEventFilter(c *call) (f eventFilter, err error) {
	q := c.query
	if text := q.Get("after"); text != "" {
		if f.after, err = strconv.ParseUint(text, 10, 64); err != nil {
			return f, api.BadRequestf("after: %q is not an event index", text)
		}
	}
	if f.kinds, err = api.ParseChoices(q["kind"], api.BoundaryEventKinds); err != nil {
		return f, api.BadRequestf("kind: %v", err)
	}
	f.by, f.objects, f.database = q.Get("made_by"), q["object"], q.Get("database")
	f.start, f.end, err = api.ParsePeriod(q, c.now)
	return f, err
}

func (f *eventFilter) matches(e api.BoundaryEvent) bool {
	matchesKind := f.kinds == nil || slices.Contains(f.kinds, e.Kind)
	// When an API client acts for a user, By names both, as in "client:web for
	// anna". The filter can match either part or the whole.
	client, user, _ := strings.Cut(e.By, tables.UserSeparator)
	matchesAuthor := f.by == "" || strings.EqualFold(f.by, e.By) || strings.EqualFold(f.by, client) || strings.EqualFold(f.by, user)
	matchesObject := f.objects == nil || slices.ContainsFunc(f.objects, func(object string) bool { return concerns(e, object) })
	return matchesKind && matchesAuthor && matchesObject && (f.database == "" || tables.SameName(f.database, e.Database()))
}

// concerns reports whether e is about object, which is either an object's name,
// such as "DB1", or a kind of object, such as "mailbox". A database name also
// matches the database's copies.
func concerns(e api.BoundaryEvent, object string) bool {
	return strings.EqualFold(object, e.Database()) || strings.EqualFold(object, string(e.Object)) || strings.EqualFold(object, e.Name)
}

// listBoundaryEvents lists the cluster events that match the query, newest first.
func listBoundaryEvents(c *call) (iter.Seq[api.BoundaryEvent], error) {
	f, err := parseEventFilter(c)
	if err != nil {
		return nil, err
	}
	// A removed database still has events, so only reject a name that has never
	// been used. LastActivation remembers removed databases.
	if _, existed := c.view.LastActivation(f.database); f.database != "" && !existed {
		return nil, api.NotFoundf("database %q has never existed", f.database)
	}

	return func(yield func(api.BoundaryEvent) bool) {
		// Each row holds the events of one log entry. Rows are newest first, so
		// we can stop at the first one that's too old.
		for row := range c.view.BoundaryEvents(f.after) {
			if row.At < f.start {
				return
			}
			if f.end != 0 && row.At >= f.end {
				continue
			}
			for _, e := range view.BoundaryEvents(row) {
				if f.matches(e) && !yield(e) {
					return
				}
			}
		}
	}, nil
}

// Outages returns the quorum-loss events after the given time, newest first.
func (s *Server) Outages(after mail.Time) []api.BoundaryEvent {
	return s.findEvents(after, func(e api.BoundaryEvent) bool { return e.Kind == api.EventOutage })
}

// Failovers returns the events for automatic failovers in all databases after
// the given time, oldest first.
func (s *Server) Failovers(after mail.Time) []api.BoundaryEvent {
	failovers := s.findEvents(after, func(e api.BoundaryEvent) bool { return e.Failover })
	slices.Reverse(failovers)
	return failovers
}

// findEvents returns the matching events after the given time, newest first.
func (s *Server) findEvents(after mail.Time, matches func(api.BoundaryEvent) bool) (found []api.BoundaryEvent) {
	v := s.State.View()
	defer v.Close()
	for row := range v.BoundaryEvents(0) {
		if row.At <= after {
			break
		}
		found = append(found, view.BoundaryEvents(row)...)
	}
	return slices.DeleteFunc(found, func(e api.BoundaryEvent) bool { return !matches(e) })
}
