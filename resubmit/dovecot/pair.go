package dovecot

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"net"
	"os"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/go-hclog"

	"mailraft/internal/mail"
)

// This file works on all mailboxes of two Dovecot servers, in rounds. It tells up to which time the passive server
// has all mail, because after a failover only later mail is missing. One mailbox that hangs or fails must not hold
// up the other mailboxes.

const (
	parallelJobs = 4
	// jobTimeout ends the work on a mailbox that hangs. A large first synchronization continues where it was ended.
	jobTimeout = 15 * time.Minute

	exitUnknownUser = 67 // of doveadm
)

// Pair is the Dovecot of this host and its peer. Call only one of its methods, once.
type Pair struct {
	Local    Server
	Peer     string   // HOST:PORT of the peer's doveadm; only PutTwinsAway works without it
	Boundary Boundary // PutTwinsAway does not need it
	Logger   hclog.Logger
	// Patience is how long a round waits for a mailbox. The work then continues in the background,
	// and the mailbox counts as failed until it ends. Zero waits until the end, and so does a switchover.
	Patience time.Duration

	layout
	options     Options
	secret      string
	hasQuota    bool
	usesAgent   bool // otherwise the peer may lack our settings, and is reached by "doveadm -S"
	agent       atomic.Pointer[agentConn]
	closedUntil [2]time.Time // until when each server keeps users out
	running     sync.WaitGroup

	mu   sync.Mutex
	jobs map[string]*job // by user
}

// round has what all mailboxes of a round share.
type round struct {
	roles     Roles
	began     time.Time
	mayRefill bool // the boundary has got a report about the damaged mailboxes
}

// job is the progress of one mailbox. Pair.mu protects all fields except the account.
type job struct {
	account   account
	isRunning bool
	startedAt time.Time
	last      record // that of the account when its last work ended
	err       error
}

// Result is the state of the mailboxes after a round.
type Result struct {
	IsPeerActive bool // the other fields describe the local server, and not the peer
	Mailboxes    int
	// Through is the time before which the passive server has all mail. It is zero unless that is known for each mailbox.
	Through time.Time
	Damage  Damage
	// IsFilled means that the passive server is neither new nor emptied, although single mailboxes may have failed.
	IsFilled   bool
	Switchover mail.Time // the deadline of the switchover for which the users' sessions were ended, or zero
	Failed     []Failure
	Err        error // why the round could not be completed; Failed is empty then
}

// Failure is a mailbox that has failed.
type Failure struct {
	Mailbox string
	Err     error
}

// PutTwinsAway only removes duplicates. Twins are two deliveries of one message, before and after a
// failover. One of them is moved to the folder for deleted mail.
func (p *Pair) PutTwinsAway(ctx context.Context) Result {
	if _, err := p.readSettings(ctx); err != nil {
		return Result{Err: err}
	}
	jobs, err := p.listJobs(ctx)
	if err == nil {
		err = p.runJobs(ctx, jobs, round{}, func(a *account, ctx context.Context) error {
			f, err := a.readFolders(ctx)
			if err == nil {
				_, err = a.putTwinsAway(ctx, f, p.sides(), mergeLookBack)
			}
			return err
		})
	}
	return p.summarize(Roles{}, err)
}

func (p *Pair) readSettings(ctx context.Context) (all settings, err error) {
	p.layout, all, err = p.Local.readLayout(ctx)
	p.Local.Config = p.Config
	return all, err
}

// task is the work that a round does on each mailbox.
type task func(*account, context.Context) error

// listJobs returns the jobs that are not running, with the one that has waited longest first.
func (p *Pair) listJobs(ctx context.Context) (idle []*job, err error) {
	users, err := p.Local.ListUsers(ctx)
	if err != nil {
		return nil, err
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	// A list can be incomplete without an error, so a user is forgotten only if Dovecot also denies knowing the name.
	jobs := map[string]*job{}
	for user, j := range p.jobs {
		if !hasExitCode(j.err, exitUnknownUser) {
			jobs[user] = j
		} else if !slices.Contains(users, user) {
			_ = os.Remove(p.pathOf(user, ".json")) // a later user of this name is another one
		}
	}
	for _, user := range users {
		if jobs[user] = p.jobs[user]; jobs[user] == nil {
			r := load[record](p.pathOf(user, ".json"))
			jobs[user] = &job{account: account{record: r, pair: p, user: user, pushedAt: r.Through}, last: r}
		}
	}
	p.jobs = jobs
	idle = slices.SortedFunc(maps.Values(jobs), func(a, b *job) int { return a.startedAt.Compare(b.startedAt) })
	return slices.DeleteFunc(idle, func(j *job) bool { return j.isRunning }), nil
}

// findJobs returns the jobs that have ended with an error.
func (p *Pair) findJobs(err error) (found []*job) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, j := range p.jobs {
		if !j.isRunning && j.err == err {
			found = append(found, j)
		}
	}
	return found
}

// runJobs runs several jobs at a time. The failure of one mailbox is kept in its job. runJobs starts no more
// jobs, and returns an error, only if the cause is general: the peer does not answer, or many mailboxes are slow.
func (p *Pair) runJobs(ctx context.Context, jobs []*job, current round, work task) error {
	var (
		ended   = make(chan error, len(jobs))
		pending int
		slow    int
		err     error
	)
	for {
		mayStart := len(jobs) > 0 && err == nil
		if mayStart && pending < parallelJobs {
			p.startJob(ctx, jobs[0], current, work, ended)
			jobs = jobs[1:]
			pending++
			continue
		}
		if pending == 0 {
			return err
		}
		failure := <-ended
		pending--
		if failure != nil && err == nil { // if the peer is down, all further mailboxes would fail too
			err = p.checkPeer(ctx)
		}
		if failure == errSlow {
			slow++
		}
		if slow >= 2*parallelJobs && len(jobs) > 0 { // limits the number of processes if a disk hangs
			tooSlow := fmt.Errorf("%d mailboxes are slow, so the others wait for the next round; check the disks of both servers", slow)
			err = cmp.Or(err, tooSlow)
		}
	}
}

var errSlow = errors.New("it takes long or hangs")

// startJob starts the work on a mailbox. It sends the result to ended, or errSlow if the patience ends first.
func (p *Pair) startJob(ctx context.Context, j *job, current round, work task, ended chan<- error) {
	p.mu.Lock()
	j.isRunning = true
	j.startedAt = time.Now()
	p.mu.Unlock()
	var once sync.Once
	end := func(err error) { once.Do(func() { ended <- err }) }
	p.running.Go(func() {
		ctx, cancel := context.WithTimeout(ctx, jobTimeout)
		defer cancel()
		if p.Patience > 0 && current.roles.Switchover == 0 {
			defer time.AfterFunc(p.Patience, func() { end(errSlow) }).Stop()
		}
		j.account.round = current
		err := work(&j.account, ctx)
		p.mu.Lock()
		defer p.mu.Unlock()
		j.isRunning = false
		j.last, j.err = j.account.record, err
		end(err)
	})
}

// summarize returns the result of a round. If the round has failed, it leaves out the failures of single mailboxes.
func (p *Pair) summarize(roles Roles, roundErr error) Result {
	p.mu.Lock()
	defer p.mu.Unlock()
	r := Result{IsPeerActive: roles.Source == peer, Mailboxes: len(p.jobs)}
	var emptied, withMail, neverCopied int
	isFilling := false
	for i, user := range slices.Sorted(maps.Keys(p.jobs)) {
		j := p.jobs[user]
		if i == 0 || j.last.Through.Before(r.Through) {
			r.Through = j.last.Through
		}
		if j.isRunning {
			r.Failed = append(r.Failed, Failure{Mailbox: user, Err: errSlow})
		} else if j.err != nil {
			r.Failed = append(r.Failed, Failure{Mailbox: user, Err: j.err})
		}
		damage := j.last.findDamage(roles.Source.other())
		r.Damage = max(r.Damage, min(damage, SetBack))
		switch {
		case damage == Emptied:
			emptied++
		case j.last.Activation == 0:
			neverCopied++
		case j.last.Folders[local].countMessages() > 0:
			withMail++
		}
		isFilling = isFilling || j.isRunning && (damage == Emptied || j.last.Activation == 0)
	}
	// A server that was set up anew has another secret.
	if emptied > withMail || neverCopied == len(p.jobs) && neverCopied > 0 || errors.Is(roundErr, ErrSecret) && !r.IsPeerActive {
		r.Damage = Emptied
	}
	r.IsFilled = roundErr == nil && r.Damage != Emptied && !isFilling && emptied+neverCopied <= max(1, len(p.jobs)/100)
	if roundErr != nil {
		r.Failed, r.Err = nil, roundErr
	}
	return r
}

// findDamage returns the known damage of a server.
func (r *record) findDamage(s side) Damage {
	if r.Passive != s {
		return Undamaged
	}
	return r.Damage
}

// execute runs a command on one side.
func (p *Pair) execute(ctx context.Context, s side, c Command) ([]byte, error) {
	if s == local {
		return p.Local.execute(ctx, c).unpack()
	}
	return p.agent.Load().execute(ctx, c)
}

// checkPeer returns an error unless the peer's agent answers. It connects again if necessary.
func (p *Pair) checkPeer(ctx context.Context) error {
	if !p.usesAgent || ctx.Err() != nil {
		return ctx.Err()
	}
	if c := p.agent.Load(); c != nil && c.check(ctx) == nil {
		return nil
	}
	p.disconnect()
	c, err := dialAgent(ctx, p.Peer, p.secret)
	if err != nil {
		return fmt.Errorf("the peer does not answer on the port after %s: %w", p.Peer, err)
	}
	p.agent.Store(c)
	return nil
}

func (p *Pair) disconnect() {
	if c := p.agent.Load(); c != nil {
		c.close()
	}
}

// doveadmAddr returns the address by which the other server reaches the doveadm port of a server.
func (p *Pair) doveadmAddr(s side) string {
	if s == peer {
		return p.Peer
	}
	return net.JoinHostPort(cmp.Or(p.options.Listen, p.agent.Load().ownHost), strconv.Itoa(p.options.DoveadmPort))
}

func (p *Pair) sides() []side {
	if p.Peer == "" {
		return []side{local}
	}
	return bothSides
}
