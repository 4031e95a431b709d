package scheduler

import (
	"context"
	"errors"
	"fmt"
	"net"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"mailraft/internal/await"
	"mailraft/internal/files"
	"mailraft/internal/mail"
	"mailraft/mailhost/doveadm"
	"mailraft/mailhost/dovecot"
	"mailraft/mailhost/replication"
	"mailraft/mailhost/statedir"

	"github.com/hashicorp/go-hclog"
)

// The service follows the boundary: it copies from the server that is active to the other one, and reports how far that
// one is complete. It asks for the roles each second, and begins a new round as soon as they change.
//
// A round is one pass over all mailboxes (round.go). A switchover is a planned change of the roles. It closes the active server to
// users, and waits for a round that has copied everything. doc.go defines the other words.

// Pair is the Dovecot of this host and its peer. Call only one of its methods, once.
type Pair struct {
	Local    doveadm.Server
	Peer     string // HOST:PORT of the peer's doveadm
	PeerCopy CopyID // zero if there is no boundary
	Boundary Boundary
	Logger   hclog.Logger

	// These fields are set before the first round.
	dovecot.Layout
	servers      servers
	files        *statedir.Buffer
	site         *replication.Site
	looksAtFiles bool // otherwise no mailbox has fingerprints

	// These fields follow the roles.
	closedUntil    [2]time.Time // until when each server keeps users out
	catchUpBegan   time.Time    // when the service learned of the last catch-up
	closedRound    closedRound
	forbidsWaivers bool
	crowd          crowd
	switchedAt     time.Time // end of the last planned switch

	// These fields follow the jobs (schedule.go).
	running sync.WaitGroup
	pending [priorities]int // the number of jobs whose ending runJobs has not seen yet
	ended   chan ending
	orders  sync.Map // maps a user to the *replication.Order of an administrator's command

	// These fields follow the reports.
	reportedAt           time.Time // the boundary knows the results of all jobs that have ended before
	wasClean             bool      // the last round had no failure, and no exception that needs repair
	failingSince         time.Time // the end of the first round after the last clean one
	hasExceptions        bool      // in the last result
	seeded               seededServers
	damage, storedDamage knownDamage // the present one, and the content of damageFile

	// These fields follow the users.
	storedUsers []string  // the content of usersFile
	hasRoster   bool      // adoptRoster has succeeded
	expiredAt   time.Time // when the mailboxes of removed users were last deleted

	mu       sync.Mutex
	accounts map[string]*account // by user
	rate     seedingRate
}

// Boundary is the cluster of members, as the service sees it.
type Boundary interface {
	// Roles returns the present roles. It fails without a quorum.
	Roles(context.Context) (Roles, error)
	// Report tells the boundary about the passive server.
	Report(context.Context, Result) error
}

// Roles says which server gets the mail.
type Roles struct {
	Activation uint64 `json:"Activation"` // rises each time a copy is activated; zero: the roles are unknown
	Active     Role   `json:"Active"`
	// Switchover is the deadline of a planned activation that waits for the service, or zero.
	Switchover mail.Time `json:"-"`
	// CatchUp is the deadline of the phase before that, in which users still work, or zero.
	CatchUp mail.Time `json:"-"`
	// LogTime is the time of the boundary's last log entry. Each delivery with an earlier time has ended.
	LogTime mail.Time `json:"-"`
	// Source is the active server. If neither is active, it is the one that was active last. The service sets this.
	Source side `json:"Source"`
}

// Role names the active server.
type Role int

// The servers that can be active.
const (
	LocalActive Role = iota
	PeerActive
	ThirdActive // a copy outside of the pair
)

const (
	rolesInterval = time.Second
	// warningInterval limits the log lines about rounds that fail as a whole.
	warningInterval = time.Minute
	// passingTime is how long rounds may fail, or have exceptions, without a report. A reload of Dovecot ends our
	// connections within seconds, a new certificate reloads both servers, and the first copy of a new user takes a moment.
	passingTime = 15 * time.Second
	// closedTime limits how long a switchover keeps users out if the service dies. The boundary waits no longer.
	closedTime = 2 * time.Minute
	// followTime is how long the old server stays closed after a switchover, until load balancers have followed.
	followTime = 10 * time.Second
)

// Run synchronizes the pair until ctx ends. every is the time from the start of one round to the next.
func (p *Pair) Run(ctx context.Context, every time.Duration) error {
	reached, release, err := p.open(ctx)
	if err != nil {
		return err
	}
	defer release()

	if reached.local, err = reached.local.KeepConnections(ctx); err != nil {
		return err
	}
	reached.local.UsesRunningConfig = p.Local.Config == ""
	p.looksAtFiles = p.HasListIndex

	for ctx.Err() == nil {
		roles, err := p.readRoles(ctx)
		if err != nil {
			p.Logger.Warn("cannot query the cluster for the active copy, will retry", "error", err)
		}
		if roles.Activation == 0 {
			await.Sleep(ctx, 5*rolesInterval)
			continue
		}
		if roles.Switchover != 0 {
			p.checkSettings(ctx)
		}
		p.keepRoles(ctx, roles, every)
	}
	return nil
}

// keepRoles runs rounds until the boundary has other roles, and then ends all work.
func (p *Pair) keepRoles(ctx context.Context, roles Roles, every time.Duration) {
	ctx, cancel := context.WithCancel(ctx)
	defer p.running.Wait()

	// Watch the roles, and cancel all work when they change.
	var latest atomic.Pointer[Roles]
	latest.Store(new(roles))
	wake := make(chan struct{}, 1)
	p.running.Go(func() {
		defer cancel()
		p.watchRoles(ctx, &latest, wake)
	})

	p.catchUpBegan = time.Now()
	p.resetPauses()

	// A switchover needs all mail on the passive server, so its rounds wait for their jobs.
	length := every
	if roles.Switchover != 0 {
		length = 0
		await.Sleep(ctx, drainTime)
	}

	var warnedAt time.Time
	for {
		began, now := time.Now(), latest.Load()
		if now.CatchUp != roles.CatchUp {
			p.catchUpBegan = began
			p.resetPauses()
		}
		roles.CatchUp, roles.LogTime = now.CatchUp, now.LogTime

		r, reportErr := p.synchronize(ctx, roles, length)
		if ctx.Err() != nil {
			return
		}

		if err := errors.Join(r.Err, reportErr, p.files.Flush()); err != nil && time.Since(warnedAt) > warningInterval {
			p.Logger.Warn("replication round failed, will retry", "error", err)
			warnedAt = time.Now()
		}
		if r.Err != nil {
			p.resetPauses()
		}

		// An administrator or a shutdown waits for a catch-up, so its rounds follow each other closely.
		pause := every
		if r.CatchUp != roles.CatchUp {
			pause = min(every, rolesInterval)
		}
		select {
		case <-ctx.Done():
			return
		case <-wake:
		case <-time.After(pause - time.Since(began)):
		}
	}
}

// watchRoles updates latest until the roles change. A catch-up only wakes the rounds, because it must not interrupt a long job.
func (p *Pair) watchRoles(ctx context.Context, latest *atomic.Pointer[Roles], wake chan<- struct{}) {
	for await.Sleep(ctx, latest.Load().pollInterval()) {
		now, err := p.Boundary.Roles(ctx)
		if err != nil {
			await.Sleep(ctx, rolesInterval-latest.Load().pollInterval())
			continue
		}
		if !now.equal(*latest.Load()) {
			return
		}

		before := latest.Swap(&now)
		if before.CatchUp != now.CatchUp && len(wake) == 0 {
			wake <- struct{}{}
		}
	}
}

func (r Roles) isSwitching() bool { return r.CatchUp != 0 || r.Switchover != 0 }

func (r Roles) pollInterval() time.Duration {
	if r.isSwitching() {
		return switchInterval
	}
	return rolesInterval
}

// SynchronizeOnce asks Dovecot about each mailbox, synchronizes it, and reports the result. The error is about the service or the boundary.
func (p *Pair) SynchronizeOnce(ctx context.Context) (Result, error) {
	_, release, err := p.open(ctx)
	if err != nil {
		return Result{}, err
	}
	defer release()

	roles, err := p.readRoles(ctx)
	if err != nil {
		return Result{}, err
	}
	roles.CatchUp, roles.Switchover = 0, 0 // the next round would end it

	// A damaged mailbox needs two rounds: the first one reports the damage, and the second one reseeds the mailbox.
	r, err := p.synchronize(ctx, roles, 0)
	if err == nil && r.needsReseed() {
		r, err = p.synchronize(ctx, roles, 0)
	}
	return r, errors.Join(err, p.files.Flush())
}

// open reads the settings, and locks the state directory for this process.
func (p *Pair) open(ctx context.Context) (reached *dovecots, release func(), err error) {
	if p.Layout, err = dovecot.ReadLayout(ctx, p.Local); err != nil {
		return nil, nil, err
	}

	reached = &dovecots{local: p.Server(), peerAddr: p.Peer}
	reached.surveyor.StateDir = p.StateDir
	if reached.link, err = dovecot.ReadLink(ctx, p.Server()); err != nil {
		return nil, nil, err
	}

	if err := doveadm.MakeStateDir(p.StateDir); err != nil {
		return nil, nil, err
	}
	dir := findStateDir(p.Layout)
	unlock, err := files.LockDir(string(dir))
	if err != nil {
		return nil, nil, err
	}

	orders, err := p.serveOrders(ctx, dir)
	if err != nil {
		unlock()
		return nil, nil, fmt.Errorf("open control socket: %w", err)
	}

	// These steps are best effort, because a full disk must not stop the rounds, which report it.
	control, other := Control{files: dir, link: reached.link}, knownPeer{Addr: p.Peer, Follower: p.PeerCopy}
	if err := statedir.Store(dir, peerFile, other); err != nil {
		p.Logger.Warn("cannot save peer address", "error", err)
	}
	reached.onConnect = func(ctx context.Context) {
		if err := control.greet(ctx, other); err != nil {
			p.Logger.Warn("cannot exchange the list of externally purged folders with the peer", "error", err)
		}
	}

	p.attach(reached, dir)
	return reached, func() { orders.Close(); reached.disconnect(); unlock() }, nil
}

// attach prepares the first round.
func (p *Pair) attach(reached servers, disk statedir.Files) {
	files := &statedir.Buffer{Disk: disk, Durable: []string{damageFile, replication.RemovedFile}}
	p.servers, p.files = reached, files
	p.ended = make(chan ending, jobsMax[urgent]+jobsMax[background]+jobsMax[bulk])
	p.seeded = statedir.Load[seededServers](files, seededFile)
	p.damage = statedir.Load[knownDamage](files, damageFile)
	p.storedDamage = p.damage

	p.site = &replication.Site{Layout: p.Layout, Servers: reached, Files: files, Logger: p.Logger}
	p.site.PeerHost, _, _ = net.SplitHostPort(p.Peer)
	p.site.TakeFingerprint = p.takeFingerprint
	p.site.ListCleaned = func() []string { return statedir.Load[Declaration](files, cleanedFile).Folders }
	p.site.ReadActivation = func(ctx context.Context) (uint64, error) {
		roles, err := p.Boundary.Roles(ctx)
		return roles.Activation, err
	}
}

func findStateDir(l dovecot.Layout) statedir.Dir {
	return statedir.Dir(filepath.Join(l.StateDir, "mailboxes"))
}

// rolesFile has the last known roles.
const rolesFile = "roles"

// readRoles asks the boundary for the roles. After an error, it returns the last known ones, which may be zero. With these the
// service can go on, because it confirms the roles before each step that would harm an active server.
func (p *Pair) readRoles(ctx context.Context) (Roles, error) {
	known := statedir.Load[Roles](p.files, rolesFile)
	roles, err := p.Boundary.Roles(ctx)
	if err != nil {
		return known, err
	}

	roles.Source = side(roles.Active)
	if roles.Active == ThirdActive {
		roles.Source = known.Source
	}

	// Keep users out of the active server during a switchover, and out of the old one for a short time afterwards.
	wasClosed := time.Now().Before(p.closedUntil[known.Source])
	p.closedUntil = [2]time.Time{}
	if wasClosed && roles.Source != known.Source {
		p.closedUntil[known.Source] = time.Now().Add(followTime)
		p.switchedAt = time.Now()
	}
	if roles.Switchover != 0 {
		p.closedUntil[roles.Source] = time.Now().Add(closedTime)
	}

	return roles, statedir.Store(p.files, rolesFile, roles)
}

func (r Roles) equal(o Roles) bool {
	return r.Activation == o.Activation && r.Switchover == o.Switchover
}

// synchronize runs a round, and reports it. A damaged mailbox is reseeded in a later round. So the boundary knows of the
// damage before a mailbox is archived, and learns of an empty server before its long seeding.
// After length, the round starts no more jobs. With a length of zero, it waits for all of them.
func (p *Pair) synchronize(ctx context.Context, roles Roles, length time.Duration) (r Result, reportErr error) {
	roundErr := p.runRound(ctx, roles, length)
	r = p.recordSeeding(roles, p.summarize(roles, roundErr))

	// Repeating the deadline shows the boundary that this round has run with the users locked out.
	if !r.needsReseed() { // otherwise the next round answers
		r.Switchover = roles.Switchover
		if roles.CatchUp != 0 && (r.Err != nil || p.hasCaughtUp()) {
			r.CatchUp = roles.CatchUp
		}
	}
	if r.Switchover != 0 {
		r.Compared = p.listCompared(r)
	}

	if isPassing := p.notePassingFailure(r); isPassing && length > 0 {
		r.CatchUp = 0
		return r, p.storeDamage()
	}

	// A reseed ends the evidence of a damage, and may start once reportedAt has advanced. So reportedAt advances only if the damage
	// is both on the disk and reported.
	storeErr := p.storeDamage()
	if reportErr = errors.Join(storeErr, p.Boundary.Report(ctx, r)); reportErr == nil {
		p.reportedAt = r.madeAt
	}
	return r, reportErr
}

// notePassingFailure reports whether a round has a failure that may pass by itself, and so needs no report yet. Without a
// report, the boundary only keeps an earlier time. Damage cannot wait, because it makes that time wrong.
func (p *Pair) notePassingFailure(r Result) bool {
	// An exception warns like a failure. The mailbox of a new user is one until its first job has ended.
	needsRepair := slices.ContainsFunc(r.Exceptions, func(e Exception) bool { return !e.IsDisabled })
	hasFailed := r.Err != nil || len(r.Failed) > 0 || needsRepair
	if hasFailed && p.wasClean {
		p.failingSince = r.madeAt
	}
	p.wasClean = !hasFailed

	isRecent := r.madeAt.Sub(p.failingSince) < passingTime
	return hasFailed && isRecent && r.Damage == replication.Undamaged
}

func (r Result) needsReseed() bool {
	return slices.ContainsFunc(r.Failed, func(f Failure) bool { return f.State == replication.ReseedPending })
}
