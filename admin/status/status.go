package status

import (
	"cmp"
	"context"
	"slices"

	"github.com/prometheus/client_golang/prometheus"

	"mailraft/admin/api"
	"mailraft/admin/view"
	"mailraft/fsm/coverage"
	"mailraft/fsm/safetynet"
	"mailraft/fsm/tables"
	"mailraft/internal/mail"
)

// Host is the member on which the Reporter runs. It supplies the facts that are not in the replicated state.
type Host interface {
	// Reports returns the report of the member, and those of the other members that reply.
	Reports(ctx context.Context) api.Reports
	// Ready returns the conditions under which the member accepts mail.
	Ready() []api.Check
}

// Reporter builds the status document, from which administrators and monitoring learn the health of the boundary. This
// file collects the facts from the replicated state and from the reports of the members. judge.go then decides what the
// facts mean for mail.
type Reporter struct {
	State interface {
		View() *tables.View
		Coverage() *coverage.Sums
	}
	Host Host
	CA   interface {
		CAEnd(der []byte) (pin string, end mail.Time)
	}
	// CatchUp returns when State includes everything that was committed before the call. It may be nil.
	CatchUp func(ctx context.Context) error
	Metrics []prometheus.Collector // metrics of other packages, for /metrics
	Names   []string               // host names under which the health listener serves /metrics, see checkName
	scans   scans
	memory  memory
	day     dayCounter
}

// Status returns the status of the boundary as of v. If the queue is long, its numbers may be some seconds old.
func (r *Reporter) Status(ctx context.Context, v *tables.View) api.Status {
	return r.collectStatus(ctx, v, r.scans.currentQueue(v))
}

// RecentStatus returns the status of the boundary as of v, with the numbers of the last scan of the
// queue. So programs can request it often.
func (r *Reporter) RecentStatus(ctx context.Context, v *tables.View) api.Status {
	return r.collectStatus(ctx, v, r.scans.recentQueue(v))
}

// collectStatus asks the members for their reports, and returns the complete, judged status.
func (r *Reporter) collectStatus(ctx context.Context, v *tables.View, q *queueScan) api.Status {
	names := view.NamesOf(v)
	reports := r.Host.Reports(ctx)
	leader, _ := reports.OfLeader()
	st := api.Status{
		AsOf:        view.AsOf(v),
		Member:      reports.Own().MemberStatus,
		LeaderView:  leader.LeaderView,
		Checks:      r.Host.Ready(),
		Queue:       q.total,
		Suspensions: []string{},
	}

	st.Member.LeaderName = names.Name(st.Member.Leader)
	st.Members = Members(v, reports)
	suspensions := slices.Collect(v.Suspensions())
	for _, s := range suspensions {
		st.Suspensions = append(st.Suspensions, cmp.Or(string(s.Key), api.AllQueues))
	}

	st.Databases = r.describeDatabases(v)
	st.Requests = summarizeRequests(v, names, st.Time)
	st.SafetyNet = describeSafetyNet(v, st.Requests.Items, st.Time)
	st.RefusedImports = slices.Collect(v.ImportRefusals())

	st.Boundary = r.describeBoundary(v, st.Members, q.lost)
	voting := st.Boundary.VotersUp - countSetBack(st.Members, reports.ByMember)
	st.Boundary.Tolerance = min(st.Boundary.Tolerance, max(voting-(st.Boundary.Voters/2+1), 0))
	st.Flow = describeFlow(v, &st, reports, q.waiting)

	filling := map[mail.MemberID]bool{}
	for m := range v.Members() {
		filling[m.ID] = v.IsFilling(&m, m.Joined)
	}

	var awaited []string
	for f := range v.Formers() {
		if f.IsAwaited() {
			awaited = append(awaited, f.Name)
		}
	}

	judge(&st, facts{
		peers:       slices.Collect(v.Peers()),
		awaited:     awaited,
		reports:     reports.ByMember,
		Params:      v.Params(),
		filling:     filling,
		suspensions: suspensions,
		waiting:     q.byDatabase,
		notices:     q.notices,
		day:         r.day.countDay(v),
		siteRecords: findSiteRecords(v),
		largest:     findLargestClients(v, reports),
	})
	r.memory.complete(&st.Answers, st.Now()) // adds since when "accepted", "delivered" and "protected" have had their values
	return st
}

// describeDatabases describes all databases, with the holders to which a failover would send all mail again.
func (r *Reporter) describeDatabases(v *tables.View) []api.Database {
	list := []api.Database{}
	for d := range v.Databases() {
		doc := view.Database(v, d)
		for i := range doc.Copies {
			if c := &doc.Copies[i]; view.ResendsAll(v, d, c.Copy) {
				if resends := r.CountDeliveries(v, d.Name); resends.Counting || resends.Deliveries > 0 {
					c.Resends = &resends
				}
			}
		}
		list = append(list, doc)
	}
	return list
}

// CountDeliveries returns how many deliveries to a database the Safety Net has. The Safety Net keeps
// delivered mail for some time, so that it can be sent again after a failover.
func (r *Reporter) CountDeliveries(v *tables.View, database string) api.Resends {
	if sums := r.State.Coverage(); sums.Complete() {
		return api.Resends{Deliveries: sums.Total(database).Deliveries}
	}
	return api.Resends{Counting: hasDeliveries(v, database, 0)}
}

func (r *Reporter) describeBoundary(v *tables.View, members []api.MemberInfo, lost int) api.BoundaryInfo {
	b, _ := v.Boundary()
	info := api.BoundaryInfo{
		ID:           b.Boundary,
		Name:         b.Name,
		Generation:   b.Generation,
		Created:      b.Created,
		Opened:       b.Opened,
		Protected:    v.Params().ShadowRedundancyEnabled,
		Voters:       len(b.Voters),
		Lost:         lost,
		Recovery:     b.Recovery,
		Restored:     b.Restored,
		Rollback:     b.Rollback,
		Holders:      len(b.Voters), // until a shard needs fewer
		FollowJumpAt: b.FollowJumpAt,
		NextFormatAt: b.NextFormatAt,
	}

	runningVoters := map[int]int{} // by the number of the shard
	inService := map[int]int{}     // those of runningVoters that are not drained
	delivering := 0
	for _, m := range members {
		if !m.IsRunning() || m.Role == api.RoleNonVoter {
			continue
		}
		info.VotersUp++
		runningVoters[m.Shard]++
		if m.State == api.MemberUp && !m.Witness {
			delivering++
			inService[m.Shard]++
		}
	}

	// The boundary needs a majority of the voters, and a member that accepts and delivers mail. Each message needs one
	// of the members that have stored it, and new mail needs enough disks with room. A drained member does not take over
	// from the other members of its shard. If all of them are drained, the shard gets no new mail to deliver.
	info.Tolerance = min(info.VotersUp-(info.Voters/2+1), delivering-1)
	for _, shard := range v.Settings().Shards() {
		holders := v.Settings().HoldersNeeded(shard)
		info.Holders = min(info.Holders, holders)
		keepers := cmp.Or(inService[shard.Number()], runningVoters[shard.Number()])
		info.Tolerance = min(info.Tolerance, holders-1, keepers-1, countStoring(members)-holders)
	}
	info.Tolerance = max(info.Tolerance, 0)

	_, info.CAExpires = r.CA.CAEnd(b.CA)
	if v.Tables.Applied().Time < b.GraceUntil {
		info.GraceUntil = b.GraceUntil
	}
	if b.Theft != nil {
		info.StolenMember = b.Theft.Member
	}
	if b.Rotation != nil {
		info.CARotationSince = b.Rotation.Since
	}
	return info
}

// requestsShown limits the number of resubmit requests in a status.
const requestsShown = 50

// summarizeRequests counts the resubmit requests by state, and lists the first open requests.
func summarizeRequests(v *tables.View, names view.Names, now mail.Time) api.RequestsInfo {
	info := api.RequestsInfo{States: map[string]int{}, Items: []api.Request{}}
	for r := range v.Requests(0) {
		info.States[r.State.String()]++
		if !r.Open() {
			continue
		}
		info.Open++
		if len(info.Items) < requestsShown {
			info.Items = append(info.Items, view.Request(v, r, names, now))
		}
	}
	return info
}

// describeSafetyNet explains why the Safety Net keeps mail longer than its hold time: either expiry is
// stopped after an outage (ExpiryPause), or the search of a request has not passed this mail yet (Pins).
func describeSafetyNet(v *tables.View, requests []api.Request, now mail.Time) api.SafetyNetInfo {
	b, _ := v.Boundary()
	info := api.SafetyNetInfo{HeldSince: max(safetynet.HeldSince(v.Tables, now), b.Created)}
	if h, ok := safetynet.FindPause(v.Tables, now); ok {
		info.ExpiryPause = &api.ExpiryPause{From: h.From, Until: h.Since, Ends: h.Until, Databases: h.Databases}
	}

	expired := now.Add(-v.Params().SafetyNetHoldTime)
	for _, r := range requests {
		isSearching := !r.Scanned && r.Position != 0
		if isSearching && r.Position < expired {
			info.Pins = append(info.Pins, api.RequestPin{Request: r.ID, From: r.Position})
		}
	}
	return info
}
