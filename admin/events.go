package admin

import (
	"iter"
	"net/http"
	"slices"
	"strconv"
	"strings"

	"mailraft/admin/api"
	"mailraft/admin/view"
	"mailraft/fsm/tables"
	"mailraft/internal/mail"
	"mailraft/internal/mail/ops"
)

// eventFilter selects events of the boundary. See api.EventFilterNames.
type eventFilter struct {
	after      uint64
	start, end mail.Time
	kinds      []api.BoundaryEventKind
	by, object string
}

func parseEventFilter(r *http.Request, now mail.Time) (f eventFilter, err error) {
	q := r.URL.Query()
	if text := q.Get("after"); text != "" {
		if f.after, err = strconv.ParseUint(text, 10, 64); err != nil {
			return f, api.BadRequestf("after: %q is not the index of an event", text)
		}
	}
	if f.kinds, err = api.ParseChoices(q["kind"], api.BoundaryEventKinds); err != nil {
		return f, api.BadRequestf("kind: %v", err)
	}
	f.by, f.object = q.Get("made_by"), q.Get("object")
	f.start, f.end, err = api.ParsePeriod(q, now)
	return f, err
}

func (f *eventFilter) matches(e api.BoundaryEvent) bool {
	return (f.kinds == nil || slices.Contains(f.kinds, e.Kind)) &&
		(f.by == "" || strings.EqualFold(f.by, e.By)) &&
		(f.object == "" || strings.EqualFold(f.object, string(e.Object)) || strings.EqualFold(f.object, e.Name) ||
			e.Object == ops.Copy && strings.HasPrefix(strings.ToLower(e.Name), strings.ToLower(f.object)+"/"))
}

// listBoundaryEvents returns the events of the boundary, the newest first.
func listBoundaryEvents(r *http.Request, v *tables.View, as api.AsOf) (iter.Seq[api.BoundaryEvent], error) {
	f, err := parseEventFilter(r, as.Time)
	if err != nil {
		return nil, err
	}
	return func(yield func(api.BoundaryEvent) bool) {
		for row := range v.BoundaryEvents(f.after) {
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
