package soak

import (
	"context"
	"errors"
	"math"
	"math/rand/v2"
	"os"
	"syscall"

	"mailraft/cmd/mailraft/loopback"
)

// A fault is something that goes wrong for a while.
type fault struct {
	name       string
	duplicates int // how many it may cause
	// noFlush leaves all retries to the relay. Otherwise we end the round with
	// "queue retry", because mail that was held or interrupted waits five minutes.
	noFlush bool
	// stallsSenders is set if every session may end up waiting for one member.
	stallsSenders bool
	// inject starts the fault, calls wait, and ends the fault.
	inject func(r *relay, wait func()) error
}

// faults are injected in turn, one per round. After a takeover, members keep
// dozens of idle connections and their buffers for 30 seconds. We start with a
// provider's fault and then alternate, so that those neither inflate the first
// sample nor look like a leak.
var faults = []fault{
	{name: "throttling", noFlush: true, inject: (*relay).throttle},
	{name: "kill -9", duplicates: maxDuplicates, inject: (*relay).killMember},
	{name: "daily limit", inject: (*relay).reachDailyLimit},
	{name: "wiped disk", duplicates: maxDuplicates, inject: (*relay).wipeDisk},
	{name: "provider outage", duplicates: providerConnections, inject: (*relay).stopProvider},
	{name: "paused leader", duplicates: maxDuplicates, stallsSenders: true, inject: (*relay).pauseLeader},
}

// survivor returns the member that's never killed. A restart would hide a leak,
// so this is the one whose resources we measure.
func (r *relay) survivor() *loopback.Member { return r.Members[0] }

// victim returns one of the other members.
func (r *relay) victim() *loopback.Member { return r.Members[1+rand.N(members-1)] }

func (r *relay) killMember(wait func()) error {
	m := r.victim()
	if err := m.Signal(syscall.SIGKILL); err != nil {
		return err
	}
	wait()
	return m.Start()
}

// wipeDisk first lets mail queue up, so that the disk has something to lose. The
// member then has to replace itself, using the join secret.
func (r *relay) wipeDisk(wait func()) error {
	r.provider.SetDown(true)
	defer r.provider.SetDown(false)
	wait()

	m := r.victim()
	if err := m.Signal(syscall.SIGKILL); err != nil {
		return err
	}
	if err := errors.Join(os.RemoveAll(dataDir(m)), os.Mkdir(dataDir(m), 0o700)); err != nil {
		return err
	}
	return m.Start()
}

func (r *relay) pauseLeader(wait func()) error {
	m, err := r.Leader(context.Background())
	if err != nil {
		m = r.victim() // an election is under way
	}
	if err := m.Signal(syscall.SIGSTOP); err != nil {
		return err
	}
	wait()
	return m.Signal(syscall.SIGCONT)
}

func (r *relay) stopProvider(wait func()) error {
	r.provider.SetDown(true)
	wait()
	r.provider.SetDown(false)
	return nil
}

func (r *relay) throttle(wait func()) error {
	r.provider.Throttle(math.MaxInt)
	wait()
	r.provider.Throttle(0)
	return nil
}

func (r *relay) reachDailyLimit(wait func()) error {
	r.provider.SetQuota(providerUser, 0)
	wait()
	r.provider.LiftQuota(providerUser)
	return nil
}
