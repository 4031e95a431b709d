package limit

import (
	"cmp"
	"container/list"
	"fmt"
	"net/netip"
	"sync"
	"time"

	"mailraft/internal/mail"
)

// Places limits how many connections use a resource, such as an SMTP server, at the same time. Each
// connection needs a place. With a plain limit, an attacker could keep everybody else out by opening
// connections and doing nothing. Therefore:
//
//   - Some places are reserved for known clients, such as our own users. All other clients are strangers.
//   - If no place is free, a new connection takes the place of the connection that wastes the most time;
//     see Place.waste. A connection that is being served keeps its place, because its client would
//     otherwise send its request again.
type Places struct {
	max, reserved int

	mu                sync.Mutex
	strangers, knowns list.List // of *Place, in the order of their arrival
	networks          map[netip.Prefix]*neighbours
	shortage          Shortage
}

// neighbours counts the places of a network.
type neighbours struct {
	prefix netip.Prefix
	places int
}

// Place is the right of one connection to use the resource. The methods of a nil Place do
// nothing.
type Place struct {
	of      *Places
	isKnown bool
	element *list.Element // in the list of strangers or knowns; nil after the place was lost or given back
	state   state
	revoke  func()      // closes the connection
	network *neighbours // nil if it is not known
	// progress is the time of the last request that has succeeded. While a request is being
	// received, it advances with the received bytes.
	progress time.Time
}

type state int

const (
	idle      state = iota // waits for the client's next request
	receiving              // a request has begun, and is not complete
	serving                // the client waits for our reply
)

const (
	// normalSpeed is the speed in bytes per second with which a client makes progress as fast
	// as time passes.
	normalSpeed = 64 << 10
	// manyPlaces is the number of connections from a network at which an unfinished request
	// counts like an idle connection.
	manyPlaces = 10
	// protected is the result of waste for a place that cannot be taken.
	protected time.Duration = -1
)

// waste returns the time that the connection has wasted, or protected if its place cannot be taken.
//
// The basis is the time since Place.progress. The state of the connection decides how much of it counts:
//
//   - idle: all of it.
//   - receiving: a share that grows with the connections from the same network, and is 1 at manyPlaces. The
//     client would have to send its request again, so a lone slow client is spared. But a few networks with
//     many slow requests cannot keep others out. The place is protected if it is the only one of its
//     network, or has no network, which is the case for known clients.
//   - serving: the place is protected.
func (pl *Place) waste(now time.Time) time.Duration {
	wasted := now.Sub(pl.progress)
	switch {
	case pl.state == idle:
		return wasted
	case pl.state == receiving && pl.network != nil && pl.network.places > 1:
		return wasted * time.Duration(pl.network.places) / manyPlaces
	}
	return protected
}

// Shortage describes the last period in which new connections found no free place.
type Shortage struct {
	Since, Last time.Time
	Closed      int // slow connections that were closed for new ones
	Refused     int // new connections that were refused because all others were being served
}

// String describes the shortage for administrators. It returns "" if there is none.
func (s Shortage) String() string {
	if s.Last.IsZero() {
		return ""
	}
	return fmt.Sprintf("since %s, %d idle or slow connections have been evicted and %d new connections refused",
		mail.At(s.Since), s.Closed, s.Refused)
}

// shortageTime is how long all new connections must find a free place before a shortage is over.
const shortageTime = 10 * time.Minute

// NewPlaces returns places for most connections. Some of them are reserved for known
// clients.
func NewPlaces(most, reserved int) *Places {
	return &Places{max: most, reserved: reserved, networks: map[netip.Prefix]*neighbours{}}
}

// list returns the list to which the place belongs.
func (pl *Place) list() *list.List {
	if pl.isKnown {
		return &pl.of.knowns
	}
	return &pl.of.strangers
}

// Enter returns a place for a new connection, or nil if there is none. revoke is called if
// another connection takes the place. It must close the connection and not block.
func (p *Places) Enter(known bool, revoke func()) *Place {
	place, revoked := p.enter(known, revoke)
	if revoked != nil {
		revoked()
	}
	return place
}

// enter is Enter under the lock. revoked is the revoke function of the connection that has lost its place,
// or nil.
func (p *Places) enter(known bool, revoke func()) (place *Place, revoked func()) {
	p.mu.Lock()
	defer p.mu.Unlock()
	place = &Place{of: p, isKnown: known, revoke: revoke, progress: time.Now()}
	strangers, knowns := &p.strangers, &p.knowns
	switch {
	case !known && strangers.Len() >= p.max-p.reserved:
		revoked = p.revokeSlowest(strangers)
	case strangers.Len()+knowns.Len() >= p.max:
		// Strangers never use reserved places, so known clients have at least their share here. Therefore a
		// known client loses its place first.
		revoked = p.revokeSlowest(knowns, strangers)
	default:
		place.element = place.list().PushBack(place)
		return place, nil
	}
	if revoked == nil {
		return nil, nil
	}
	place.element = place.list().PushBack(place)
	return place, revoked
}

// revokeSlowest takes the place of the connection that wastes the most time. It tries the lists
// in their order, and returns nil if no place can be taken. The caller holds mu.
func (p *Places) revokeSlowest(lists ...*list.List) (revoked func()) {
	now := time.Now()
	if now.Sub(p.shortage.Last) > shortageTime {
		p.shortage = Shortage{Since: now}
	}
	p.shortage.Last = now
	for _, l := range lists {
		if slowest := findSlowest(l, now); slowest != nil {
			slowest.remove()
			p.shortage.Closed++
			return slowest.revoke
		}
	}
	p.shortage.Refused++
	return nil
}

// findSlowest returns the place that wastes the most time, or nil if none can be taken.
func findSlowest(l *list.List, now time.Time) (slowest *Place) {
	most := protected
	for e := l.Front(); e != nil; e = e.Next() {
		place := e.Value.(*Place)
		if wasted := place.waste(now); wasted > most {
			slowest, most = place, wasted
		}
	}
	return slowest
}

// Close takes all places, and gives no more.
func (p *Places) Close() {
	p.mu.Lock()
	p.max, p.reserved = 0, 0
	var revoked []func()
	for _, l := range []*list.List{&p.strangers, &p.knowns} {
		for l.Len() > 0 {
			place := l.Front().Value.(*Place)
			place.remove()
			revoked = append(revoked, place.revoke)
		}
	}
	p.mu.Unlock()
	for _, revoke := range revoked {
		revoke()
	}
}

// Len returns the number of connections that have a place.
func (p *Places) Len() int {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.strangers.Len() + p.knowns.Len()
}

// Shortage returns the present shortage. It is zero if there is none.
func (p *Places) Shortage() Shortage {
	p.mu.Lock()
	defer p.mu.Unlock()
	if time.Since(p.shortage.Last) > shortageTime {
		return Shortage{}
	}
	return p.shortage
}

// SetServing says whether the connection is being served. While it is not, another
// connection can take its place.
func (pl *Place) SetServing(isServing bool) {
	if isServing {
		pl.setState(serving)
	} else {
		pl.setState(idle)
	}
}

// SetReceiving says that the connection waits for the rest of a request. Another connection can
// take its place if too many connections of its network are slow.
func (pl *Place) SetReceiving() { pl.setState(receiving) }

func (pl *Place) setState(s state) {
	pl.update(func() { pl.state = s })
}

// update calls change under the lock of the places. It does nothing if pl is nil.
func (pl *Place) update(change func()) {
	if pl == nil {
		return
	}
	pl.of.mu.Lock()
	defer pl.of.mu.Unlock()
	change()
}

// SetNetwork says from which network a stranger is.
func (pl *Place) SetNetwork(prefix netip.Prefix) {
	pl.update(func() {
		if !prefix.IsValid() || pl.element == nil || pl.network != nil {
			return
		}
		pl.network = cmp.Or(pl.of.networks[prefix], &neighbours{prefix: prefix})
		pl.network.places++
		pl.of.networks[prefix] = pl.network
	})
}

// RecordProgress is called when a request of the client has succeeded.
func (pl *Place) RecordProgress() {
	pl.update(func() { pl.progress = time.Now() })
}

// RecordInput is called when a part of a request was received. It reduces the wasted time by the time
// that these bytes take at normalSpeed, but not below zero.
func (pl *Place) RecordInput(bytes int) {
	pl.update(func() {
		pl.progress = pl.progress.Add(time.Duration(bytes) * time.Second / normalSpeed)
		if now := time.Now(); pl.progress.After(now) {
			pl.progress = now
		}
	})
}

// IsKnown reports whether the place counts as that of a known client.
func (pl *Place) IsKnown() bool { return pl != nil && pl.isKnown }

// SetKnown is called when a stranger has turned out to be a known client.
func (pl *Place) SetKnown() {
	pl.update(func() {
		if pl.element != nil && !pl.isKnown {
			pl.remove()
			pl.isKnown = true
			pl.element = pl.list().PushBack(pl)
		}
	})
}

// Leave gives the place back. Further calls do nothing.
func (pl *Place) Leave() { pl.update(pl.remove) }

// remove removes the place from its list and its network. The caller holds mu.
func (pl *Place) remove() {
	if pl.element == nil {
		return
	}
	pl.list().Remove(pl.element)
	pl.element = nil
	if n := pl.network; n != nil {
		n.places--
		if n.places == 0 {
			delete(pl.of.networks, n.prefix)
		}
		pl.network = nil
	}
}
