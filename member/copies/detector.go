package copies

import (
	"context"
	"errors"
	"net/url"
	"slices"
	"sync"
	"syscall"
	"time"

	"mailraft/cluster/link"
	"mailraft/cluster/pki"
	"mailraft/fsm"
	"mailraft/fsm/failover"
	"mailraft/internal/await"
	"mailraft/internal/mail"
	"mailraft/resubmit"
)

// A program that restarts, hangs or waits for its disk deserves patience, but a host without power does not. A TCP ping tells
// them apart, because a living kernel accepts or refuses a connection whatever the programs do. See resubmit/DESIGN.md.

const (
	pingInterval = 500 * time.Millisecond // it is also the timeout of a ping
	pingsPerList = 10                     // rounds of pings after which the hosts are read from the state again
	pollTimeout  = time.Second
	// blockedAfter is how long pings must fail to count as blocked. By then, the connections to a dead member have ended too.
	blockedAfter = 30 * time.Second
)

// Detector is the failure detector for the hosts of copies. It runs on each voter, also on a witness, and needs no leader,
// because the leader's host may be the dead one. The exported fields must be set before any method is called.
type Detector struct {
	Self     mail.MemberID
	State    *fsm.FSM
	Caller   link.Caller
	Manager  *resubmit.Manager
	Pressure func() resubmit.Pressure
	// Ping opens and closes a TCP connection to an address, or to the contact of a member.
	Ping func(ctx context.Context, addr string) error

	mu         sync.Mutex
	watch      *resubmit.Watch // nil until Run
	histories  map[mail.MemberID]pingHistory
	majorityAt time.Time // start of the last round in which a majority of the voters has answered
}

// host is the host of another member.
type host struct {
	contact  string
	copyAddr string // host and port of a copy on this host; empty if there is none
}

// pingHistory sums up the pings of a host. Its durations add up rounds instead of reading a clock, so that a member
// that was paused itself suspects no other host.
type pingHistory struct {
	silentFor  time.Duration // no port of the host has answered, while a majority has
	failingFor time.Duration // the cluster port has accepted no ping
}

// Run pings the hosts until ctx ends. watch has the findings of this member about the copies.
func (d *Detector) Run(ctx context.Context, watch *resubmit.Watch) {
	d.mu.Lock()
	d.watch = watch
	d.mu.Unlock()

	for ctx.Err() == nil {
		hosts := d.listHosts()
		for range pingsPerList {
			began := time.Now()
			d.pingAll(ctx, hosts)
			await.Sleep(ctx, pingInterval-time.Since(began))
		}
	}
}

// listHosts returns the hosts of copies, and those of the voters, which show whether this member is cut off itself.
// It returns none if no database could use the result.
func (d *Detector) listHosts() map[mail.MemberID]host {
	v := d.State.View()
	defer v.Close()

	copyAddrs := map[mail.MemberID]string{}
	for db := range v.Databases() {
		for _, c := range db.Copies {
			u, err := url.Parse(c.Addr)
			if err != nil || len(db.Copies) == 1 {
				continue
			}
			if m := failover.FindHostMember(v.Tables, db, c); m != nil {
				copyAddrs[m.ID] = u.Host
			}
		}
	}

	s := v.Settings()
	if len(copyAddrs) == 0 || !s.Voter(d.Self) {
		return nil
	}

	hosts := map[mail.MemberID]host{}
	for _, m := range s.Members {
		if addr, hasCopy := copyAddrs[m.ID]; m.ID != d.Self && (hasCopy || s.Voter(m.ID)) {
			hosts[m.ID] = host{contact: m.Contact(), copyAddr: addr}
		}
	}
	return hosts
}

// pingAll runs one round of pings, and records the results.
func (d *Detector) pingAll(ctx context.Context, hosts map[mail.MemberID]host) {
	began, s := time.Now(), d.State.Settings()
	ctx, cancel := context.WithTimeout(ctx, pingInterval)
	defer cancel()

	answered, accepted := map[mail.MemberID]bool{d.Self: true}, map[mail.MemberID]bool{}
	ping := func(id mail.MemberID, addr string) {
		err := d.Ping(ctx, addr)
		d.mu.Lock()
		defer d.mu.Unlock()
		answered[id] = answered[id] || err == nil || errors.Is(err, syscall.ECONNREFUSED)
		accepted[id] = accepted[id] || err == nil && addr == hosts[id].contact
	}

	// A firewall or a full listen backlog may silence only the cluster port. So a suspect is also pinged at the port of its
	// copy, except by a witness, which has no access to mailbox servers.
	self := s.Member(d.Self)
	mayPingCopies := self != nil && !self.Witness
	var pings sync.WaitGroup
	for id, h := range hosts {
		pings.Go(func() { ping(id, h.contact) })
		if mayPingCopies && h.copyAddr != "" && d.SilentFor(id) > 0 {
			pings.Go(func() { ping(id, h.copyAddr) })
		}
	}
	pings.Wait()

	d.mu.Lock()
	defer d.mu.Unlock()
	reachesMajority := isMajority(s.Boundary.Voters, answered)
	if reachesMajority {
		d.majorityAt = began
	}

	histories := map[mail.MemberID]pingHistory{}
	for id := range hosts {
		h := d.histories[id]
		switch {
		case accepted[id]:
			continue
		case answered[id]:
			h.silentFor = 0
		case reachesMajority:
			h.silentFor += pingInterval
		}
		h.failingFor += pingInterval
		histories[id] = h
	}
	d.histories = histories
}

func isMajority(voters []mail.MemberID, members map[mail.MemberID]bool) bool {
	counted := slices.DeleteFunc(slices.Clone(voters), func(id mail.MemberID) bool { return !members[id] })
	return len(counted) > len(voters)/2
}

// SilentFor returns for how long the host of a member has not answered the pings of this member. It is zero if the host answers.
func (d *Detector) SilentFor(id mail.MemberID) time.Duration {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.histories[id].silentFor
}

// IsBlocked reports whether the pings of a member have long been dropped or refused. That is a fault if the member is connected.
func (d *Detector) IsBlocked(id mail.MemberID) bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.histories[id].failingFor >= blockedAfter
}

// hostVote is a voter's answer to the question whether a host is dead. It comes with the voter's findings, because a new leader
// must know at once which copies work, and the next report may be seconds away.
type hostVote struct {
	IsDead   bool     `json:"dead"`
	Findings findings `json:"findings"`
}

var hostVoteMethod = link.Method[mail.MemberID, hostVote]{Kind: 0x39}

// HandleRequests lets the leader ask for the vote of this member.
func (d *Detector) HandleRequests(mux link.Mux) {
	hostVoteMethod.Handle(mux, func(_ context.Context, _ pki.Identity, id mail.MemberID) (hostVote, error) {
		return d.voteOn(id), nil
	})
}

func (d *Detector) voteOn(id mail.MemberID) hostVote {
	d.mu.Lock()
	watch, isStale := d.watch, time.Since(d.majorityAt) > 3*pingInterval
	d.mu.Unlock()

	if isStale || d.SilentFor(id) < d.State.Settings().Params.HostFailoverAfter {
		return hostVote{}
	}
	return hostVote{IsDead: true, Findings: findings{Copies: watch.Findings(), Pressure: d.Pressure()}}
}

// ConfirmDead polls the voters, and reports whether a majority finds the host of a member dead. The leader calls it.
func (d *Detector) ConfirmDead(id mail.MemberID) bool {
	s := d.State.Settings()
	contacts := map[mail.MemberID]string{}
	for _, m := range s.Members {
		if m.ID != d.Self && s.Voter(m.ID) && d.SilentFor(m.ID) == 0 {
			contacts[m.ID] = m.Contact()
		}
	}

	ctx, cancel := context.WithTimeout(context.Background(), pollTimeout)
	defer cancel()
	votes, _ := hostVoteMethod.CallAll(ctx, d.Caller, contacts, id)
	votes[d.Self] = d.voteOn(id)

	agreeing := map[mail.MemberID]bool{}
	for voter, v := range votes {
		if v.IsDead {
			agreeing[voter] = true
			d.Manager.RecordReport(voter, v.Findings.Copies, v.Findings.Pressure)
		}
	}
	return isMajority(s.Boundary.Voters, agreeing)
}
