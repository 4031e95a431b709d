package deliver

import (
	"cmp"
	"math"
	"slices"
	"time"

	"mailraft/internal/directory"
	"mailraft/internal/limit"
	"mailraft/internal/mail"
)

// This file applies a smart host's limits on rate and connections, which are
// for the whole cluster. Each member that's delivering takes an equal share, so
// they don't have to coordinate. A member is only marked down once its lease has
// expired, so it has stopped using its share by the time the others inherit it.

// pace records what has been sent to a smart host with a rate limit. It uses the
// local clock, because cluster time is too coarse for spacing deliveries.
type pace struct {
	lastStart    time.Time // of the latest delivery
	transactions int       // since then, including that delivery's
}

// smartHost returns dest's settings, or the zero value if it's a database or
// is found through MX records.
func (d *Deliverer) smartHost(dest Destination) directory.NextHop {
	if d.NextHop == nil || directory.HopOf(dest.Key) == "" || dest.IsMX() {
		return directory.NextHop{}
	}
	return d.NextHop(dest.Addr)
}

// freeShare returns how many more deliveries this member may start to hop. If
// it's the rate that allows none, wait is the time until it will. d.mu must be
// held.
func (d *Deliverer) freeShare(hop directory.NextHop) (n int, wait time.Duration) {
	if !hop.IsLimited() {
		return math.MaxInt, 0
	}
	key, members := hop.Key(), d.Members()

	n = math.MaxInt
	if hop.MaxConnections > 0 {
		n = max(1, hop.MaxConnections/members)
		for _, f := range d.flights {
			if f.hop.Address != "" && !f.transportReturned && f.hop.Key() == key {
				n--
			}
		}
	}

	// Space the deliveries evenly, since we don't know when the server's own
	// counting period starts.
	if rate, err := limit.ParseRate(hop.Rate); err == nil && !rate.IsZero() {
		p := d.paces[key]
		gap := rate.Per * time.Duration(members) / time.Duration(rate.Count)
		if wait = time.Until(p.lastStart.Add(gap * time.Duration(p.transactions))); wait > 0 {
			return 0, wait
		}
		n = min(n, 1)
	}
	return max(0, n), 0
}

// takeTurns reorders the jobs for limited smart hosts, so that the queues that
// have waited longest come first. Several queues can share one host's limits,
// as with a fallback, and the first would otherwise get every turn. d.mu must be
// held.
func (d *Deliverer) takeTurns(jobs []Job, now mail.Time) {
	var positions []int
	var limited []Job
	for i := range jobs {
		if hop, _ := d.chooseHop(jobs[i].Destination, now); hop.IsLimited() {
			positions, limited = append(positions, i), append(limited, jobs[i])
		}
	}

	lastUsed := func(j Job) mail.Time {
		if c := d.lookupCircuit(j.Destination); c != nil {
			return c.lastUsed
		}
		return 0
	}
	slices.SortStableFunc(limited, func(a, b Job) int { return cmp.Compare(lastUsed(a), lastUsed(b)) })
	for n, i := range positions {
		jobs[i] = limited[n]
	}
}

// chargeRate counts the transactions for some of f's recipients against its
// smart host's rate. There's only one, unless a fallback takes fewer recipients
// at a time than the job was sized for. d.mu must be held.
func (d *Deliverer) chargeRate(f *flight, recipients int) {
	if f.hop.Rate == "" {
		return
	}
	p := d.paces[f.hop.Key()]
	if f.startedLocalClock.After(p.lastStart) {
		p = pace{lastStart: f.startedLocalClock}
	}
	size := cmp.Or(f.hop.MaxRecipients, SmartHostRecipients)
	p.transactions += (recipients + size - 1) / size
	d.paces[f.hop.Key()] = p
	d.Kick() // so that the loop learns when the next delivery can start
}
