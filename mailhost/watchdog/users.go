package watchdog

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"path/filepath"
	"reflect"
	"regexp"
	"slices"
	"strings"
	"time"

	"mailraft/admin/api"
	"mailraft/mailhost/doveadm"
	"mailraft/mailhost/dovecot"
)

// A Dovecot with a dead user database still greets. So this file looks up users, as Dovecot does for a login or a delivery.
// Its result can cause a failover. It therefore says "failed" only if no user works, and "untried" while it is not sure.

const (
	usersFile    = "users.json"
	usersTimeout = 15 * time.Second // for all lookups before one report
	searchTime   = 5 * time.Second  // after which no further user is tried before that report
	knownMax     = 3
	// errorsMin is the number of further users whose lookups must fail too, until the fault is not that of single accounts.
	errorsMin = 5
	// learnEvery is the time between two tries to find more users, or to use a passdb that has answered no lookup.
	learnEvery = time.Hour
	noExitCode = -1 // of a program that has not started, or was killed
)

type userProbe struct {
	*Watchdog
	memory, saved userMemory

	denied      []string // the known users that the database has denied in this try
	hasTimedOut bool     // a lookup of this try got no answer

	// These describe the search for a user who works, after all known ones have failed.
	listed, pending []string
	errorCount      int
	hasFailed       bool

	learned      time.Time
	passdbMisses int
	passdbPaused time.Time
}

// userMemory survives a restart, because a Dovecot whose database is dead lists no users.
type userMemory struct {
	Known     []knownUser `json:"known"`      // these users have worked
	HasPassdb bool        `json:"has_passdb"` // the passdb has answered a lookup
	StateDir  string      `json:"state_dir"`  // our directory below that of Dovecot
}

type knownUser struct {
	Name string `json:"name"`
	Dir  string `json:"dir"` // has the mail; empty if unknown
}

func newUserProbe(w *Watchdog) *userProbe {
	p := &userProbe{Watchdog: w}
	w.load(usersFile, &p.memory)
	w.load(usersFile, &p.saved)
	p.publishDirs()
	return p
}

// try reports whether Dovecot can serve a user. With UsersFailed, it also returns the reason, and with UsersUntried
// it may return errSlowLookup.
func (p *userProbe) try(ctx context.Context) (api.UserService, error) {
	limited, cancel := context.WithTimeout(ctx, usersTimeout)
	defer cancel()

	p.hasTimedOut = false
	service, err := p.tryKnownThenOthers(limited)

	// Any stranger can delay the lookups, for example by wrong passwords that wait in PAM, and would follow the users to the other server.
	isSlow := p.hasTimedOut && service != api.UsersServed && !p.isDatabaseUnreachable(ctx)
	if isSlow {
		service, err = api.UsersUntried, errSlowLookup
	}

	if isSlow || service == api.UsersServed {
		p.listed, p.pending, p.errorCount, p.hasFailed = nil, nil, 0, false
	}
	if service == api.UsersServed {
		p.forgetDenied()
		p.learnUsers(limited)
	}

	// An error in Dovecot's files stops doveadm, while Dovecot goes on with the settings that it has read before.
	// A doveadm that cannot start, or that crashes, says nothing about the users either.
	if dovecot.IsConfigError(err) || doveadm.HasExitCode(err, noExitCode) {
		service = api.UsersUntried
	}

	if missing := p.checkMounts(ctx); missing != nil {
		service, err = api.UsersFailed, missing
	}

	// The order of the users changes often, and is not worth a write.
	byName := func(a, b knownUser) int { return strings.Compare(a.Name, b.Name) }
	sorted := p.memory
	sorted.Known = slices.SortedFunc(slices.Values(p.memory.Known), byName)
	if !reflect.DeepEqual(sorted, p.saved) {
		p.saved = sorted
		p.publishDirs()
		p.save(ctx, usersFile, p.saved)
	}
	return service, err
}

// tryKnownThenOthers tries the users that have worked before, and searches all listed users only if each of those fails.
func (p *userProbe) tryKnownThenOthers(ctx context.Context) (api.UserService, error) {
	var failure error // of a known user who still exists
	p.denied = nil
	for i, u := range slices.Clone(p.memory.Known) {
		err := p.tryUser(ctx, u.Name)
		switch {
		case err == nil:
			return api.UsersServed, nil
		case ctx.Err() != nil:
			p.memory.Known = slices.Concat(p.memory.Known[i+1:], p.memory.Known[:i+1]) // the next try begins with another user
			return api.UsersFailed, err
		case isDenied(err):
			p.denied = append(p.denied, u.Name)
		default:
			failure = err
		}
	}

	users, err := p.listUsers(ctx)
	switch {
	case err == nil:
		return p.search(ctx, users, failure != nil)
	case failure != nil:
		return api.UsersFailed, failure
	case len(p.memory.Known) > 0:
		return api.UsersFailed, err
	}
	return api.UsersUntried, nil
}

// search tries the listed users in random order. Most of them may be disabled, so the search can span many reports.
// hasKnownError says that the lookup of a known user has ended with an error, instead of a denial.
func (p *userProbe) search(ctx context.Context, users []string, hasKnownError bool) (api.UserService, error) {
	slices.Sort(users)
	if !slices.Equal(users, p.listed) {
		p.listed, p.pending, p.errorCount, p.hasFailed = users, nil, 0, false
	}
	if len(p.pending) == 0 {
		p.pending = shuffle(users)
	}

	began := time.Now()
	for tried := 1; ; tried++ {
		err := p.tryUser(ctx, p.pending[0])
		if err == nil {
			return api.UsersServed, nil
		}
		p.pending = p.pending[1:]
		if !isDenied(err) {
			p.errorCount++
		}

		// This verdict can cause a failover, so the trouble of a few accounts must not be enough for it.
		isGeneralFault := hasKnownError && p.errorCount >= errorsMin
		hasTriedAll := len(p.pending) == 0
		if isGeneralFault || hasTriedAll {
			p.hasFailed = true
		}

		// After the verdict, a few lookups for each report are enough, because Dovecot may log each failure.
		isLate := time.Since(began) > searchTime || ctx.Err() != nil
		hasTriedEnough := tried >= errorsMin || hasTriedAll
		mayEnd := hasTriedEnough || isLate
		switch {
		case p.hasFailed && mayEnd:
			return api.UsersFailed, err
		case isLate:
			return api.UsersUntried, nil
		}
	}
}

// forgetDenied forgets deleted users. It runs only after another one has worked, because an emptied database may be filled again.
func (p *userProbe) forgetDenied() {
	others := slices.DeleteFunc(slices.Clone(p.memory.Known), func(u knownUser) bool { return slices.Contains(p.denied, u.Name) })
	if len(others) > 0 {
		p.memory.Known = others
	}
}

// learnUsers looks for further users who work, so that the failure of one account starts no search.
func (p *userProbe) learnUsers(ctx context.Context) {
	if len(p.memory.Known) >= knownMax || time.Since(p.learned) < learnEvery {
		return
	}
	p.learned = time.Now()

	users, _ := p.listUsers(ctx) // one user has worked, and that is enough for now
	for _, name := range shuffle(users)[:min(len(users), 2*knownMax)] {
		if len(p.memory.Known) < knownMax {
			_ = p.tryUser(ctx, name)
		}
	}
}

// tryUser looks up a user, and remembers one who works.
func (p *userProbe) tryUser(ctx context.Context, name string) error {
	if strings.ContainsAny(name, "*?") {
		return &doveadm.Outcome{Failure: "doveadm would treat the username as a wildcard pattern", ExitCode: doveadm.ExitUnknownUser}
	}

	fields, err := p.askDovecot(ctx, "-f", "tab", "user", "--", name)
	if isDenied(err) {
		return &doveadm.Outcome{Failure: "userdb has no entry for " + name, ExitCode: doveadm.ExitUnknownUser}
	}
	if err != nil {
		return err
	}
	if err := p.tryPassdb(ctx, name); err != nil {
		return err
	}

	u := knownUser{Name: name, Dir: findMailDir(string(fields))}
	if u.Dir != "" { // the disk gets its own time, so that a slow lookup does not make it fail
		if _, err := p.readDisk(context.WithoutCancel(ctx), "user", u.Dir); err != nil {
			return fmt.Errorf("%s: %w", u.Dir, err)
		}
	}

	// The next try begins with this user, unless the passdb may know another one better.
	others := slices.DeleteFunc(p.memory.Known, func(other knownUser) bool { return other.Name == name })
	others = others[:min(len(others), knownMax-1)]
	if p.passdbMisses > 0 {
		p.memory.Known = append(others, u)
	} else {
		p.memory.Known = slices.Insert(others, 0, u)
	}
	return nil
}

// tryPassdb returns an error if a passdb fails that has answered before. Others, such as PAM, answer only with a password.
// An unknown user is no failure, because some queries find a user only by the password.
func (p *userProbe) tryPassdb(ctx context.Context, name string) error {
	if time.Since(p.passdbPaused) < learnEvery {
		return nil
	}

	_, err := p.askDovecot(ctx, "auth", "lookup", "--", name)
	if err == nil {
		p.memory.HasPassdb, p.passdbMisses = true, 0
		return nil
	}
	isUnsupported := strings.Contains(err.Error(), "support credentials lookups") // the exit code is that of any failure
	isFault := !isUnsupported && !isDenied(err)
	if p.memory.HasPassdb && isFault {
		return err
	}

	// Dovecot may log each lookup that it cannot answer.
	if p.passdbMisses++; p.passdbMisses >= 2*knownMax {
		p.memory.HasPassdb, p.passdbMisses, p.passdbPaused = false, 0, time.Now()
	}
	return nil
}

func (p *userProbe) listUsers(ctx context.Context) ([]string, error) {
	return doveadm.ParseUsers(p.askDovecot(ctx, doveadm.UserList.Args...))
}

// askDovecot runs doveadm. await returns errNoAnswer when ctx ends, even if the program hangs, and at once while an earlier call
// with the same arguments has not returned.
func (p *userProbe) askDovecot(ctx context.Context, args ...string) ([]byte, error) {
	out, err := await(ctx, &p.guard, strings.Join(args, " "), func() ([]byte, error) { return p.Dovecot.Doveadm(ctx, args...) })
	isInterrupted := err != nil && ctx.Err() != nil
	if isInterrupted || errors.Is(err, errNoAnswer) {
		p.hasTimedOut = true
		return nil, fmt.Errorf("user lookup: %w", errNoAnswer)
	}
	return out, err
}

var errSlowLookup = fmt.Errorf("no response within %s", usersTimeout)

// connectFailure matches the error of a driver that cannot reach its database. It is anchored, because other errors quote strangers.
var connectFailure = regexp.MustCompile(`(?m)^\w+ +\d+ \S+ Error: auth\S*: (mysql|pgsql|ldap)\(\S*\): (Connect failed|Can't connect)`)

// connectFailureAge is how long such an error counts. Dovecot retries at least once a minute while lookups wait.
const connectFailureAge = 90 * time.Second

// isDatabaseUnreachable tells a dead SQL server from a slow lookup. Dovecot lets both wait for a minute, and then gives the same
// answer, so only its recent errors show the difference.
func (p *userProbe) isDatabaseUnreachable(ctx context.Context) bool {
	ctx, cancel := context.WithTimeout(ctx, searchTime)
	defer cancel()

	since := time.Now().Add(-connectFailureAge).Unix()
	out, _ := p.Dovecot.Doveadm(ctx, "log", "errors", "-s", fmt.Sprint(since)) // without the log, nothing is proven
	return connectFailure.Match(out)
}

// checkUserList finds a dead user database that the lookups miss, because Dovecot answers them from its cache, or because
// no user is known yet. Dovecot never caches the list.
func (w *Watchdog) checkUserList(ctx context.Context, _ turn) []api.Finding {
	w.mu.Lock()
	isReported := w.measured.Users == api.UsersFailed
	w.mu.Unlock()
	if isReported {
		return nil
	}

	if _, err := w.Dovecot.ListUsers(ctx); err != nil && !dovecot.IsConfigError(err) {
		return newFinding(api.FindingUserList, "%s", strings.TrimPrefix(firstLine(err), "cannot list users: "))
	}
	return nil
}

// publishDirs tells the check of the disks where the mail is.
func (p *userProbe) publishDirs() {
	var dirs []string
	for _, u := range p.memory.Known {
		if u.Dir != "" {
			dirs = append(dirs, u.Dir)
		}
	}
	slices.Sort(dirs)

	p.mu.Lock()
	defer p.mu.Unlock()
	p.mailDirs = dirs
}

// findMailDir returns the directory with the mail, from the output of "doveadm user". It is empty if the user has none.
func findMailDir(output string) string {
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

func isDenied(err error) bool { return doveadm.HasExitCode(err, doveadm.ExitUnknownUser) }

func shuffle(users []string) []string {
	mixed := slices.Clone(users)
	rand.Shuffle(len(mixed), func(i, j int) { mixed[i], mixed[j] = mixed[j], mixed[i] })
	return mixed
}
