package report

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"mailraft/admin/api"
	"mailraft/admin/view"
	"mailraft/deliver"
	"mailraft/fsm"
	"mailraft/fsm/tables"
	"mailraft/internal/directory"
	"mailraft/internal/mail"
	"mailraft/member/queue"
)

// Outflows returns the destinations to which this member delivers at present, and those that accept no
// mail from it, sorted by name. The status shows them as the flow of mail out of the boundary.
//
// Domains that are found by MX records count as one destination. Some of them are always down, which is not
// the operator's problem. So this destination is down only if no DNS resolver answers.
//
// Any other destination is down if the last attempts to reach it have failed (Failures). It is slow if its server
// answers, but defers all mail (Refusing, the time since when it does).
func Outflows(destinations []deliver.DestinationStatus, dnsFailingSince time.Time) []api.Outflow {
	flows := map[mail.QueueKey]api.Outflow{}
	for _, d := range destinations {
		queue, ok := view.FlowQueue(d.Key)
		if !ok {
			continue
		}

		f := flows[queue]
		f.Queue = queue
		f.Rate += d.PerSecond
		switch byMX := queue != d.Key; { // FlowQueue renames only the queues of MX domains
		case byMX && !dnsFailingSince.IsZero() && d.Failures > 0:
			f.State, f.Note = api.FlowDown, "no DNS resolver is responding"
		case byMX:
		case d.Failures > 0:
			f.State, f.Note = api.FlowDown, d.Reply.String()
		case d.Refusing != 0:
			f.State, f.Note = api.FlowSlow, d.Reply.String()
		}

		if f.Rate > 0 || f.State != "" {
			flows[queue] = f
		}
	}

	return slices.SortedFunc(maps.Values(flows), func(a, b api.Outflow) int { return cmp.Compare(a.Queue, b.Queue) })
}

// SplitDetours returns the destinations to which this member delivers by itself, and a notice for each reason why
// other members deliver its mail. That mail flows, so its destinations must not be shown as down.
// Deliveries to a database that hang get a notice, too, because they fail only after minutes.
func SplitDetours(q *queue.Queue, all []deliver.DestinationStatus) (own []deliver.DestinationStatus, notices []string) {
	if q.KeepsRestarting() {
		notices = append(notices, "keeps restarting during deliveries, so other members are delivering its mail where possible; "+
			`run "journalctl -u mailraft" on its host to find out why`)
	}
	for _, d := range all {
		if cause := q.DetourCause(d.Key); cause != nil {
			const text = "cannot connect to %s, so other members are delivering that mail; check the host's firewall, routing and DNS (%v)"
			notices = append(notices, fmt.Sprintf(text, destinationName(d.Key), cause))
			continue
		}
		own = append(own, d)
		if d.Stalled && d.Key.Kind() == mail.QueueDatabase {
			notices = append(notices, "its deliveries to "+destinationName(d.Key)+" are stalled")
		}
	}
	return own, notices
}

// failingDomainsMin is the number of domains without reachable DNS records from which status
// reports a problem. There are always some domains whose DNS is broken.
const failingDomainsMin = 5

// UnusableDestinations returns the next hops and databases that accept no mail
// although this member has mail for them. Domains whose MX records cannot be found
// are reported as one entry, and only if all DNS queries fail.
func UnusableDestinations(
	state *fsm.FSM, self mail.MemberID, destinations []deliver.DestinationStatus, dnsFailingSince time.Time,
) (list []api.UnusableDestination) {
	v := state.View()
	defer v.Close()
	domains := 0
	for _, d := range destinations {
		// since is when the trouble began: the first deferral of all mail, or the first failure if that was earlier.
		since := d.Refusing
		if d.Failures > 0 && (since == 0 || d.Since < since) {
			since = d.Since
		}
		byMX := strings.HasPrefix(d.Key.NextHop(), directory.MX+":")
		isOurProblem := since != 0 && (!byMX || !dnsFailingSince.IsZero())
		switch {
		case !isOurProblem || !hasMail(v, self, d.Key):
		case byMX:
			domains++
		default:
			list = append(list, api.UnusableDestination{
				Name:  destinationName(d.Key),
				Queue: d.Key,
				Since: since,
				Error: d.Reply.String(),
			})
		}
	}
	if domains >= failingDomainsMin {
		list = append(list, api.UnusableDestination{
			Name:  fmt.Sprintf("%d domains (no DNS resolver is responding)", domains),
			Since: mail.At(dnsFailingSince),
		})
	}
	return list
}

// destinationName returns the next hop or the database of a queue. Other queues keep their keys.
func destinationName(key mail.QueueKey) string {
	if key.Kind() == mail.QueueRelay || key.Kind() == mail.QueueDatabase {
		return key.Name()
	}
	return string(key)
}

// hasMail reports whether a member has mail for a destination.
func hasMail(v *tables.View, primary mail.MemberID, key mail.QueueKey) bool {
	for range v.Due(primary, key) {
		return true
	}
	return false
}
