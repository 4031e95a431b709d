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

// This file contains the replication service's main loop. It runs rounds (see
// round.go) and reports their results to the cluster. It also polls the cluster
// for the roles every second. When they change, it cancels all jobs and starts
// a new round.

// Pair is the replication service for the local Dovecot server and its peer.
// Set Local, Peer, PeerCopy, Boundary and Logger, then call either [Pair.Run]
// or [Pair.SynchronizeOnce]. A Pair can't be reused.
type Pair struct {
	Local    doveadm.Server
	Peer     string // HOST:PORT of the peer's doveadm port
	PeerCopy CopyID // the peer's name in the cluster; zero if there's no cluster
	Boundary Boundary
	Logger   hclog.Logger

	// Set before the first round. See layout.go for later changes.
	dovecot.Layout
	servers          servers
	files            *statedir.Buffer
	site             *replication.Site
	usesFingerprints bool // if false, mailboxes aren't surveyed and have no fingerprints

	// Roles and switchovers. See uidbump.go for exemptions from the UID bump.
	closedUntil  [2]time.Time // by side: when the server starts accepting users again
	catchUpBegan time.Time    // when we learned of the latest catch-up phase
	changedRoles Roles        // the change that watchRoles saw, until readRoles has run
	// closedRound records that a switchover's final round ended with all users
	// disconnected, which an exemption requires.
	closedRound closedRound
	// forbidsBumpExemptions is set if Dovecot's settings make exemptions
	// unsafe, or couldn't be read.
	forbidsBumpExemptions bool

	layoutLoadedAt time.Time // the local Dovecot's last reload that checkLayout has handled
	needsRestart   bool      // that reload changed the layout; guarded by mu

	// Storage plugins (plugins.go).
	plugins  []pluginState        // by side
	suspects map[string]time.Time // by user: when we found that a job had overlapped a mismatch

	// Jobs (schedule.go).
	running       sync.WaitGroup
	slotsInUse    [numPriorities]int // started jobs whose jobEnd runJobs hasn't received yet, by priority
	ended         chan jobEnd
	adminRequests sync.Map // user -> pending *replication.AdminRequest

	// The latest activation, and when we first saw it (loginstorm.go).
	activation  uint64
	activatedAt time.Time

	// Reports.
	reportedAt time.Time // the cluster knows about every job that finished before this
	wasClean   bool      // the last round had no failures, and no exceptions that need fixing
	// failingSince is the end of the first failed round after a clean one. It
	// starts at zero, so failures at startup get no grace period.
	failingSince         time.Time
	hasExceptions        bool // the last result had exceptions, so checkUsers must verify the mailboxes' paths
	seeded               seededServers
	inSync               inSyncUsers // contents of inSyncFile
	damage, storedDamage knownDamage // current value, and the one in damageFile

	// Users.
	storedUsers        []string    // contents of usersFile
	hasAdoptedRoster   bool        // accounts includes the mailboxes that the peer has on record (its roster)
	archivesDeletedAt  time.Time   // when removed users' expired archives were last deleted
	hasExpiredArchives atomic.Bool // an admin has asked for a removed user's archive to be deleted

	// mu guards accounts and seedingRate.
	mu          sync.Mutex
	accounts    map[string]*account // keyed by user
	seedingRate seedingRate
}

// Boundary is the replication service's view of the cluster. [RemoteBoundary]
// implements it.
type Boundary interface {
	// Roles returns the current roles. It fails if the cluster has no quorum.
	Roles(context.Context) (Roles, error)
	Report(context.Context, Result) error
}

// Roles describes which server is active, and any switchover in progress.
type Roles struct {
	Activation uint64 `json:"Activation"` // increases with each activation; zero if the roles are unknown
	Active     Role   `json:"Active"`
	IsPaused   bool   `json:"IsPaused"` // see [api.Roles]
	// FinalPhaseDeadline is the deadline for a switchover's final phase, in
	// which the active server is closed to users. It is zero outside that
	// phase.
	FinalPhaseDeadline mail.Time `json:"-"`
	// CatchUpDeadline is the deadline for a switchover's first phase, in which
	// users are still connected. It is zero outside that phase.
	CatchUpDeadline mail.Time `json:"-"`
	// LogTime is the time of the cluster's latest log entry. Every delivery
	// with an earlier timestamp has finished, although a job can still miss one
	// that Dovecot hasn't indexed (see replication.Result.SawAllDeliveries).
	LogTime mail.Time `json:"-"`
	// Source is the server to sync from: the active one or, if neither is
	// active, the one that was active last. The Boundary leaves it unset, and
	// readRoles fills it in.
	Source side `json:"Source"`
}

// Role identifies the active server.
type Role int

// Values for Roles.Active. The first two equal the corresponding sides, so they
// can be converted directly.
const (
	LocalActive Role = iota
	PeerActive
	NeitherActive // a database copy outside the pair is active
)

const (
	rolesInterval = time.Second
	// warningInterval is the minimum time between log messages about failed rounds.
	warningInterval = time.Minute
	// failureGracePeriod is how long rounds can fail or have exceptions before
	// we report it. Brief failures are routine: reloading Dovecot drops our
	// connections within seconds, a new certificate reloads both servers, and a
	// new user's initial sync takes a moment.
	failureGracePeriod = 15 * time.Second
	// maxClosedTime limits how long a switchover's final phase locks users out,
	// in case the service dies. Later rounds don't extend it, since the cluster
	// will have stopped waiting by then.
	maxClosedTime = 2 * time.Minute
	// reopenDelay is how long the formerly active server remains closed after a
	// switchover, to give load balancers time to redirect users.
	reopenDelay = 10 * time.Second
)

// Run replicates the pair's mailboxes until ctx is done, starting a round every
// interval. It returns an error only if it can't start, for example because
// another process has locked the state directory. Later failures are logged and
// retried.
func (p *Pair) Run(ctx context.Context, interval time.Duration) error {
	both, release, err := p.open(ctx)
	if err != nil {
		return err
	}
	defer release()

	if both.local, err = both.local.WithConnectionPool(ctx); err != nil {
		return err
	}
	// With the default configuration file, doveadm can get its settings from
	// the running Dovecot, which is faster.
	both.local.UsesRunningConfig = p.Local.Config == ""
	// Fingerprints are based on Dovecot's mailbox list index, which is optional.
	p.usesFingerprints = p.HasListIndex

	p.followRoles(ctx, interval)
	return nil
}

// followRoles runs rounds under the cluster's current roles until ctx is done.
func (p *Pair) followRoles(ctx context.Context, interval time.Duration) {
	for ctx.Err() == nil {
		roles, err := p.readRoles(ctx)
		if err != nil {
			p.Logger.Warn("cannot query the cluster for the active copy, will retry", "error", err)
		}
		// After an error, continue with the last known roles if there are any.
		if roles.Activation == 0 {
			await.Sleep(ctx, 5*rolesInterval)
			continue
		}
		if roles.FinalPhaseDeadline != 0 {
			p.reloadExemptionSettings(ctx)
		}
		p.runUntilRolesChange(ctx, roles, interval)
	}
}

// runUntilRolesChange starts a round every interval until the roles change or
// ctx is done. It then cancels all jobs and waits for them to exit. The start
// of a switchover's final phase counts as a change, and its round is repeated
// until the cluster ends that phase.
func (p *Pair) runUntilRolesChange(ctx context.Context, roles Roles, interval time.Duration) {
	ctx, cancel := context.WithCancel(ctx)
	// The loop below only returns once ctx is canceled, which stops the jobs too.
	defer p.running.Wait()

	var latest atomic.Pointer[Roles]
	latest.Store(new(roles))
	wake := make(chan struct{}, 1)
	p.running.Go(func() {
		defer cancel()
		p.watchRoles(ctx, &latest, wake)
	})

	// A catch-up may already be in progress. If not, catchUpBegan is ignored.
	p.catchUpBegan = time.Now()
	p.resetBackoffs()

	// A switchover needs the passive server to have all mail, so a final round
	// has a length of zero, which makes it wait for all its jobs. The round
	// closes the active server, so first give load balancers time to stop
	// sending users there, and logins in progress time to finish.
	length := interval
	if roles.FinalPhaseDeadline != 0 {
		length = 0
		await.Sleep(ctx, drainTime)
	}

	var warnedAt time.Time
	for {
		// A catch-up can start or end without canceling any jobs, so pick up
		// its deadline in each round. A change gives failed mailboxes an
		// immediate retry.
		began, polled := time.Now(), latest.Load()
		if polled.CatchUpDeadline != roles.CatchUpDeadline {
			p.catchUpBegan = began
			p.resetBackoffs()
		}
		roles.CatchUpDeadline, roles.LogTime = polled.CatchUpDeadline, polled.LogTime

		hadMismatch := p.hasPluginMismatch()
		r, reportErr := p.synchronize(ctx, roles, length)
		// Jobs can outlast their round, and mustn't keep copying with the wrong
		// plugins. Run calls us again once they've been canceled.
		if ctx.Err() != nil || p.hasPluginMismatch() && !hadMismatch {
			cancel()
			return
		}

		if err := errors.Join(r.Err, reportErr, p.files.Flush()); err != nil && time.Since(warnedAt) > warningInterval {
			p.Logger.Warn("replication round failed, will retry", "error", err)
			warnedAt = time.Now()
		}
		// If the round failed as a whole, as when a server is unreachable, let
		// every mailbox retry as soon as a round gets through.
		if r.Err != nil {
			p.resetBackoffs()
		}

		// synchronize copies the deadline into r once the catch-up is over.
		// Until then, an administrator or a shutdown is waiting for it, so run
		// rounds more often.
		delay := interval
		if r.CatchUpDeadline != roles.CatchUpDeadline {
			delay = min(interval, rolesInterval)
		}
		select {
		case <-ctx.Done():
			return
		case <-wake:
		case <-time.After(delay - time.Since(began)):
		}
	}
}

// watchRoles polls the cluster and keeps latest up to date, apart from Source.
// It returns when they no longer allow the same jobs, or ctx is done.
// A change to CatchUpDeadline only signals wake, because it must not interrupt
// a long job.
func (p *Pair) watchRoles(ctx context.Context, latest *atomic.Pointer[Roles], wake chan<- struct{}) {
	for await.Sleep(ctx, latest.Load().pollInterval()) {
		polled, err := p.Boundary.Roles(ctx)
		if err != nil {
			// After an error, wait a full rolesInterval even during a switchover.
			await.Sleep(ctx, rolesInterval-latest.Load().pollInterval())
			continue
		}
		if !polled.allowsSameJobs(*latest.Load()) {
			p.changedRoles = polled
			return
		}

		before := latest.Swap(&polled)
		// We're the only sender, so the send can't block if wake is empty.
		if before.CatchUpDeadline != polled.CatchUpDeadline && len(wake) == 0 {
			wake <- struct{}{}
		}
	}
}

func (r Roles) isSwitching() bool { return r.CatchUpDeadline != 0 || r.FinalPhaseDeadline != 0 }

func (r Roles) pollInterval() time.Duration {
	if r.isSwitching() {
		return switchInterval
	}
	return rolesInterval
}

// SynchronizeOnce syncs every mailbox, without relying on fingerprints, and
// reports the result to the cluster. Sync failures are returned in the Result.
// The error covers problems with the service itself or with the cluster.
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
	roles.CatchUpDeadline, roles.FinalPhaseDeadline = 0, 0 // a one-off run can't prepare a switchover

	// A damaged mailbox takes two rounds: one to report the damage, and one to
	// reseed it.
	r, err := p.synchronize(ctx, roles, 0)
	if err == nil && r.needsReseed() {
		r, err = p.synchronize(ctx, roles, 0)
	}
	return r, errors.Join(err, p.files.Flush())
}

// open reads Dovecot's settings, locks the state directory and starts serving
// admin requests. It returns our handle on the two Dovecot servers, which is
// also stored in p.servers, so the caller can adjust it before the first round.
// The caller must call release when it's done.
func (p *Pair) open(ctx context.Context) (both *dovecots, release func(), err error) {
	if p.Layout, err = dovecot.ReadLayout(ctx, p.Local); err != nil {
		return nil, nil, err
	}

	both = &dovecots{local: p.Server(), peerAddr: p.Peer}
	both.surveyor.StateDir = p.StateDir
	if both.surveyor.BaseDir, err = p.Server().ReadSetting(ctx, "base_dir"); err != nil {
		return nil, nil, err
	}
	monitor := &dovecot.PluginMonitor{Server: p.Server()}
	p.plugins = []pluginState{local: {check: monitor.Check}, peer: {check: both.checkPeerPlugins}}
	if both.link, err = dovecot.ReadLink(ctx, p.Server()); err != nil {
		return nil, nil, err
	}

	if err := doveadm.MakeStateDir(p.StateDir); err != nil {
		return nil, nil, err
	}
	dir := stateDirFor(p.Layout)
	unlock, err := files.LockDir(string(dir))
	if err != nil {
		return nil, nil, err
	}

	listener, err := p.serveControlSocket(ctx, dir)
	if err != nil {
		unlock()
		return nil, nil, fmt.Errorf("open control socket: %w", err)
	}

	// The remaining steps are best effort. If the disk is full, we still need
	// to run rounds in order to report it.
	control, other := Control{stateDir: dir, link: both.link}, knownPeer{Addr: p.Peer, Follower: p.PeerCopy}
	if err := statedir.Store(dir, peerFile, other); err != nil {
		p.Logger.Warn("cannot save peer address", "error", err)
	}
	// On each new SSH connection, tell the peer who we are, and agree on the
	// list of folders that are purged outside Dovecot (see greeting.go).
	both.onConnect = func(ctx context.Context) {
		if err := control.greet(ctx, other); err != nil {
			p.Logger.Warn("cannot exchange the list of externally purged folders with the peer", "error", err)
		}
	}

	p.attach(both, dir)
	return both, func() { listener.Close(); both.disconnect(); unlock() }, nil
}

// attach prepares p for its first round, using the given servers and state
// files. If the disk fills up, writes are buffered in memory. Writes to the
// Durable files fail instead, because a restart must not lose them.
func (p *Pair) attach(both servers, disk statedir.Files) {
	files := &statedir.Buffer{Disk: disk, Durable: []string{damageFile, replication.RemovedUsersFile}}
	p.servers, p.files = both, files
	// There is room for every running job, so that a job never blocks on exit.
	p.ended = make(chan jobEnd, maxJobs[urgent]+maxJobs[background]+maxJobs[bulk])
	p.seeded = statedir.Load[seededServers](files, seededFile)
	p.inSync = statedir.Load[inSyncUsers](files, inSyncFile)
	p.damage = statedir.Load[knownDamage](files, damageFile)
	p.storedDamage = p.damage
	p.suspects = statedir.Load[map[string]time.Time](files, suspectsFile)

	p.site = &replication.Site{Layout: p.Layout, Servers: both, Files: files, Logger: p.Logger}
	p.site.PeerHost, _, _ = net.SplitHostPort(p.Peer)
	p.site.TakeFingerprint = p.takeFingerprint
	p.site.ListPurgedFolders = func() []string { return statedir.Load[PurgeList](files, purgeListFile).Folders }
	p.site.ReadActivation = func(ctx context.Context) (uint64, error) {
		roles, err := p.Boundary.Roles(ctx)
		return roles.Activation, err
	}
}

// stateDirFor returns the directory for the service's state files and the
// mailboxes' checkpoints.
func stateDirFor(l dovecot.Layout) statedir.Dir {
	return statedir.Dir(filepath.Join(l.StateDir, "mailboxes"))
}

// rolesFile holds the last known roles, without the deadlines or LogTime.
const rolesFile = "roles"

// readRoles fetches the roles from the cluster, saves them and updates
// p.closedUntil to match. Even on error, it returns the last known roles, which
// may be zero. It's safe to continue with those, because jobs confirm the roles
// before any step that could harm an active server.
func (p *Pair) readRoles(ctx context.Context) (Roles, error) {
	known := statedir.Load[Roles](p.files, rolesFile)
	roles, err := p.Boundary.Roles(ctx)
	if err != nil {
		// The saved roles don't show that a switchover was aborted, so they
		// would leave the active server closed.
		if roles = p.changedRoles; roles.Activation == 0 {
			return known, err
		}
	}
	p.changedRoles = Roles{}

	roles.Source = side(roles.Active)
	if roles.Active == NeitherActive {
		roles.Source = known.Source
	}

	// Decide how long each server is closed to users: the active one during a
	// switchover's final phase, and briefly after it becomes passive. This
	// takes effect when the next round announces it to the servers.
	wasClosed := time.Now().Before(p.closedUntil[known.Source])
	p.closedUntil = [2]time.Time{}
	if wasClosed && roles.Source != known.Source {
		p.closedUntil[known.Source] = time.Now().Add(reopenDelay)
	}
	if roles.FinalPhaseDeadline != 0 {
		p.closedUntil[roles.Source] = time.Now().Add(maxClosedTime)
	}

	return roles, statedir.Store(p.files, rolesFile, roles)
}

// allowsSameJobs reports whether jobs that were started under o can keep
// running under r.
func (r Roles) allowsSameJobs(o Roles) bool {
	return r.Activation == o.Activation && r.IsPaused == o.IsPaused && r.FinalPhaseDeadline == o.FinalPhaseDeadline
}

// synchronize runs a round of the given length (see round.length) and reports
// the result, unless it's a recent failure that's still in its grace period. A
// round of length zero is always reported.
//
// Damaged mailboxes aren't reseeded until a later round, so that the cluster
// learns of the damage before a mailbox is archived, and of an empty server
// before the long process of seeding it.
func (p *Pair) synchronize(ctx context.Context, roles Roles, length time.Duration) (r Result, reportErr error) {
	roundErr := p.runRound(ctx, roles, length)
	if err := p.storeInSync(roles.Activation); err != nil {
		p.Logger.Warn("cannot record which mailboxes are in sync", "error", err)
	}
	r = p.recordSeeding(roles, p.summarize(roles, roundErr))

	// Echo the deadline to tell the cluster that this phase of the switchover
	// is over, whether or not it succeeded. The final phase is over after one
	// round with users locked out. A catch-up is over when a round fails or no
	// mailbox is worth waiting for.
	if !r.needsReseed() { // otherwise leave it to the round that does the reseed
		r.FinalPhaseDeadline = roles.FinalPhaseDeadline
		if roles.CatchUpDeadline != 0 && (r.Err != nil || p.hasCaughtUp()) {
			r.CatchUpDeadline = roles.CatchUpDeadline
		}
	}
	if r.FinalPhaseDeadline != 0 {
		// Mail that was delivered before a mailbox's copies were last compared
		// needn't be resubmitted.
		r.Compared = p.listCompared(r)
	}

	if inGracePeriod := p.checkGracePeriod(r); inGracePeriod && length > 0 {
		// The cluster won't see r, so the caller must treat the catch-up as incomplete.
		r.CatchUpDeadline = 0
		return r, p.storeDamage()
	}

	// Advancing reportedAt allows reseeds to start, and a reseed erases the
	// evidence of damage. Only advance it once the damage has been both saved
	// and reported.
	storeErr := p.storeDamage()
	if reportErr = errors.Join(storeErr, p.Boundary.Report(ctx, r)); reportErr == nil {
		p.reportedAt = r.summarizedAt
	}
	return r, reportErr
}

// checkGracePeriod tracks how long rounds have been failing, and reports
// whether r's failure is recent enough to leave unreported. Skipping a report
// is safe because the cluster just keeps an older data-through time. Damage
// gets no grace period, since it invalidates that time.
func (p *Pair) checkGracePeriod(r Result) bool {
	// Treat exceptions like failures, because they also raise a warning and may
	// be brief: a new user's mailbox is one until its first job finishes.
	// Disabled accounts don't count, since they can't be synced.
	needsRepair := slices.ContainsFunc(r.Exceptions, func(e Exception) bool { return !e.IsDisabled })
	hasFailed := r.Err != nil || len(r.Failed) > 0 || needsRepair
	if hasFailed && p.wasClean {
		p.failingSince = r.summarizedAt
	}
	p.wasClean = !hasFailed

	isRecent := r.summarizedAt.Sub(p.failingSince) < failureGracePeriod
	return hasFailed && isRecent && r.Damage == replication.Undamaged
}

func (r Result) needsReseed() bool {
	return slices.ContainsFunc(r.Failed, func(f Failure) bool { return f.State == replication.ReseedPending })
}
