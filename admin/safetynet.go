package admin

import (
	"cmp"
	"iter"
	"net/http"
	"slices"
	"strings"
	"time"

	"mailraft/admin/api"
	"mailraft/admin/view"
	"mailraft/fsm/tables"
	"mailraft/internal/mail"
)

// heldDelivery is a delivery in the Safety Net, with the disk space that is counted for it.
type heldDelivery struct {
	api.Delivery
	content int64 // bytes; 0 if they are counted for another delivery
}

func listDeliveries(r *http.Request, v *tables.View, as api.AsOf) (iter.Seq[api.Delivery], error) {
	deliveries, err := selectDeliveries(r, v, as)
	if err != nil {
		return nil, err
	}
	return func(yield func(api.Delivery) bool) {
		for d := range deliveries {
			if !yield(d.Delivery) {
				return
			}
		}
	}, nil
}

// selectDeliveries returns the deliveries in the Safety Net that the query selects. Here the
// start and end of the filter apply to the time of delivery.
func selectDeliveries(r *http.Request, v *tables.View, as api.AsOf) (iter.Seq[heldDelivery], error) {
	s, err := parseSelection(r, v)
	if err != nil {
		return nil, err
	}
	if _, ok := v.Database(s.Database); !ok && s.Database != "" {
		return nil, api.NotFoundf("there is no database %q", s.Database)
	}
	start, end := s.Start.Of(as.Time), s.End.Of(as.Time)
	s.Start, s.End = api.Moment{}, api.Moment{}
	if len(s.States) == 0 {
		s.States = []api.State{api.StateAll} // a message may have delivered recipients and still be active for others
	}
	hold := v.Params().SafetyNetHoldTime
	return func(yield func(heldDelivery) bool) {
		for d := range v.Databases() {
			if s.Database != "" && !strings.EqualFold(d.Name, s.Database) {
				continue
			}
			var m *tables.Message
			for x := range v.SafetyNet(d.Name, start, end) {
				if m == nil || m.ID != x.ID {
					m, _ = v.Message(x.ID)
				}
				rc := &m.Recipients[x.Recipient]
				if len(s.IDs) > 0 && !slices.Contains(s.IDs, x.ID) || !s.Match(m) || !s.MatchRecipient(rc) || !s.SelectsRecipientState(api.State(rc.State.String())) {
					continue
				}
				doc := api.Delivery{Delivered: x.At, Expires: x.At.Add(hold), Database: d.Name, ID: x.ID, Recipient: rc.Address, Sender: m.Envelope.ReversePath,
					Size: m.Content.Size, MessageID: m.Fields.MessageID, State: api.State(rc.State.String()), Request: view.RequestOf(m), Copy: rc.Copy,
					Primary: s.Names.Name(m.Primary), Shadow: s.Names.Name(m.Shadow)}
				if !yield(heldDelivery{doc, countContent(v, m, x.Recipient)}) {
					return
				}
			}
		}
	}, nil
}

// countContent returns the disk space of a message if the recipient is the first one in the
// Safety Net, so that a sum counts it once. For other recipients it is 0.
func countContent(v *tables.View, m *tables.Message, recipient int) int64 {
	isHeld := func(r tables.Recipient) bool {
		return (r.State == tables.Delivered || r.State == tables.Undelivered) && !r.LeftSafetyNet
	}
	if slices.IndexFunc(m.Recipients, isHeld) != recipient || sharesContent(v, m.Request, m.Origin) {
		return 0
	}
	return m.Content.Size
}

// sharesContent reports whether a message uses the content of its origin. This is the case for a
// resubmission while the origin exists.
func sharesContent(v *tables.View, request uint64, origin mail.ID) bool {
	if request == 0 {
		return false
	}
	_, exists := v.Message(origin)
	return exists
}

// growthTime is the time over which the growth of the Safety Net is measured.
const growthTime = time.Hour

func summarizeSafetyNet(r *http.Request, v *tables.View, as api.AsOf) (iter.Seq[api.SafetyNetSum], error) {
	q := r.URL.Query()
	by := cmp.Or(q.Get("by"), "database")
	if !slices.Contains(api.SafetyNetGroupings(), by) {
		return nil, api.BadRequestf("by: %q is not one of %s", by, strings.Join(api.SafetyNetGroupings(), ", "))
	}
	f, err := api.ParseFilter(q)
	if err != nil {
		return nil, err
	}
	deliveries := allDeliveries(v)
	if f.Given {
		if deliveries, err = selectDeliveries(r, v, as); err != nil {
			return nil, err
		}
	}
	sums := map[string]api.SafetyNetSum{}
	if by == "database" {
		for d := range v.Databases() {
			if f.Database == "" || strings.EqualFold(f.Database, d.Name) {
				sums[d.Name] = api.SafetyNetSum{Database: d.Name, Gaps: view.Gaps(v)}
			}
		}
	}
	for d := range deliveries {
		if r.Context().Err() != nil {
			return nil, r.Context().Err()
		}
		key, hour := d.Database, mail.Time(0)
		if by == "hour" {
			hour = mail.At(d.Delivered.Std().Truncate(time.Hour))
			key += " " + hour.String()
		}
		sum := sums[key]
		sum.Hour = hour
		addDelivery(&sum, d, as.Time)
		sums[key] = sum
	}
	return finishSums(sums, v, as.Time, by == "database"), nil
}

// allDeliveries returns all deliveries in the Safety Net, with only the fields that sums need. It
// reads the table of messages once, which is much faster than selectDeliveries.
func allDeliveries(v *tables.View) iter.Seq[heldDelivery] {
	names := map[string]string{}
	for d := range v.Databases() {
		names[strings.ToLower(d.Name)] = d.Name
	}
	hold := v.Params().SafetyNetHoldTime
	return func(yield func(heldDelivery) bool) {
		for row := range v.HeldRows() {
			first := true
			for i := range row.Recipients {
				rc := &row.Recipients[i]
				if !rc.Held() {
					continue
				}
				var content int64
				if first && !sharesContent(v, row.Request, row.Origin) {
					content = row.Content.Size
				}
				first = false
				database, ok := names[strings.ToLower(rc.Database)]
				doc := api.Delivery{Database: database, Delivered: rc.Done, Expires: rc.Done.Add(hold), State: api.State(rc.State.String()), Size: row.Content.Size}
				if ok && !yield(heldDelivery{doc, content}) {
					return
				}
			}
		}
	}
}

func addDelivery(s *api.SafetyNetSum, d heldDelivery, now mail.Time) {
	if s.Deliveries == 0 || d.Delivered < s.Oldest {
		s.Database, s.Oldest, s.Expires = d.Database, d.Delivered, d.Expires
	}
	s.Deliveries++
	if d.State == api.StateUndelivered {
		s.Undelivered++
	}
	s.Bytes += d.Size
	s.ContentBytes += d.content
	s.Newest = max(s.Newest, d.Delivered)
	if d.Delivered > now.Add(-growthTime) {
		s.HourBytes += d.content
	}
}

// finishSums adds the hold time, and with project the expected growth. In a boundary that is
// younger than growthTime, the growth is measured since it was created.
func finishSums(sums map[string]api.SafetyNetSum, v *tables.View, now mail.Time, project bool) iter.Seq[api.SafetyNetSum] {
	hold := v.Params().SafetyNetHoldTime
	b, _ := v.Boundary()
	measured := min(max(now.Sub(b.Created), time.Minute), growthTime)
	for key, s := range sums {
		s.HoldTime = mail.FormatDuration(hold)
		if project {
			s.HourBytes = int64(float64(s.HourBytes) * float64(time.Hour) / float64(measured))
			s.Projected = int64(float64(s.HourBytes) * hold.Hours())
		} else {
			s.HourBytes = 0
		}
		sums[key] = s
	}
	return sortByKey(sums)
}
