package watchdog

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"time"

	"mailraft/admin/api"
	"mailraft/mailhost/doveadm"
	"mailraft/mailhost/dovecot"
)

// This file checks whether Dovecot can serve users. Dovecot still sends a
// greeting when its user database is down, so we look up real users in its
// userdb (account details) and passdb (passwords), as it would for a login or
// delivery.
//
// We first try the "known" users, a few whose lookups have worked before. If
// they all fail, we "search" the full user list for one that works. The result
// is one of:
//
//   - UsersServed: at least one user works.
//   - UsersFailed: no user works, or most mailboxes are missing (see
//     mounts.go). This can trigger a failover.
//   - UsersUntried: we're unsure, for example because a search hasn't finished.

const (
	usersFile    = "users.json"
	usersTimeout = 15 * time.Second // limit on all the lookups for one report
	// searchTime is how long a search runs before pausing until the next
	// report. It's also the timeout for each query in overload.go.
	searchTime = 5 * time.Second
	maxKnown   = 3
	// minErrors is how many lookups in a search must return errors, in addition
	// to a known user's, before we conclude that the problem isn't limited to a
	// few accounts. It's also how many users we try per report once the search
	// has failed.
	minErrors = 5
	// learnInterval is how often we look for more working users, or retry a
	// passdb that doesn't respond to lookups.
	learnInterval   = time.Hour
	refreshInterval = 5 * time.Minute // see refreshKnownUsers
	noExitCode      = -1              // exit code of a program that failed to start or was killed
)

// userProbe looks up users before each report. A run is the lookups for one
// report. A userProbe isn't safe for concurrent use.
type userProbe struct {
	*Watchdog
	// state is current. saved is what was last written to usersFile, with Known
	// sorted by name.
	state, saved userState

	notFound    []string // known users that Dovecot said don't exist in this run
	hasTimedOut bool     // a lookup in this run timed out

	// Progress of the search for a working user, which starts when all known
	// users have failed and can span many runs.
	//
	//   - searchList is the sorted user list. The search restarts if it
	//     changes.
	//   - searchQueue holds the users still to be tried, in random order.
	//   - searchErrors counts failed lookups, except for nonexistent users.
	//   - hasSearchFailed is set once we've concluded that no user works. We
	//     keep trying users after that, to notice a recovery.
	searchList, searchQueue []string
	searchErrors            int
	hasSearchFailed         bool

	lastLearnAttempt, refreshedAt time.Time
	// passdbMisses counts consecutive passdb lookups that didn't succeed, but
	// that tryPassdb didn't treat as errors.
	passdbMisses int
	// After too many misses, tryPassdb skips the passdb for learnInterval from
	// this time.
	passdbPausedAt time.Time
}

// userState is the part of userProbe that's saved across restarts. We need it
// because Dovecot can't list users while its database is down.
type userState struct {
	Known     []knownUser `json:"known"`      // users whose lookups have succeeded, in the order to try them
	HasPassdb bool        `json:"has_passdb"` // a passdb lookup has succeeded, so later errors indicate a real fault
	StateDir  string      `json:"state_dir"`  // our subdirectory of Dovecot's state_dir, cached by checkMounts
}

type knownUser struct {
	Name string `json:"name"`
	Dir  string `json:"dir"` // mail directory, or "" if unknown
}

func newUserProbe(w *Watchdog) *userProbe {
	p := &userProbe{Watchdog: w}
	w.loadState(usersFile, &p.state)
	// Load a second copy, so that the two don't share the Known slice.
	w.loadState(usersFile, &p.saved)
	p.publishDirs()
	return p
}

// run reports whether Dovecot can serve at least one user. With UsersFailed,
// the error gives the reason. With UsersUntried, it's the result of
// detectOverload, a failure of doveadm itself, or nil.
func (p *userProbe) run(ctx context.Context) (api.UserService, error) {
	lookupCtx, cancel := context.WithTimeout(ctx, usersTimeout)
	defer cancel()

	p.hasTimedOut = false
	service, err := p.tryKnownThenOthers(lookupCtx)

	var overload error
	if service != api.UsersServed {
		overload = p.detectOverload(ctx)
	}
	if overload != nil {
		service, err = api.UsersUntried, overload
	}

	// Discard any search in progress. Either a user works, or the search has
	// counted failures that we've just decided to ignore.
	if overload != nil || service == api.UsersServed {
		p.searchList, p.searchQueue, p.searchErrors, p.hasSearchFailed = nil, nil, 0, false
	}
	if service == api.UsersServed {
		p.refreshKnownUsers(lookupCtx)
		p.forgetDeletedUsers()
		p.learnUsers(lookupCtx)
	}

	// A configuration error breaks doveadm, but the running Dovecot carries on
	// with its old settings. If doveadm crashes or can't start, that tells us
	// nothing about the users either.
	if dovecot.IsConfigError(err) || doveadm.HasExitCode(err, noExitCode) {
		service = api.UsersUntried
	}

	// Lookups still succeed when the mail disk is missing, but users would see
	// empty mailboxes.
	if missing := p.checkMounts(ctx); missing != nil {
		service, err = api.UsersFailed, missing
	}

	// Save the state if it has changed. The order of the known users changes
	// often and isn't worth a write, so sort them first.
	byName := func(a, b knownUser) int { return strings.Compare(a.Name, b.Name) }
	sorted := p.state
	sorted.Known = slices.SortedFunc(slices.Values(p.state.Known), byName)
	if !reflect.DeepEqual(sorted, p.saved) {
		p.saved = sorted
		p.publishDirs()
		p.saveState(ctx, usersFile, p.saved)
	}
	return service, err
}

// tryKnownThenOthers tries the known users, and searches for another if none
// works. Its result is provisional, since run still has to allow for overload
// and failures of doveadm itself.
func (p *userProbe) tryKnownThenOthers(ctx context.Context) (api.UserService, error) {
	var knownErr error // error for a known user, other than "unknown user"
	p.notFound = nil
	for i, u := range slices.Clone(p.state.Known) {
		err := p.tryUser(ctx, u.Name)
		switch {
		case err == nil:
			return api.UsersServed, nil
		case ctx.Err() != nil:
			p.state.Known = slices.Concat(p.state.Known[i+1:], p.state.Known[:i+1]) // start with a different user next time
			return api.UsersFailed, err
		case isUserNotFound(err):
			p.notFound = append(p.notFound, u.Name)
		default:
			knownErr = err
		}
	}

	// Without a user list, we can't search. That's a failure if we had known
	// users and none of them worked. If we had none, we've learned nothing.
	users, err := p.listUsers(ctx)
	switch {
	case err == nil:
		return p.search(ctx, users, knownErr != nil)
	case knownErr != nil:
		return api.UsersFailed, knownErr
	case len(p.state.Known) > 0:
		return api.UsersFailed, err
	}
	return api.UsersUntried, nil
}

// search tries users in random order until one works. Dovecot may list many
// accounts that it then can't look up, such as disabled ones, so a search can
// span many reports, returning UsersUntried in the meantime. users must not be
// empty.
//
// It returns UsersFailed once every user has failed. If hasKnownError is set,
// meaning that a known user's lookup failed with an error other than "unknown
// user", then minErrors more such errors are enough.
func (p *userProbe) search(ctx context.Context, users []string, hasKnownError bool) (api.UserService, error) {
	slices.Sort(users)
	if !slices.Equal(users, p.searchList) {
		p.searchList, p.searchQueue, p.searchErrors, p.hasSearchFailed = users, nil, 0, false
	}
	if len(p.searchQueue) == 0 {
		p.searchQueue = shuffle(users)
	}

	began := time.Now()
	for tried := 1; ; tried++ {
		err := p.tryUser(ctx, p.searchQueue[0])
		if err == nil {
			return api.UsersServed, nil
		}
		p.searchQueue = p.searchQueue[1:]
		if !isUserNotFound(err) {
			p.searchErrors++
		}

		// A failed search can trigger a failover, so a few broken accounts
		// mustn't be enough.
		isGeneralFault := hasKnownError && p.searchErrors >= minErrors
		hasTriedAll := len(p.searchQueue) == 0
		if isGeneralFault || hasTriedAll {
			p.hasSearchFailed = true
		}

		// Once the search has failed, only try a few users per report, because
		// Dovecot may log every failure.
		isOutOfTime := time.Since(began) > searchTime || ctx.Err() != nil
		hasTriedEnough := tried >= minErrors || hasTriedAll
		mayEnd := hasTriedEnough || isOutOfTime
		switch {
		case p.hasSearchFailed && mayEnd:
			return api.UsersFailed, err
		case isOutOfTime:
			return api.UsersUntried, nil
		}
	}
}

// refreshKnownUsers occasionally looks up all the known users. A run normally
// stops at the first, so we wouldn't notice if the others were deleted or their
// mail moved, and would check their old disk forever.
func (p *userProbe) refreshKnownUsers(ctx context.Context) {
	if time.Since(p.refreshedAt) < refreshInterval {
		return
	}
	p.refreshedAt = time.Now()

	for _, u := range slices.Clone(p.state.Known[1:]) {
		if isUserNotFound(p.tryUser(ctx, u.Name)) {
			p.notFound = append(p.notFound, u.Name)
		}
	}
}

// forgetDeletedUsers removes the users in p.notFound from the known list. Only
// call it after a lookup has worked, since the database may otherwise just be
// temporarily empty. If every known user is in p.notFound, one of them must
// have reappeared and worked during the search, so the list is left alone.
func (p *userProbe) forgetDeletedUsers() {
	others := slices.DeleteFunc(slices.Clone(p.state.Known), func(u knownUser) bool { return slices.Contains(p.notFound, u.Name) })
	if len(others) > 0 {
		p.state.Known = others
	}
}

// learnUsers occasionally tops up the list of known users, so that one broken
// account doesn't trigger a search.
func (p *userProbe) learnUsers(ctx context.Context) {
	if len(p.state.Known) >= maxKnown || time.Since(p.lastLearnAttempt) < learnInterval {
		return
	}
	p.lastLearnAttempt = time.Now()

	users, _ := p.listUsers(ctx) // best effort; we already have one working user
	// Some listed users may not work, so try up to twice as many as we keep.
	for _, name := range shuffle(users)[:min(len(users), 2*maxKnown)] {
		if len(p.state.Known) < maxKnown {
			_ = p.tryUser(ctx, name)
		}
	}
}

// tryUser looks up a user in the userdb and passdb, and checks that their disk
// responds. On success, it adds them to the known list. If the user doesn't
// exist, or has a name that we can't look up, the error satisfies
// isUserNotFound. A hung disk is an ordinary error, and doesn't set
// p.hasTimedOut.
func (p *userProbe) tryUser(ctx context.Context, name string) error {
	if strings.ContainsAny(name, "*?") {
		return &doveadm.Outcome{Failure: "doveadm would treat the username as a wildcard pattern", ExitCode: doveadm.ExitUnknownUser}
	}

	fields, err := p.runDoveadm(ctx, "-f", "tab", "user", "--", name)
	if isUserNotFound(err) {
		return &doveadm.Outcome{Failure: "userdb has no entry for " + name, ExitCode: doveadm.ExitUnknownUser}
	}
	if err != nil {
		return err
	}
	if err := p.tryPassdb(ctx, name); err != nil {
		return err
	}

	u := knownUser{Name: name, Dir: parseMailDir(string(fields))}
	if u.Dir != "" { // readDisk has its own timeout, so a slow lookup isn't blamed on the disk
		if _, err := p.readDisk(context.WithoutCancel(ctx), "user" /* caller */, u.Dir); err != nil {
			return fmt.Errorf("%s: %w", u.Dir, err)
		}
	}

	// Put this user first, so that we start with them next time. But if their
	// passdb lookup didn't succeed (a miss), put them last, since it may work
	// for another known user.
	others := slices.DeleteFunc(p.state.Known, func(other knownUser) bool { return other.Name == name })
	others = others[:min(len(others), maxKnown-1)]
	if p.passdbMisses > 0 {
		p.state.Known = append(others, u)
	} else {
		p.state.Known = slices.Insert(others, 0, u)
	}
	return nil
}

// tryPassdb looks up a user in the passdb, without a password. Not every passdb
// supports that: PAM doesn't, and some queries can't find a user without the
// password. So tryPassdb only returns an error if lookups have succeeded
// before, and never for "unsupported" or "unknown user". Any other unsuccessful
// lookup just counts as a miss.
func (p *userProbe) tryPassdb(ctx context.Context, name string) error {
	if time.Since(p.passdbPausedAt) < learnInterval {
		return nil
	}

	// Ask as a mail client would. The query may depend on the protocol, as in
	// "enable%Ls = 1", and needn't work for doveadm, which never logs in.
	// Dovecot 2.4 accepts "service" as another name for "protocol".
	_, err := p.runDoveadm(ctx, "auth", "lookup", "-x", "service=imap", "--", name)
	if err == nil {
		p.state.HasPassdb, p.passdbMisses = true, 0
		return nil
	}
	isUnsupported := strings.Contains(err.Error(), "support credentials lookups") // there's no distinct exit code for this
	isFault := !isUnsupported && !isUserNotFound(err)
	if p.state.HasPassdb && isFault {
		return err
	}

	// After a handful of consecutive misses, assume that this passdb doesn't
	// support lookups, and stop treating its errors as faults until one
	// succeeds. Pause the lookups too, because Dovecot may log each one.
	if p.passdbMisses++; p.passdbMisses >= 2*maxKnown {
		p.state.HasPassdb, p.passdbMisses, p.passdbPausedAt = false, 0, time.Now()
	}
	return nil
}

// listUsers returns all of Dovecot's users. An empty list is an error.
func (p *userProbe) listUsers(ctx context.Context) ([]string, error) {
	return doveadm.ParseUsers(p.runDoveadm(ctx, doveadm.UserList.Args...))
}

// runDoveadm runs doveadm and returns its output. It sets p.hasTimedOut and
// returns errNoResponse if ctx is done first, or if an earlier call with the
// same arguments is still hanging.
func (p *userProbe) runDoveadm(ctx context.Context, args ...string) ([]byte, error) {
	out, err := await(ctx, &p.guard, strings.Join(args, " "), func() ([]byte, error) { return p.Dovecot.Doveadm(ctx, args...) })
	isInterrupted := err != nil && ctx.Err() != nil
	if isInterrupted || errors.Is(err, errNoResponse) {
		p.hasTimedOut = true
		return nil, fmt.Errorf("user lookup: %w", errNoResponse)
	}
	return out, err
}

// checkUserList verifies that Dovecot can list its users. Listing bypasses
// Dovecot's cache, so this catches a dead database that userProbe misses when
// its lookups are cached or it has no known users yet. It does nothing if
// userProbe is already reporting a failure.
func (w *Watchdog) checkUserList(ctx context.Context, _ runInfo) []api.Finding {
	w.mu.Lock()
	isReported := w.nextReport.Users == api.UsersFailed
	w.mu.Unlock()
	if isReported {
		return nil
	}

	if _, err := w.Dovecot.ListUsers(ctx); err != nil && !dovecot.IsConfigError(err) {
		return newFinding(api.FindingUserList, "%s", strings.TrimPrefix(firstLine(err), "cannot list users: "))
	}
	return nil
}

// publishDirs makes the known users' mail directories available to checkDisks.
func (p *userProbe) publishDirs() {
	var dirs []string
	for _, u := range p.state.Known {
		if u.Dir != "" {
			dirs = append(dirs, u.Dir)
		}
	}
	slices.Sort(dirs)

	p.mu.Lock()
	defer p.mu.Unlock()
	p.mailDirs = dirs
}

// parseMailDir extracts the mail directory from the output of "doveadm user".
// It returns "" if that doesn't yield an absolute path.
func parseMailDir(output string) string {
	fields := map[string]string{}
	for line := range strings.Lines(output) {
		name, value, _ := strings.Cut(strings.TrimSpace(line), "\t")
		fields[name] = value
	}

	// Dovecot 2.3 prints a location such as maildir:~/Maildir:LAYOUT=fs.
	dir := fields["mail_path"]
	if _, location, hasFormat := strings.Cut(fields["mail"], ":"); hasFormat {
		dir, _, _ = strings.Cut(location, ":")
	}

	if !filepath.IsAbs(dir) {
		dir = filepath.Join(fields["home"], strings.TrimPrefix(dir, "~"))
	}
	if !filepath.IsAbs(dir) {
		return ""
	}
	return dir
}

func isUserNotFound(err error) bool { return doveadm.HasExitCode(err, doveadm.ExitUnknownUser) }

func shuffle(users []string) []string {
	shuffled := slices.Clone(users)
	rand.Shuffle(len(shuffled), func(i, j int) { shuffled[i], shuffled[j] = shuffled[j], shuffled[i] })
	return shuffled
}
