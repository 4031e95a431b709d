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

// eventFilter selects events of the boundary. These events are its audit trail: what administrators have
// changed, and what happened by itself, such as a failover. Empty fields select all events.
type eventFilter struct {
	after      uint64    // only events after this log index are selected
	start, end mail.Time // end is excluded
	kinds      []api.BoundaryEventKind
	by         string   // name of an administrator
	objects    []string // names of objects, or kinds of objects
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
	client, user, _ := strings.Cut(e.By, tables.ForUser)
	matchesAuthor := f.by == "" || strings.EqualFold(f.by, e.By) || strings.EqualFold(f.by, client) || strings.EqualFold(f.by, user)
	matchesObject := f.objects == nil || slices.ContainsFunc(f.objects, func(object string) bool { return concerns(e, object) })
	return matchesKind && matchesAuthor && matchesObject && (f.database == "" || tables.SameName(f.database, e.Database()))
}

// concerns reports whether an event is about an object, or a kind of objects. The name of a database also
// stands for its copies.
func concerns(e api.BoundaryEvent, object string) bool {
	return strings.EqualFold(object, e.Database()) || strings.EqualFold(object, string(e.Object)) || strings.EqualFold(object, e.Name)
}

// listBoundaryEvents returns the events of the boundary, the newest first.
func listBoundaryEvents(c *call) (iter.Seq[api.BoundaryEvent], error) {
	f, err := parseEventFilter(c)
	if err != nil {
		return nil, err
	}
	if _, existed := c.v.LastActivation(f.database); f.database != "" && !existed {
		return nil, api.NotFoundf("database %q has never existed", f.database)
	}

	return func(yield func(api.BoundaryEvent) bool) {
		for row := range c.v.BoundaryEvents(f.after) {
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

// Outages returns the events about a lost quorum after a time, newest first.
func (s *Server) Outages(after mail.Time) []api.BoundaryEvent {
	return s.findEvents(after, func(e api.BoundaryEvent) bool { return e.Kind == api.EventOutage })
}

// Failovers returns the automatic activations of all databases after a time, oldest first.
func (s *Server) Failovers(after mail.Time) []api.BoundaryEvent {
	failovers := s.findEvents(after, func(e api.BoundaryEvent) bool { return e.Failover })
	slices.Reverse(failovers)
	return failovers
}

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
