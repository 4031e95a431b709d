package report

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"mailraft/admin/api"
	"mailraft/admin/view"
	"mailraft/deliver"
	"mailraft/fsm/tables"
	"mailraft/internal/directory"
	"mailraft/internal/mail"
	"mailraft/internal/phrase"
	"mailraft/member/queue"
)

// Outflows summarizes this member's outgoing mail for the status display. It
// returns the destinations that are currently receiving mail or having trouble,
// sorted by queue. dnsFailingSince is zero unless all DNS resolvers are
// failing.
//
// A destination is down if the latest attempts to reach it failed (Failures
// counts consecutive failures), and slow if a mailbox server responds but defers
// all mail.
//
// Remote domains that we deliver to by MX lookup ("MX domains") are combined
// into one entry. Some of them are always down, and the operator can't fix
// that, so this entry is only marked down when no DNS resolver is responding,
// or several domains are unreachable and no other has responded.
func Outflows(destinations []deliver.DestinationStatus, dnsFailingSince time.Time) []api.Outflow {
	flows := map[mail.QueueKey]api.Outflow{}
	isBlocked := tables.Count(destinations, suggestsBlockedPort) >= tables.MinStalledDomains
	for _, d := range destinations {
		queue, hasServer := view.FlowQueue(d.Key)
		if !hasServer {
			continue
		}

		f := flows[queue]
		f.Queue = queue
		f.Rate += d.PerSecond
		switch byMX := queue != d.Key; { // FlowQueue only changes the keys of MX domains
		case byMX && !dnsFailingSince.IsZero() && d.Failures > 0:
			f.State, f.Note = api.FlowDown, "no DNS resolver is responding"
		case byMX && isBlocked:
			f.State, f.Note = api.FlowDown, "no mail server can be reached"
		case byMX:
		case d.Failures > 0:
			f.State, f.Note = api.FlowDown, d.Reply.String()
		case d.DeferringSince != 0:
			f.State, f.Note = api.FlowSlow, d.Reply.String()
		}

		if f.Rate > 0 || f.State != "" {
			flows[queue] = f
		}
	}

	return slices.SortedFunc(maps.Values(flows), func(a, b api.Outflow) int { return cmp.Compare(a.Queue, b.Queue) })
}

// SplitDetours returns the destinations whose mail this member delivers
// directly. It leaves out those with a detour. That mail is still flowing, so
// they shouldn't be shown as down.
//
// It also returns status notices for each detour and fallback, for this member
// being in a restart loop, and for stalled deliveries to a database, which would
// otherwise take minutes to show up as failures.
func SplitDetours(q *queue.Queue, all []deliver.DestinationStatus) (own []deliver.DestinationStatus, notices []mail.MemberProblem) {
	if q.InRestartLoop() {
		const text = "keeps restarting during deliveries, so other members are delivering its mail where possible"
		notices = append(notices, mail.Problemf("restart-loop", "", text).WithFixes(ShowCrashes))
	}
	for _, d := range all {
		subject, name := string(d.Key), destinationName(d.Key)
		if d.Fallback != "" {
			const text = "cannot use %s, so it is using the fallback %s (%s)"
			p := mail.Problemf("fallback", subject, text, name, d.Fallback, d.FallbackCause.Text)
			notices = append(notices, p.WithFixes(NextHopTest("Check the next hop", d.Addr)))
		}

		cause := q.DetourCause(d.Key)
		if login, ok := errors.AsType[queue.LoginError](cause); ok {
			p := mail.Problemf("login-detour", subject, "cannot log in to %s, so it hands that mail to members that can (%v)", name, cause)
			notices = append(notices, p.WithFixes(NextHopTest("Fix the credential, then test it", login.Addr)))
			continue
		}
		if cause != nil {
			const text = "cannot connect to %s, so other members are delivering that mail; check the host's firewall, routing and DNS (%v)"
			notices = append(notices, mail.Problemf("detour", subject, text, name, cause))
			continue
		}
		own = append(own, d)
		if d.Stalled && d.Key.Kind() == mail.QueueDatabase {
			notices = append(notices, mail.Problemf("stalled-deliveries", subject, "its deliveries to %s are stalled", name))
		}
	}
	return own, notices
}

// ShowCrashes is the fix for a member that keeps restarting.
var ShowCrashes = mail.Fix{Label: "Find out why it keeps restarting", Task: mail.TaskShowCrashes}

// NextHopTest returns a fix that tests the next hop at addr.
func NextHopTest(label string, addr directory.Addr) mail.Fix {
	return mail.Fix{Label: label, Command: phrase.ShellCommand("mailraft directory next-hop test", addr.String())}
}

func isMXDomain(d deliver.DestinationStatus) bool {
	return directory.HopOf(d.Key).IsMX()
}

// suggestsBlockedPort reports whether d is an MX domain that's unreachable for a
// reason that may be on our side.
func suggestsBlockedPort(d deliver.DestinationStatus) bool {
	return isMXDomain(d) && d.Failures > 0 && !d.IsDomainFault
}

// viewer provides snapshots of the replicated state.
type viewer interface{ View() *tables.View }

// namedHops returns the keys of the next hops that the directory or
// notification-next-hop sends mail to.
func namedHops(v *tables.View) map[directory.Addr]bool {
	hops := v.RoutedHops()
	hops[v.Params().NotificationNextHop.Key()] = true
	return hops
}

// BounceRuns converts runs to their admin API form. It leaves out next hops that
// are no longer used, since no delivery would ever end their runs.
func BounceRuns(state viewer, runs []deliver.BounceRun) (list []api.BounceRun) {
	v := state.View()
	defer v.Close()
	for _, run := range runs {
		if _, isDatabase := v.Database(run.Database); isDatabase || namedHops(v)[directory.Addr(run.Database).Key()] {
			list = append(list, api.BounceRun(run))
		}
	}
	return list
}

// UnusableDestinations returns the next hops and databases that this member has
// mail for, but that are unreachable or, for a database, deferring everything.
// MX domains are combined into one entry. It's only included if at least
// tables.MinStalledDomains are affected, and either DNS is down (dnsFailingSince
// is nonzero) or no other domain has responded since. A next hop such as
// mx:relay.example, which an administrator has named, is listed like any other.
func UnusableDestinations(
	state viewer, self mail.MemberID, destinations []deliver.DestinationStatus, dnsFailingSince time.Time,
) (list []api.UnusableDestination) {
	v := state.View()
	defer v.Close()
	isDNSDown := !dnsFailingSince.IsZero()
	named := sync.OnceValue(func() map[directory.Addr]bool { return namedHops(v) })
	var domains []api.UnusableDestination
	for _, d := range destinations {
		// The problem started with the first failure or when the server began
		// deferring all mail, whichever was earlier.
		since := d.DeferringSince
		if d.Failures > 0 && (since == 0 || d.FailingSince < since) {
			since = d.FailingSince
		}
		if since == 0 || d.Addr.IsWebhook() { // the status finds stuck events in the queue
			continue
		}
		isCombined := isMXDomain(d) && !named()[directory.HopOf(d.Key)]
		isOurProblem := !isCombined || isDNSDown || suggestsBlockedPort(d)
		if !isOurProblem || !hasMail(v, self, d.Key) {
			continue
		}

		u := api.UnusableDestination{Name: destinationName(d.Key), Queue: d.Key, Since: since, Error: d.Reply.String()}
		u.LoginRejected = d.LoginRejected
		if isCombined {
			domains = append(domains, u)
		} else {
			list = append(list, u)
		}
	}
	if len(domains) < tables.MinStalledDomains {
		return list
	}

	// The problem only began when enough domains were failing.
	slices.SortFunc(domains, func(a, b api.UnusableDestination) int { return cmp.Compare(a.Since, b.Since) })
	last := domains[tables.MinStalledDomains-1]
	all := api.UnusableDestination{Name: fmt.Sprintf("the Internet (%d domains tried)", len(domains)), Since: last.Since, Error: last.Error}
	if isDNSDown {
		all.Since, all.Error = max(all.Since, mail.At(dnsFailingSince)), "no DNS resolver is responding"
	}
	return append(list, all)
}

func destinationName(key mail.QueueKey) string {
	if key.Kind() == mail.QueueRelay || key.Kind() == mail.QueueDatabase {
		return key.Name()
	}
	return string(key)
}

// hasMail reports whether member has any mail to deliver in the given queue,
// whether or not it's due yet.
func hasMail(v *tables.View, member mail.MemberID, key mail.QueueKey) bool {
	for range v.QueueEntries(member, key) {
		return true
	}
	return false
}
