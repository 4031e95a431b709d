package copies

import (
	"context"
	"errors"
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
	"mailraft/internal/pressure"
	"mailraft/resubmit/activemanager"
)

// This file detects dead hosts. A mailbox server that's restarting, hung or
// waiting for its disk should get time to recover, but there's no point in
// waiting for a host that has lost power. A TCP ping tells the two apart,
// because a running kernel accepts or refuses connections whatever state its
// processes are in. This only works for a copy that shares its host with a
// member, so hosts are identified by member ID.
//
// Every voter pings the hosts. Once the active copy's host has been silent to
// the leader for host-failover-after, the leader calls ConfirmDead to have the
// voters vote on it. See resubmit/activemanager/DESIGN.md.

const (
	pingInterval     = 500 * time.Millisecond // also the timeout for each ping
	roundsPerRefresh = 10                     // ping rounds between reloads of the host list
	pollTimeout      = time.Second
	// blockedAfter is how long pings must fail before IsBlocked suspects a
	// firewall. It's long enough that a dead member no longer appears to be
	// connected.
	blockedAfter = 30 * time.Second
)

// Detector is a failure detector for the hosts that run database copies. It
// runs on every Raft voter, including witnesses, and works without a leader,
// since the dead host may be the leader's.
//
// Set the exported fields before calling any methods. The methods are safe for
// concurrent use.
type Detector struct {
	Self   mail.MemberID
	State  *fsm.FSM
	Caller link.Caller
	// Manager decides on failovers while this member is the leader.
	Manager *activemanager.Manager
	// Pressure returns this member's back pressure, which Manager expects along
	// with any probe results.
	Pressure func() pressure.Pressure
	// Ping opens and closes a TCP connection to addr, which is either host:port
	// or a member's contact (ID@ADDRESS).
	Ping func(ctx context.Context, addr string) error

	mu         sync.Mutex
	watch      *activemanager.Watch // set by Run, before any host can be found silent
	histories  map[mail.MemberID]pingHistory
	majorityAt time.Time // start of the last round in which a majority of the voters responded
}

// host holds the addresses at which another member's host can be pinged.
// contact identifies the member's cluster port, as ID@ADDRESS.
type host struct {
	contact  string
	copyAddr string // host:port of a database copy on this host, if any
}

// pingHistory summarizes a host's recent ping failures. A host is "silent" if
// it neither accepts nor refuses connections, which suggests that it's dead. A
// round only adds to silentFor if a majority of the voters responded, because
// otherwise our own network may be at fault.
//
// The durations are accumulated one round at a time rather than read from a
// clock, so a member that was itself paused won't suspect the others when it
// resumes.
type pingHistory struct {
	silentFor  time.Duration // time without any response on any port
	failingFor time.Duration // time without a successful connection to the cluster port
}

// Run pings the hosts until ctx is done. watch runs this member's health checks
// (probes) of the copies, whose results are sent with its votes.
func (d *Detector) Run(ctx context.Context, watch *activemanager.Watch) {
	d.mu.Lock()
	d.watch = watch
	d.mu.Unlock()

	for ctx.Err() == nil {
		hosts := d.listHosts()
		for range roundsPerRefresh {
			start := time.Now()
			d.pingAll(ctx, hosts)
			await.Sleep(ctx, pingInterval-time.Since(start))
		}
	}
}

// listHosts returns the hosts to ping: those that run database copies, plus the
// voters, whose responses show whether this member is itself partitioned. It
// returns nil if this member isn't a voter, or if no database with multiple
// copies has one on a member's host.
func (d *Detector) listHosts() map[mail.MemberID]host {
	v := d.State.View()
	defer v.Close()

	copyAddrs := map[mail.MemberID]string{}
	for db := range v.Databases() {
		for _, c := range db.Copies {
			if len(db.Copies) == 1 {
				continue
			}
			if m := failover.FindHostMember(v.Tables, db, c); m != nil {
				copyAddrs[m.ID] = failover.HostPort(c)
			}
		}
	}

	settings := v.Settings()
	if len(copyAddrs) == 0 || !settings.IsVoter(d.Self) {
		return nil
	}

	hosts := map[mail.MemberID]host{}
	for _, m := range settings.Members {
		if addr, hasCopy := copyAddrs[m.ID]; m.ID != d.Self && (hasCopy || settings.IsVoter(m.ID)) {
			hosts[m.ID] = host{contact: m.Contact(), copyAddr: addr}
		}
	}
	return hosts
}

// pingAll runs one round: it pings every host and updates d.histories.
func (d *Detector) pingAll(ctx context.Context, hosts map[mail.MemberID]host) {
	start, settings := time.Now(), d.State.Settings()
	ctx, cancel := context.WithTimeout(ctx, pingInterval)
	defer cancel()

	// responded holds the hosts that accepted or refused a connection on any
	// port. accepted holds only those that accepted one on the cluster port.
	// The pings run concurrently, so d.mu also guards these maps.
	responded, accepted := map[mail.MemberID]bool{d.Self: true}, map[mail.MemberID]bool{}
	ping := func(id mail.MemberID, addr string) {
		err := d.Ping(ctx, addr)
		d.mu.Lock()
		defer d.mu.Unlock()
		responded[id] = responded[id] || err == nil || errors.Is(err, syscall.ECONNREFUSED)
		accepted[id] = accepted[id] || err == nil && addr == hosts[id].contact
	}

	// A firewall or full listen backlog could silence just the cluster port, so
	// also ping a silent host on its copy's port. Witnesses skip this because
	// they don't have access to the mailbox servers.
	self := settings.Member(d.Self)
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
	reachesMajority := isMajority(settings.Boundary.Voters, responded)
	if reachesMajority {
		d.majorityAt = start
	}

	// Hosts that accepted a connection are left out, which resets their history.
	histories := map[mail.MemberID]pingHistory{}
	for id := range hosts {
		h := d.histories[id]
		switch {
		case accepted[id]:
			continue
		case responded[id]:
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

// SilentFor returns how long the given member's host has gone without
// responding to our pings, or zero if it's responding. A refused connection
// counts as a response.
func (d *Detector) SilentFor(id mail.MemberID) time.Duration {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.histories[id].silentFor
}

// IsBlocked reports whether pings to a member's cluster port have been dropped
// or refused for at least 30 seconds. If the member is otherwise connected,
// that indicates a configuration problem, such as a firewall rule.
func (d *Detector) IsBlocked(id mail.MemberID) bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.histories[id].failingFor >= blockedAfter
}

// hostVote is a voter's verdict on whether a host is dead. A vote for dead
// includes the voter's latest probe results, because a new leader needs to know
// right away which copies are working, and the next regular report may be
// seconds away.
type hostVote struct {
	IsDead   bool     `json:"dead"`
	Findings findings `json:"findings"`
}

// hostVoteMethod is the RPC that requests a voter's vote on a member's host.
var hostVoteMethod = link.Method[mail.MemberID, hostVote]{Kind: 0x39}

// HandleRequests registers the RPC handler that the leader calls to get this
// member's vote.
func (d *Detector) HandleRequests(mux link.Mux) {
	hostVoteMethod.Handle(mux, func(_ context.Context, _ pki.Identity, id mail.MemberID) (hostVote, error) {
		return d.voteOn(id), nil
	})
}

// voteOn returns this member's vote on the given member's host. It votes dead
// if the host has been silent for at least host-failover-after, unless none of
// the last three rounds reached a majority. In that case, we may be the one
// that's cut off.
func (d *Detector) voteOn(id mail.MemberID) hostVote {
	d.mu.Lock()
	watch, mayBeCutOff := d.watch, time.Since(d.majorityAt) > 3*pingInterval
	d.mu.Unlock()

	if mayBeCutOff || d.SilentFor(id) < d.State.Settings().Params.HostFailoverAfter {
		return hostVote{}
	}
	return hostVote{IsDead: true, Findings: findings{Copies: watch.Findings(), Pressure: d.Pressure()}}
}

// ConfirmDead polls the voters and reports whether a majority consider the
// given member's host dead. It passes the probe results of those that do on to
// d.Manager. It's called on the leader, and blocks for up to a second.
func (d *Detector) ConfirmDead(id mail.MemberID) bool {
	settings := d.State.Settings()
	// Skip voters that are silent themselves, since we'd only wait for them to
	// time out. Like voters whose call fails, they count as disagreeing.
	contacts := map[mail.MemberID]string{}
	for _, m := range settings.Members {
		if m.ID != d.Self && settings.IsVoter(m.ID) && d.SilentFor(m.ID) == 0 {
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
	return isMajority(settings.Boundary.Voters, agreeing)
}
