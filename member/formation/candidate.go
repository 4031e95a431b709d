package formation

import (
	"context"
	"crypto/rand"
	"encoding/binary"
	"errors"
	"fmt"
	"net"
	"reflect"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"mailraft/cluster/enroll"
	"mailraft/cluster/pki"
	"mailraft/internal/await"
	"mailraft/member/boundary"
	"mailraft/member/config"
	"mailraft/member/datadir"

	"github.com/hashicorp/go-hclog"
)

// A Candidate is a host that's waiting to become a member. It only locks the
// data directory while changing it, so an administrator can still use "boundary
// join", "snapshot restore" or "salvage". Only Serve and Reason may be called
// concurrently with its other methods.
type Candidate struct {
	config  func() config.Config
	dial    DialFunc
	log     hclog.Logger
	nonce   uint64 // see enroll.Expected.Nonce
	process uint64 // see enroll.Report.Process

	changing sync.RWMutex // write-locked while the data directory may be about to get a member
	reason   atomic.Pointer[string]
	majority string // ID of the cluster that most of the expected members belong to; only used by MustWait and Run
}

// NewCandidate returns a Candidate. current returns the host's latest configuration.
func NewCandidate(current func() config.Config, dial DialFunc, log hclog.Logger) *Candidate {
	var random [8]byte
	_, _ = rand.Read(random[:]) // never fails
	nonce := binary.BigEndian.Uint64(random[:])

	c := &Candidate{config: current, dial: dial, log: log, nonce: nonce, process: enroll.ProcessOf(nonce)}
	c.reason.Store(new("looking for the other members"))
	return c
}

// MustWait reports whether the host has to call Run before it starts a member.
// If not, there's no need to call Serve either.
func (c *Candidate) MustWait(ctx context.Context) bool {
	cfg := c.config()
	if !cfg.Cluster.FormsItself() {
		return false
	}
	disk := datadir.Inspect(cfg.Dir)
	return disk.Kind != datadir.HasMember || c.checkNotForeign(ctx, &cfg, disk) != nil
}

const (
	minRetryDelay  = time.Second
	maxRetryDelay  = 10 * time.Second
	minLogInterval = 5 * time.Second // also keeps the steps of an ordinary formation out of the log
)

// Run founds or joins the cluster, retrying until the data directory holds a
// member that can be started. It returns false if ctx is done first. Serve must
// be running.
func (c *Candidate) Run(ctx context.Context) bool {
	loggedAt, logged := time.Now(), ""
	for {
		began := time.Now()
		err := c.attempt(ctx)
		if err == nil || ctx.Err() != nil {
			return err == nil
		}

		c.reason.Store(new(err.Error()))
		if c.Reason() != logged && time.Since(loggedAt) > minLogInterval {
			loggedAt, logged = time.Now(), c.Reason()
			c.log.Warn("waiting to become a member", "reason", logged)
		}

		// Checking a replacement can take a scan of the queue, so don't keep a member busy with it.
		if !await.Sleep(ctx, min(max(time.Since(began), minRetryDelay), maxRetryDelay)) {
			return false
		}
	}
}

// Reason returns why the host isn't a member yet.
func (c *Candidate) Reason() string { return *c.reason.Load() }

// errInvalidFile stops a host from acting on the settings that it started with,
// since cluster.members or forbid-formation may have changed in the meantime.
var errInvalidFile = errors.New(`its configuration file is invalid; run "mailraft config check" on that host`)

// attempt returns nil once a member can be started, and otherwise the reason to wait.
func (c *Candidate) attempt(ctx context.Context) error {
	cfg := c.config()
	disk := datadir.Inspect(cfg.Dir)
	switch {
	case !cfg.Cluster.FormsItself():
		return nil // the member will say what's missing
	case disk.Kind == datadir.HasMember:
		return c.checkNotForeign(ctx, &cfg, disk)
	case disk.Kind == datadir.HasLeftovers:
		return fmt.Errorf("%w. %s", disk.Problem, datadir.RejoinHelp(&cfg))
	case cfg.IsOutdated:
		return errInvalidFile
	case cfg.HasMoved:
		return errors.New("this host's own cluster address has changed in the configuration file; reload or restart it")
	}

	secret, err := cfg.Cluster.JoinSecret()
	if err != nil {
		return err
	}
	s := takeSurvey(ctx, c.dial, &cfg.Cluster, secret, "" /* own */)
	if disk.Kind == datadir.HasUnusableMember {
		if err := c.setAside(ctx, &cfg, secret, s, disk); err != nil {
			return fmt.Errorf("%w; %w. %s", err, disk.Problem, datadir.RejoinHelp(&cfg))
		}
	}
	if err := s.checkIsSelf(cfg.Name, c.process); err != nil {
		return err
	}

	addrs, err := s.admitters()
	switch {
	case errors.Is(err, errNoCluster) && disk.Kind == datadir.HasOtherFiles:
		return fmt.Errorf("found no cluster, and cannot form one because %w; put that data back, or move it off this volume", disk.Problem)
	case errors.Is(err, errNoCluster):
		return c.found(ctx, &cfg, secret, s)
	case err != nil:
		return err
	}
	return c.join(ctx, &cfg, secret, addrs)
}

// checkNotForeign returns an error if most of the expected members belong to a
// different cluster from this host's disk. Anything less must not keep a member
// from starting, since the others may need its vote.
func (c *Candidate) checkNotForeign(ctx context.Context, cfg *config.Config, disk datadir.Contents) error {
	secret, err := cfg.Cluster.JoinSecret()
	if err != nil || disk.Boundary == "" {
		return nil // the member will report these
	}

	// Silence doesn't end a majority, or we'd start as soon as one of its members restarts.
	s := takeSurvey(ctx, c.dial, &cfg.Cluster, secret, disk.Boundary)
	if c.majority == "" || !s.mayHaveMajority(c.majority) {
		c.majority = s.majorityCluster()
	}
	if c.majority == "" || c.majority == disk.Boundary {
		return nil
	}
	return fmt.Errorf("%s belongs to cluster %s, but the other members belong to cluster %s, so it was left untouched; "+
		"check that the right disk is mounted. %s", cfg.Dir, disk.Boundary, c.majority, datadir.RejoinHelp(cfg))
}

// found creates the cluster if first, a survey that found none, allows this host to.
func (c *Candidate) found(ctx context.Context, cfg *config.Config, secret pki.JoinSecret, first survey) error {
	if err := first.checkMayForm(&cfg.Cluster); err != nil {
		return err
	}
	if name := founder(&cfg.Cluster); name != cfg.Name {
		return fmt.Errorf("%s is about to create the cluster; if it doesn't, see its status", name)
	}

	// The hosts answered at different times. If the same processes are still
	// empty, they were all empty at once, between the two surveys.
	second := takeSurvey(ctx, c.dial, &cfg.Cluster, secret, "" /* own */)
	if err := second.checkMayForm(&cfg.Cluster); err != nil {
		return err
	}
	if !slices.EqualFunc(first, second, func(a, b answer) bool { return a.report.Process == b.report.Process }) {
		return errors.New("a host restarted while the cluster was about to be formed")
	}

	c.changing.Lock()
	defer c.changing.Unlock()
	// With another list, we may already have told another founder that we're empty.
	if !reflect.DeepEqual(c.config().Cluster, cfg.Cluster) {
		return errors.New("the configuration changed while the cluster was about to be formed")
	}
	id, err := boundary.Init(*cfg, cfg.Cluster.Name, nil /* overrides */)
	if err != nil {
		return fmt.Errorf("create the cluster: %w", err)
	}
	c.log.Info("all expected members are empty, so this one created a new cluster", "cluster", id.Boundary)
	return nil
}

// join joins the cluster through one of the members at addrs.
func (c *Candidate) join(ctx context.Context, cfg *config.Config, secret pki.JoinSecret, addrs []string) error {
	c.changing.Lock()
	defer c.changing.Unlock()
	id, err := boundary.JoinWith(*cfg, func(r enroll.Request) (enroll.Response, error) {
		r.Expected = &enroll.Expected{Nonce: c.nonce}
		response, err := c.askAny(ctx, addrs, secret, r)
		if response.IsFormer {
			err = errors.Join(err, boundary.AbandonJoin(cfg.Dir))
		}
		return response, err
	})
	if err != nil {
		return err
	}
	c.log.Info("joined the cluster with the join secret", "cluster", id.Boundary)
	return nil
}

// setAside moves an unusable member's data out of the way, if the cluster confirms
// that the member was drained, removed and then readmitted.
func (c *Candidate) setAside(ctx context.Context, cfg *config.Config, secret pki.JoinSecret, s survey, disk datadir.Contents) error {
	if err := s.checkIsSelf(cfg.Name, c.process); err != nil {
		return err
	}
	addrs, err := s.admitters()
	if err != nil {
		return err
	}
	r := enroll.Request{Expected: &enroll.Expected{Nonce: c.nonce, Former: disk.Member}}
	r.Member.Name = cfg.Name
	if _, err := c.askAny(ctx, addrs, secret, r); err != nil {
		return err
	}

	path, err := datadir.SetAside(cfg.Dir, disk.Member)
	if err != nil {
		return err
	}
	c.log.Info("this member was readmitted, so its old data was set aside and can be deleted", "path", path)
	return nil
}

// askAny sends r to each address until one accepts it, and otherwise returns the
// first failure. The members may disagree while their configuration is changing.
//
// It stops at a unanimous rejection and returns that, since only an impostor would
// answer differently. Run starts over after a delay.
func (c *Candidate) askAny(ctx context.Context, addrs []string, secret pki.JoinSecret, r enroll.Request) (enroll.Response, error) {
	var rejection enroll.Response
	var first error
	for _, addr := range addrs {
		askCtx, cancel := context.WithTimeout(ctx, enroll.Timeout)
		response, err := ask(askCtx, c.dial, addr, secret, r)
		cancel()
		if err == nil {
			return response, nil
		}

		err = fmt.Errorf("cannot join at %s: %w", addr, err)
		if response.IsUnanimous {
			return response, err
		}
		if first == nil {
			rejection, first = response, err
		}
	}
	return rejection, first
}

// Serve answers other hosts' inquiries on l, a listener for Join connections. It
// returns once l and those connections are closed.
func (c *Candidate) Serve(l net.Listener) {
	var handlers sync.WaitGroup
	defer handlers.Wait()
	loadSecret := func() (pki.JoinSecret, error) {
		cfg := c.config()
		return cfg.Cluster.JoinSecret()
	}
	for {
		conn, err := l.Accept()
		if err != nil {
			return
		}
		handlers.Go(func() {
			defer conn.Close()
			_ = enroll.Serve(conn, loadSecret, c.respond) // the other host reports a failure
		})
	}
}

func (c *Candidate) respond(r enroll.Request) enroll.Response {
	if r.Expected == nil || !r.Expected.IsInquiry {
		return enroll.Response{Error: "this host is not a member yet", IsTemporary: true}
	}

	// A join that's under way may already have been committed, so it counts as data.
	isChanging := !c.changing.TryRLock()
	if !isChanging {
		defer c.changing.RUnlock()
	}
	cfg := c.config()
	if cfg.IsOutdated {
		return enroll.Response{Error: errInvalidFile.Error(), IsTemporary: true}
	}
	disk := datadir.Inspect(cfg.Dir)

	report := newReport(&cfg)
	report.Process, report.Waiting = c.process, c.Reason()
	report.IsEmpty = disk.Kind == datadir.IsEmpty && !isChanging
	report.Boundary = disk.Boundary
	return enroll.Response{Report: report}
}
