package dovecot

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"net"
	"os/exec"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/hashicorp/go-hclog"
)

// This file keeps two Dovecot servers synchronized, in rounds over all mailboxes, so that one server
// can replace the other. It tells up to which time all mail is on both, because after a failover
// only later mail is missing. One mailbox that hangs or fails must not hold up the other mailboxes.

const (
	parallelJobs = 4
	// jobTimeout ends the work on a mailbox that hangs. A large first synchronization continues where it was ended.
	jobTimeout  = 15 * time.Minute
	peerTimeout = 20 * time.Second

	exitUnknownUser = 67 // of doveadm
)

// Pair is the Dovecot of this host and its peer. Each call of Synchronize or PutTwinsAway is a round
// over all mailboxes. Only one round may run at a time.
type Pair struct {
	Local  Server
	Peer   string // HOST:PORT of the peer's doveadm; only PutTwinsAway works without it
	Logger hclog.Logger
	// Patience is how long a round waits for a mailbox. The work then continues in the background,
	// and the mailbox counts as failed until it ends. Zero waits until the end.
	Patience time.Duration

	expunged string // mail.ExpungedFolder with the prefix of its namespace
	running  sync.WaitGroup

	mu   sync.Mutex
	jobs map[string]*job // by user
}

// job is the progress of one mailbox. Pair.mu protects all fields except the account.
type job struct {
	account   account
	isRunning bool
	startedAt time.Time
	through   time.Time // the start of the last round in which the mailbox has succeeded
	err       error
}

// Result is the state of the mailboxes after a round.
type Result struct {
	Mailboxes int
	// Through is the time before which all mail is on both servers. It is zero until each mailbox has succeeded once.
	Through time.Time
	Failed  []Failure
	Err     error // why the round could not be completed; Failed is empty then
}

// Failure is a mailbox that has failed.
type Failure struct {
	Mailbox string
	Err     error
}

// Synchronize synchronizes all mailboxes in both directions. It also puts twins away, see PutTwinsAway.
func (p *Pair) Synchronize(ctx context.Context) Result {
	return p.runRound(ctx, (*account).synchronize)
}

// PutTwinsAway only removes duplicates. Twins are two deliveries of one message, before and after a
// failover. One of them is moved to the folder for deleted mail.
func (p *Pair) PutTwinsAway(ctx context.Context) Result {
	return p.runRound(ctx, func(a *account, ctx context.Context) error {
		f, err := a.readFolders(ctx)
		if err == nil {
			_, err = a.putTwinsAway(ctx, f, time.Now().Add(-firstLookBack))
		}
		return err
	})
}

// Wait waits for the work that continues in the background. It ends with the context of its round.
func (p *Pair) Wait() { p.running.Wait() }

// task is the work that a round does on each mailbox.
type task func(*account, context.Context) error

func (p *Pair) runRound(ctx context.Context, work task) Result {
	began := time.Now()
	jobs, err := p.listJobs(ctx)
	if err == nil {
		err = p.checkPeer(ctx)
	}
	if err == nil {
		err = p.runJobs(ctx, jobs, began, work)
	}
	return p.summarize(err)
}

// listJobs returns the jobs that are not running, with the one that has waited longest first.
func (p *Pair) listJobs(ctx context.Context) (idle []*job, err error) {
	if p.expunged == "" {
		if p.expunged, err = p.Local.findExpungedFolder(ctx); err != nil {
			return nil, err
		}
	}
	out, err := p.Local.Doveadm(ctx, "user", "*")
	if err != nil {
		return nil, fmt.Errorf("cannot list the users: %w", err)
	}
	users := strings.FieldsFunc(string(out), func(r rune) bool { return r == '\n' })
	if len(users) == 0 {
		return nil, errors.New(`"doveadm user '*'" lists no users; let the user database of Dovecot list them`)
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	// A list can be incomplete without an error, so a user is forgotten only if Dovecot also denies knowing the name.
	jobs := map[string]*job{}
	for user, j := range p.jobs {
		var exit *exec.ExitError
		if !errors.As(j.err, &exit) || exit.ExitCode() != exitUnknownUser {
			jobs[user] = j
		}
	}
	for _, user := range users {
		jobs[user] = cmp.Or(p.jobs[user], &job{account: account{pair: p, user: user}})
	}
	p.jobs = jobs
	idle = slices.SortedFunc(maps.Values(jobs), func(a, b *job) int { return a.startedAt.Compare(b.startedAt) })
	return slices.DeleteFunc(idle, func(j *job) bool { return j.isRunning }), nil
}

// runJobs runs several jobs at a time. The failure of one mailbox is kept in its job. runJobs starts no more
// jobs, and returns an error, only if the cause is general: the peer does not answer, or many mailboxes are slow.
func (p *Pair) runJobs(ctx context.Context, jobs []*job, began time.Time, work task) error {
	var (
		ended   = make(chan error, len(jobs))
		pending int
		slow    int
		err     error
	)
	for {
		mayStart := len(jobs) > 0 && err == nil
		if mayStart && pending < parallelJobs {
			p.startJob(ctx, jobs[0], began, work, ended)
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
func (p *Pair) startJob(ctx context.Context, j *job, began time.Time, work task, ended chan<- error) {
	p.mu.Lock()
	j.isRunning = true
	j.startedAt = time.Now()
	p.mu.Unlock()
	var once sync.Once
	end := func(err error) { once.Do(func() { ended <- err }) }
	p.running.Go(func() {
		ctx, cancel := context.WithTimeout(ctx, jobTimeout)
		defer cancel()
		if p.Patience > 0 {
			defer time.AfterFunc(p.Patience, func() { end(errSlow) }).Stop()
		}
		err := work(&j.account, ctx)
		p.mu.Lock()
		defer p.mu.Unlock()
		j.isRunning = false
		j.err = err
		if err == nil {
			j.through = began
		}
		end(err)
	})
}

// checkPeer returns an error unless the peer's doveadm greets. A connection alone proves nothing,
// because the kernel accepts it for a process that hangs.
func (p *Pair) checkPeer(ctx context.Context) error {
	if p.Peer == "" {
		return ctx.Err()
	}
	conn, err := (&net.Dialer{Timeout: peerTimeout}).DialContext(ctx, "tcp", p.Peer)
	if err == nil {
		defer conn.Close()
		_ = conn.SetDeadline(time.Now().Add(peerTimeout))
		_, _ = io.WriteString(conn, "VERSION\tdoveadm-server\t1\t0\n")
		_, err = conn.Read(make([]byte, 64))
	}
	if err != nil {
		return fmt.Errorf("the doveadm port of the peer does not answer: %w", err)
	}
	return nil
}

// summarize returns the result of a round. If the round has failed, it leaves out the failures of single mailboxes.
func (p *Pair) summarize(roundErr error) Result {
	p.mu.Lock()
	defer p.mu.Unlock()
	r := Result{Mailboxes: len(p.jobs)}
	for i, user := range slices.Sorted(maps.Keys(p.jobs)) {
		j := p.jobs[user]
		if i == 0 || j.through.Before(r.Through) {
			r.Through = j.through
		}
		if j.isRunning {
			r.Failed = append(r.Failed, Failure{Mailbox: user, Err: errSlow})
		} else if j.err != nil {
			r.Failed = append(r.Failed, Failure{Mailbox: user, Err: j.err})
		}
	}
	if roundErr != nil {
		r.Failed, r.Err = nil, roundErr
	}
	return r
}

func (p *Pair) sides() []side {
	if p.Peer == "" {
		return []side{local}
	}
	return []side{local, peer}
}
