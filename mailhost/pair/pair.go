package pair

import (
	"context"
	"errors"
	"maps"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"mailraft/admin/api"
	"mailraft/internal/mail"
	"mailraft/mailhost/doveadm"
	"mailraft/mailhost/dovecot"
	"mailraft/mailhost/link"

	"github.com/hashicorp/go-hclog"
)

// This file works on the mailboxes of two Dovecot servers, in rounds. It tells up to which time the passive server
// has all mail, because after a failover only later mail is missing. A round looks at all mailboxes, and starts a job for each
// that has changed. It does not wait for long jobs, so that a mailbox that is huge or hangs does not hold up the others.
//
// A job is the work on one mailbox, and also keeps its progress between rounds. The fingerprints of a mailbox show whether its
// files have changed (look.go). doc.go defines the other words.

const (
	// patience is how long a mailbox may wait, or make no progress, before a report mentions it.
	patience = time.Minute
	// pauseMax limits the growing pause between the jobs of a mailbox that fails, or has no fingerprints.
	pauseMax = time.Minute
	// disabledMax limits the disabled accounts that one round asks for again, because a site may have thousands.
	disabledMax = 10
)

// priority divides the jobs, so that no kind waits for another.
type priority int

const (
	urgent     priority = iota // a user's change, or an administrator's request
	background                 // a first copy, a check, or a mailbox that keeps failing
	bulk                       // a large first copy
	priorities                 // their number
)

// jobsMax limits the jobs that run at a time.
var jobsMax = [priorities]int{urgent: 6, background: 3, bulk: 3}

// ending is the end of a job.
type ending struct {
	priority priority
	err      error
}

// Pair is the Dovecot of this host and its peer. Call only one of its methods, once.
type Pair struct {
	Local    doveadm.Server
	Peer     string // HOST:PORT of the peer's doveadm
	Boundary Boundary
	Logger   hclog.Logger

	dovecot.Layout
	servers              servers
	files                fileStore
	looksAtFiles         bool         // otherwise no mailbox has fingerprints
	closedUntil          [2]time.Time // until when each server keeps users out
	catchUpBegan         time.Time    // when the service learned of the last catch-up
	seeded               seededServers
	wasClean             bool      // the last round had no failure, and no exception that needs repair
	failingSince         time.Time // the end of the first round after the last clean one
	running              sync.WaitGroup
	pending              [priorities]int // the number of jobs whose ending runJobs has not seen yet
	ended                chan ending
	listings             chan struct{} // a semaphore; see large.go
	reportedAt           time.Time     // the boundary knows the results of all jobs that have ended before
	damage, storedDamage knownDamage   // the present one, and the content of damageFile
	hasExceptions        bool          // in the last result
	storedUsers          []string      // the content of usersFile
	hasRoster            bool          // adoptRoster has succeeded

	requests sync.Map // maps a user to the *pendingRequest of an administrator's command

	removedMu sync.Mutex // protects removedFile
	expiredAt time.Time  // when deleteRemoved was last started

	mu   sync.Mutex
	jobs map[string]*job // by user
	rate seedingRate
}

// round has what the work on a mailbox knows of its round.
type round struct {
	activation      uint64 // of the boundary
	active, passive side
	began           time.Time
	// length is the time after which the round starts no more jobs, and leaves the running ones to the next round. If it is
	// zero, the round ends with the last job.
	length time.Duration

	logTime  mail.Time // Roles.LogTime from before the round; zero if it is unknown, or neither server gets the mail
	isClosed bool      // all users wait for the end of the round

	lacksMostMailboxes bool // the active server seems to have lost most mailboxes
	isPassiveSeeded    bool
	unmounted          [2][]string // by server: the mount points whose disk is missing

	seen        fingerprints // of this mailbox, taken after began
	hasVanished bool         // the files of the passive mailbox are missing
	mayReseed   bool         // the boundary has got a report about the damage of this mailbox
	mayPostpone bool         // a large first copy must leave its place to small ones
	mustLocate  bool         // the name may lead to another mailbox by now
	verifiedAt  time.Time    // when the name was last known to lead to this mailbox; the work advances it
	isIndexed   bool         // the counters of the active server show all mail from before logTime; the work sets it
}

// waitsForJobs reports whether the round ends only with its last job, as for a switchover or a single round.
func (r round) waitsForJobs() bool { return r.length == 0 }

// job is the progress of one mailbox. Pair.mu protects the fields that the work changes, except the account.
type job struct {
	account     account
	seen        fingerprints // in the present round
	hadFiles    [2]bool      // a look since the last successful job has found the mailbox on that server
	isUnmounted [2]bool      // a disk of the mailbox is missing on that server, and may have its files
	isRunning   bool
	startedAt   time.Time
	endedAt     time.Time
	pause       time.Duration // before the next job that no change of the fingerprints has caused
	last        checkpoint    // that of the account when its last work ended
	err         error

	verifiedAt time.Time // the name led to last.Locations on the active server at this time
	doubtedAt  time.Time // when that server last gave another answer, or none

	comparedAfter mail.Time // logTime of the last job with isIndexed; zero unless it and all later jobs have succeeded

	knownSince time.Time
	isUnlisted bool // the last list of users has lacked it
	isSlow     bool // it has failed after a long time, and has not succeeded since

	// These fields concern a first copy.
	isBulk    bool  // it is large
	copiedMax int64 // the most bytes that a job has reached
	hasGained bool  // the last job has raised copiedMax
}

// Result is the state of the mailboxes after a round.
type Result struct {
	IsPeerActive bool // the other fields describe the local server, and not the peer
	Mailboxes    int
	Waiting      int // number of mailboxes that have not failed, but were never copied, or are behind by more than a minute
	// Through is the time before which the passive server has all mail of the Healthy mailboxes. It is zero if there are none.
	Through      time.Time
	Healthy      []string
	Exceptions   []Exception       // the mailboxes for which Through does not hold
	Naming       mail.Naming       // how the names of the mailboxes follow from addresses
	Quarantined  []QuarantinedMail // these mailboxes may be healthy nevertheless
	Damage       Damage
	Unreplicated [2][]string // by server: the mailboxes that the other one lacks as a whole
	// IsSeeded means that the round has listed the users, and that the passive server has the old mail of all whom Dovecot
	// knows, although single mailboxes may have failed.
	IsSeeded   bool
	Seeding    api.Seeding
	Switchover mail.Time // the deadline of the switchover for which the users' sessions were ended, or zero

	CatchUp  mail.Time             // the deadline of the catch-up that this round has ended, or zero
	Compared []api.ComparedMailbox // only with Switchover

	Failed []Failure // without disabled accounts
	Err    error     // why the round could not be completed; Failed is empty then

	madeAt time.Time
}

// Failure is a mailbox that has failed.
type Failure struct {
	Mailbox string
	Err     error
}

// QuarantinedMail counts the messages of one mailbox that the servers keep in quarantine until an administrator decides.
type QuarantinedMail struct {
	Mailbox  string
	Messages int
}

// task is the work that a round does on each mailbox.
type task func(*account, context.Context) error

// usersFile has the names of all jobs, so that a restart does not forget a user whom Dovecot has stopped listing.
const usersFile = "users"

// listJobs returns the jobs of all users, in the order of their names. A list can be incomplete without an error, and may
// lack disabled accounts. So a user who was listed once keeps the job, until the mailbox is gone.
//
// The list comes from the active server, because its users are those who get mail.
func (p *Pair) listJobs(ctx context.Context, active side) (all []*job, err error) {
	listed, err := p.reach(active).ListUsers(ctx)
	if err != nil {
		return nil, err
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	p.loadJobs()

	isListed := make(map[string]bool, len(listed))
	for _, user := range listed {
		isListed[user] = true
		if p.jobs[user] == nil {
			p.jobs[user] = p.loadJob(user)
		}
	}

	for user, j := range p.jobs {
		// A name that returns may have a new owner with another home, while the old files look unchanged. Setting doubtedAt makes a
		// job ask Dovecot again where the mailbox is.
		hasReturned := j.isUnlisted && isListed[user]
		if hasReturned && j.isDisabled() {
			j.doubtedAt = time.Now()
		}
		j.isUnlisted = !isListed[user]

		// A server that is not seeded lacks the files of many users, so missing files prove nothing there.
		areBothSeeded := p.seeded[local] && p.seeded[peer]
		canSeeFiles := p.looksAtFiles && areBothSeeded
		if canSeeFiles && j.isGone() {
			delete(p.jobs, user)
			_ = p.files.remove(nameFile(user, checkpointSuffix)) // a later user of this name is another one
		}
	}

	// Keep the names for the next start.
	users := slices.Sorted(maps.Keys(p.jobs))
	if !slices.Equal(users, p.storedUsers) {
		if err := store(p.files, usersFile, users); err != nil {
			return nil, err
		}
		p.storedUsers = users
	}

	for _, user := range users {
		all = append(all, p.jobs[user])
	}
	return all, nil
}

// loadJobs begins after a start with the users that the last process knew. The caller holds p.mu.
func (p *Pair) loadJobs() {
	if p.jobs != nil {
		return
	}

	p.jobs, p.storedUsers = map[string]*job{}, load[[]string](p.files, usersFile)
	for _, user := range p.storedUsers {
		p.jobs[user] = p.loadJob(user)
	}
}

func (p *Pair) loadJob(user string) *job {
	r := load[checkpoint](p.files, nameFile(user, checkpointSuffix))
	checkedAt := time.Now().Add(-rand.N(checkInterval)) // spreads the checks
	return &job{account: account{checkpoint: r, pair: p, user: user, checkedAt: checkedAt}, last: r, knownSince: time.Now()}
}

// isGone reports whether a user is neither listed nor known, and has no mailbox any more on either server.
func (j *job) isGone() bool {
	if j.isRunning {
		return false
	}
	if !j.isUnlisted || !j.isDisabled() {
		return false
	}
	if j.last.IsRemoved {
		return true
	}

	hasNoFiles := j.wasLocated() && j.seen == fingerprints{} && j.isUnmounted == [2]bool{}
	wasInspected := j.account.seen == j.seen // a job has looked for remaining files since they vanished
	return hasNoFiles && wasInspected
}

// wasLocated reports whether fingerprints would show the files of the mailbox. The peer is located last, and its roster outlives this host.
func (j *job) wasLocated() bool { return j.last.Locations[peer].Index != "" }

// queues has the jobs that a round must start, by priority.
type queues [priorities][]*job

// chooseJobs returns the jobs of a round, with those first that have waited longest. It records that the unchanged
// mailboxes are complete.
func (p *Pair) chooseJobs(all []*job, current round) (q queues) {
	p.mu.Lock()
	defer p.mu.Unlock()

	var disabled []*job
	for _, j := range all {
		// A mailbox is watched if its fingerprints show each change. startJob raises the pause with each failure, so a pause below
		// the length of a round means that the failures have only just begun.
		isWatched := j.err == nil && j.seen.isKnown()
		isFirstFailure := j.err != nil && j.pause < current.length
		isFirstRetry := isFirstFailure && !j.last.needsReseed()
		isPressing := isWatched || isFirstRetry
		wasCopied := j.last.Activation != 0

		switch {
		case j.isRunning || j.endedAt.After(current.began):
			// Its fingerprints may be from the middle of that work, so the next round decides.
		case p.findRequest(j.account.user) != nil:
			// An administrator waits for the answer.
			q[urgent] = append(q[urgent], j)
		case j.isUnchanged():
			// The mailbox is still complete, and needs only its hourly check.
			j.last.Through, j.account.Through = current.began, current.began
			if j.account.isCheckDue(current.began) && current.length > 0 {
				q[background] = append(q[background], j)
			}
		case j.isDisabled() && j.seen == j.account.seen:
			// Nothing shows that the account was enabled, so it waits for its turn.
			if time.Since(j.endedAt) >= j.pause {
				disabled = append(disabled, j)
			}
		case (j.isSlow || j.isBulk) && current.waitsForJobs():
			// A switchover names the mailbox, and does not wait for it.
		case j.isBulk:
			if time.Since(j.endedAt) >= j.pause {
				q[bulk] = append(q[bulk], j)
			}
		case isPressing && wasCopied:
			// The user has changed the mailbox, or its job has just failed for the first time.
			q[urgent] = append(q[urgent], j)
		case current.waitsForJobs() || time.Since(j.endedAt) >= j.pause:
			// The mailbox was never copied, keeps failing, or has no fingerprints.
			q[background] = append(q[background], j)
		}
	}

	// Let the jobs go first that have waited longest, and only a few of the disabled accounts.
	byStart := func(a, b *job) int { return a.startedAt.Compare(b.startedAt) }
	slices.SortStableFunc(disabled, byStart)
	q[background] = append(q[background], disabled[:min(len(disabled), disabledMax)]...)
	for _, jobs := range q {
		slices.SortStableFunc(jobs, byStart)
	}
	return q
}

// runJobs runs several jobs at a time. The failure of one mailbox is kept in its job. runJobs starts no more
// jobs, and returns an error, only if the peer does not answer.
func (p *Pair) runJobs(ctx context.Context, q queues, current round, work task) (err error) {
	var roundEnd <-chan time.Time
	if current.length > 0 {
		roundEnd = time.After(current.length)
	}

	for {
		// Start as many jobs as the limits allow.
		for kind := range q {
			canStart := func() bool { return len(q[kind]) > 0 && p.pending[kind] < jobsMax[kind] }
			for err == nil && canStart() {
				p.startJob(ctx, q[kind][0], priority(kind), current, work)
				q[kind] = q[kind][1:]
			}
		}
		if p.pending == [priorities]int{} {
			return err
		}

		// Wait until a job ends and makes room, or the round is over.
		select {
		case <-roundEnd:
			return err
		case e := <-p.ended:
			p.pending[e.priority]--
			if e.err != nil && err == nil { // if the peer is down, all further mailboxes would fail too
				err = p.servers.checkPeer(ctx)
			}
		}
	}
}

// startJob starts the work on a mailbox.
func (p *Pair) startJob(ctx context.Context, j *job, kind priority, current round, work task) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.pending[kind]++
	j.isRunning, j.startedAt = true, time.Now()

	// Give the work its facts about this mailbox now. It cannot read the job later, because it runs without the lock.
	current.seen, current.hasVanished = j.seen, j.hasVanished(current.passive)
	current.mayReseed = j.last.needsReseed() && j.endedAt.Before(p.reportedAt)
	current.mustLocate, current.verifiedAt = j.mayHaveMoved() || j.err != nil, j.verifiedAt
	current.mayPostpone = kind != bulk && !current.waitsForJobs()
	j.account.round = current

	j.account.meter.noteProgress()
	j.account.meter.hasSent.Store(false)

	p.running.Go(func() {
		limited, cancel := ctx, func() {}
		if current.isClosed {
			limited, cancel = context.WithTimeout(ctx, closedJobTimeout)
		}
		defer cancel()
		err := j.account.runUntilStalled(limited, work)

		p.mu.Lock()
		defer p.mu.Unlock()
		j.isRunning, j.endedAt = false, time.Now()
		j.last, j.err = j.account.checkpoint, err
		j.verifiedAt = findLater(j.verifiedAt, j.account.verifiedAt)
		j.noteComparison()
		j.noteGain()
		switch err {
		case nil:
			j.hadFiles, j.copiedMax = [2]bool{}, 0
		case errPostponed:
			j.isBulk, j.err, err = true, nil, nil
		}
		j.isBulk = j.isBulk && j.account.isFirstCopy() && !j.isDisabled()

		hasFailed := err != nil && !j.isDisabled()
		isInterrupted := ctx.Err() != nil || current.isClosed && limited.Err() != nil // by new roles, or for the sake of other users
		took := j.endedAt.Sub(j.startedAt)
		hasTakenLong := j.isSlow || took > patience || isInterrupted && took > backlogTime
		j.isSlow = hasFailed && hasTakenLong

		if j.isSlow && isInterrupted {
			j.err = errSlow
		}
		willRetry := current.length > 0 && !isInterrupted
		if hasFailed && willRetry {
			p.Logger.Warn("synchronization failed, will retry", "mailbox", j.account.user, "error", err)
		}

		// The pause grows as long as the mailbox fails, or has no fingerprints.
		j.pause = min(2*j.pause+current.length/4, pauseMax)
		if err == nil && current.seen.isKnown() {
			j.pause = 0
		}
		p.ended <- ending{priority: kind, err: err}
	})
}

// resetPauses lets the next round try all failed mailboxes again.
func (p *Pair) resetPauses() {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, j := range p.jobs {
		j.pause = 0
	}
}

var errSlow = errors.New("it takes long or hangs")

// summarize returns the result of a round. If the round has failed, it leaves out the failures of single mailboxes.
func (p *Pair) summarize(roles Roles, roundErr error) Result {
	p.mu.Lock()
	defer p.mu.Unlock()
	active, passive := roles.Source, roles.Source.other()
	r := Result{IsPeerActive: active == peer, Mailboxes: len(p.jobs), Naming: p.Naming, madeAt: time.Now()}
	p.divideMailboxes(&r, passive)
	r.Unreplicated, r.Seeding = p.listUnreplicated(), p.measureSeeding(passive)

	// Count the mailboxes by their state.
	var known, emptied, withMail, neverCopied, unexplained int
	isSeeding, loss := false, p.findMassLoss(active)
	for _, user := range slices.Sorted(maps.Keys(p.jobs)) {
		j := p.jobs[user]
		if j.last.Quarantined > 0 {
			r.Quarantined = append(r.Quarantined, QuarantinedMail{Mailbox: user, Messages: j.last.Quarantined})
		}
		if j.isDisabled() { // it cannot be copied, and no user misses it in a failover
			continue
		}
		known++

		isNewUser := p.seeded[passive] && time.Since(j.knownSince) < patience
		switch failure := j.findFailure(roles.CatchUp != 0 || roles.Switchover != 0); {
		case failure != nil:
			r.Failed = append(r.Failed, Failure{Mailbox: user, Err: blameMassLoss(loss, failure)})
		case time.Since(j.last.Through) > patience+j.pause && !isNewUser:
			r.Waiting++
		}

		// A single emptied mailbox makes the server only RolledBack. Whether the whole server is Emptied is decided after the loop.
		damage := j.findDamage(passive)
		r.Damage = max(r.Damage, min(damage, RolledBack))
		switch {
		case damage == Emptied:
			emptied++
		case j.last.Activation == 0:
			neverCopied++
		case j.last.Folders[local].countMessages() > 0:
			withMail++
		}

		// The passive server is still being seeded if a mailbox lacks its old mail, unless its job has failed without progress.
		hasError := j.err != nil && j.err != errReseedPending
		hasFailed := hasError && !j.isRunning && !j.hasGained
		lacksOldMail := damage == Emptied || j.last.Activation == 0
		if lacksOldMail && !hasFailed {
			isSeeding = true
		}

		// A bad file concerns one user, and must not cost the others their failover. Other failures may be those of the server.
		if lacksOldMail && !errors.As(j.err, new(badFileError)) {
			unexplained++
		}
	}

	// A server that was seeded is new again if the list had only a few of the users then.
	isNew := neverCopied > known/2
	hasNewSecret := errors.Is(roundErr, link.ErrSecret) && !r.IsPeerActive // it was set up anew
	lacksMost := emptied > withMail || isNew
	if lacksMost || hasNewSecret {
		r.Damage = Emptied
	}

	// The boundary may fail over to a seeded server. So a list with wrong names must not make an empty server look seeded. Such a
	// list looks like one with disabled accounts. If there are any, another user must have mail that was copied.
	isListCredible := known == len(p.jobs) || withMail > 0
	hasGoodList := known > 0 && isListCredible
	hasTriedAll := roundErr == nil && !isSeeding
	lacksFew := unexplained <= max(1, known/100) && r.Damage != Emptied
	r.IsSeeded = hasGoodList && hasTriedAll && lacksFew

	if roundErr != nil {
		r.Failed, r.Waiting, r.Err = nil, 0, roundErr
	}
	return r
}
