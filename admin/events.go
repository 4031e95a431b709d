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
	"mailraft/internal/mail/ops"
)

// eventFilter selects events of the boundary by the query parameters of the same names.
type eventFilter struct {
	after      uint64
	start, end api.Moment
	kinds      []string
	by, object string
}

func parseEventFilter(r *http.Request) (f eventFilter, err error) {
	q := r.URL.Query()
	if text := q.Get("after"); text != "" {
		if f.after, err = strconv.ParseUint(text, 10, 64); err != nil {
			return f, api.BadRequestf("after: %q is not the index of an event", text)
		}
	}
	if f.start, err = api.ParseMoment(q.Get("start")); err != nil {
		return f, api.BadRequestf("start: %v", err)
	}
	if f.end, err = api.ParseMoment(q.Get("end")); err != nil {
		return f, api.BadRequestf("end: %v", err)
	}
	if text := q.Get("kind"); text != "" {
		f.kinds = strings.Split(text, ",")
	}
	for _, k := range f.kinds {
		if !slices.Contains(api.BoundaryEventKinds, api.BoundaryEventKind(k)) {
			return f, api.BadRequestf("kind: %q is not one of %s", k, ops.List(api.BoundaryEventKinds))
		}
	}
	f.by, f.object = q.Get("by"), q.Get("object")
	return f, nil
}

func (f *eventFilter) matches(e api.BoundaryEvent) bool {
	return (f.kinds == nil || slices.Contains(f.kinds, string(e.Kind))) &&
		(f.by == "" || strings.EqualFold(f.by, e.By)) &&
		(f.object == "" || strings.EqualFold(f.object, string(e.Object)) || strings.EqualFold(f.object, e.Name) ||
			e.Object == ops.Copy && strings.HasPrefix(strings.ToLower(e.Name), strings.ToLower(f.object)+"/"))
}

// listBoundaryEvents returns the events of the boundary, the newest first.
func listBoundaryEvents(r *http.Request, v *tables.View, as api.AsOf) (iter.Seq[api.BoundaryEvent], error) {
	f, err := parseEventFilter(r)
	if err != nil {
		return nil, err
	}
	if err := api.CheckInterval(f.start, f.end, as.Time); err != nil {
		return nil, err
	}
	start, end := f.start.Of(as.Time), f.end.Of(as.Time)
	return func(yield func(api.BoundaryEvent) bool) {
		for row := range v.BoundaryEvents(f.after) {
			if row.At < start {
				return
			}
			if end != 0 && row.At >= end {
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
