package users

import (
	"cmp"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"hash/fnv"
	"net/netip"
	"os"
	"reflect"
	"slices"
	"strings"
	"sync"

	"github.com/hashicorp/go-hclog"
	"golang.org/x/sync/semaphore"

	"mailraft/internal/files"
)

// This file authenticates SMTP clients against a text file of users. Password
// hashes are deliberately expensive, and anyone on the internet can make us
// compute one, so File limits how many run concurrently. It also takes care not
// to reveal which usernames exist.

// entry is one line of a users file, in the form NAME:HASH[:SENDER,...].
type entry struct {
	user User
	hash Hash
}

// parseFile parses a users file, skipping empty lines and lines that start with
// #. Errors give the line number but never quote the hash field, in case
// someone put a plaintext password there.
func parseFile(text string) (list []entry, err error) {
	for i, line := range strings.Split(text, "\n") {
		line = strings.TrimSuffix(line, "\r")
		if line == "" || line[0] == '#' {
			continue
		}
		e, err := parseEntry(line)
		if err == nil && slices.ContainsFunc(list, func(x entry) bool { return x.user.Name == e.user.Name }) {
			err = fmt.Errorf("duplicate user %q", e.user.Name)
		}
		if err != nil {
			return nil, fmt.Errorf("line %d: %w", i+1, err)
		}
		list = append(list, e)
	}
	return list, nil
}

// readFile returns the contents of a users file and its entries, in file order.
func readFile(path string) (text string, entries []entry, err error) {
	b, err := os.ReadFile(path)
	if err != nil {
		return "", nil, fmt.Errorf("read users: %w", err)
	}
	if entries, err = parseFile(string(b)); err != nil {
		return "", nil, fmt.Errorf("read users: %s: %w", path, err)
	}
	return string(b), entries, nil
}

func parseEntry(line string) (e entry, err error) {
	fields := strings.Split(line, ":")
	if len(fields) != 2 && len(fields) != 3 {
		return e, errors.New("expected NAME:HASH or NAME:HASH:SENDERS")
	}
	e.user.Name = fields[0]
	if !isValidName(e.user.Name) {
		return e, fmt.Errorf("invalid username %q", e.user.Name)
	}
	if e.hash, err = ParseHash(fields[1]); err != nil {
		return e, fmt.Errorf("user %q: %w", e.user.Name, err)
	}
	if len(fields) == 3 && fields[2] != "" {
		e.user.Senders = strings.Split(fields[2], ",")
	}
	return e, checkSenders(e.user.Senders)
}

// checkSenders validates a User.Senders list.
func checkSenders(list []string) error {
	for _, s := range list {
		local, domain, _ := strings.Cut(s, "@")
		const forbidden = "@* :,\r\n" // includes the file's field, list and line separators
		isAddress := domain != "" && !strings.ContainsAny(local+domain, forbidden)
		if s != "*" && !isAddress {
			return fmt.Errorf("invalid sender %q: must be user@domain, @domain or *", s)
		}
	}
	return nil
}

// File authenticates users against a users file or a directory of passwords (see
// [NewDir]), which it reloads whenever it changes. It's safe for concurrent use.
type File struct {
	path  string
	isDir bool
	log   hclog.Logger
	// hashSlots limits concurrent hash computations, each of which takes a CPU
	// core and a lot of memory. knownHashSlots is a separate pool for known
	// clients (Login.Known), so that password guessing can't delay them.
	hashSlots, knownHashSlots *semaphore.Weighted
	verified                  sync.Map // verifiedPassword by name

	mu           sync.Mutex
	networkLocks map[netip.Prefix]*networkLock // networks with a login in progress
	watch        files.Watch
	entries      []entry // from the last successful load, sorted by name
	skipped      skippedFiles
}

// Capacities of File.hashSlots and File.knownHashSlots.
const (
	maxHashes      = 4
	maxKnownHashes = 2
)

// networkLock serializes the logins from one network, so that an attacker's
// network can only occupy one of the File.hashSlots.
type networkLock struct {
	*semaphore.Weighted
	logins int // reference count: logins waiting or being checked
}

// NewFile returns a File for path. The file isn't read until it's needed.
func NewFile(path string, log hclog.Logger) *File {
	return &File{
		path:           path,
		log:            log,
		hashSlots:      semaphore.NewWeighted(maxHashes),
		knownHashSlots: semaphore.NewWeighted(maxKnownHashes),
		networkLocks:   map[netip.Prefix]*networkLock{},
	}
}

// OpenFile is like NewFile, but reads the file immediately and returns an error
// if it's missing or invalid.
func OpenFile(path string, log hclog.Logger) (*File, error) {
	f := NewFile(path, log)
	return f, f.Check()
}

// Check reloads the file if necessary, and returns an error if it's unreadable
// or invalid. In that case, the previously loaded users remain in effect.
func (f *File) Check() error {
	f.currentEntries()
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.watch.Err != nil && len(f.entries) > 0 {
		return fmt.Errorf("%w; until that's fixed, changes are ignored and the old passwords still work", f.watch.Err)
	}
	if f.watch.Err == nil && len(f.entries) == 0 && len(f.skipped.unreadable) > 0 {
		return fmt.Errorf("no user can log in, because %s and any other password files are unreadable", f.skipped.unreadable[0])
	}
	return f.watch.Err
}

// IsDir reports whether f was created by [NewDir].
func (f *File) IsDir() bool { return f.isDir }

// IsEmpty reports whether the file is valid but has no users.
func (f *File) IsEmpty() bool { return f.Check() == nil && len(f.currentEntries()) == 0 }

// Summary returns the number of users and a checksum of their names and
// senders, which servers use to compare their files. Password hashes are
// excluded because they're salted, so the same password hashes differently in
// each file.
func (f *File) Summary() string {
	entries := f.currentEntries()
	sum := sha256.New()
	for _, e := range entries {
		fmt.Fprintf(sum, "%s %q\n", e.user.Name, slices.Sorted(slices.Values(e.user.Senders)))
	}
	return fmt.Sprintf("%d users (checksum %x)", len(entries), sum.Sum(nil)[:4])
}

// read loads f.entries from the file, leaving them unchanged on error. f.mu
// must be held.
func (f *File) read() (err error) {
	var list []entry
	var skipped skippedFiles
	if f.isDir {
		list, skipped, err = readDir(f.path)
	} else {
		_, list, err = readFile(f.path)
	}
	if err != nil {
		return err
	}
	slices.SortFunc(list, func(a, b entry) int { return strings.Compare(a.user.Name, b.user.Name) })
	f.entries, f.skipped = list, skipped
	f.verified.Clear()

	for _, path := range f.paths() {
		if info, err := os.Stat(path); err == nil && !info.IsDir() && info.Mode().Perm()&0o007 != 0 {
			f.log.Warn("users file is world-accessible", "file", path)
		}
	}
	return nil
}

// paths returns f.path and, if it's a directory, the password files in it.
func (f *File) paths() []string {
	if !f.isDir {
		return []string{f.path}
	}
	paths, _ := listPasswordFiles(f.path) // read reports the error
	return append(paths, f.path)
}

// currentEntries returns the entries, first reloading the file if it has
// changed or was previously unreadable. If that fails, it logs the error once
// and returns the last good entries.
func (f *File) currentEntries() []entry {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.watch.Err == nil && f.skipped.hasRecovered() {
		f.watch = files.Watch{} // forces a reload
	}
	shouldLog := f.watch.Reload(f.read, f.paths()...)
	switch {
	case shouldLog && f.watch.Err == nil:
		f.log.Info("users file loaded", "file", f.path, "users", len(f.entries))
	case shouldLog:
		f.log.Error("cannot read the users file, still using the previous version", "error", f.watch.Err)
	}
	return f.entries
}

// Authenticate checks l against the file. It returns ErrDenied if the
// credentials are wrong, or ErrBusy if ctx is done while waiting for a
// hash slot. An unknown username takes as long to check as a real one, so
// timing doesn't reveal which users exist.
func (f *File) Authenticate(ctx context.Context, l Login) (User, error) {
	if !isValidName(l.Name) || len(l.Password) > maxPassword {
		return User{}, ErrDenied
	}

	if v, ok := f.findVerified(l); ok {
		if v.matches(l) {
			return f.logIn(v.entry), nil
		}
		// A wrong guess costs a hash as usual, and counts even if we're too busy for one.
		_, _ = f.matchPassword(ctx, l, v.entry.hash)
		return User{}, ErrDenied
	}

	e, exists := findEntry(f.currentEntries(), l.Name)
	matches, err := f.matchPassword(ctx, l, e.hash) // even if the user doesn't exist, in which case e is a decoy
	if err != nil {
		return User{}, fmt.Errorf("%w: %w", ErrBusy, err)
	}
	if !matches || !exists {
		return User{}, ErrDenied
	}
	f.verified.Store(l.Name, verifiedPassword{entry: e, digest: digestOf(l)})
	return f.logIn(e), nil
}

// logIn returns e's user. Any change to the entry, including its senders,
// invalidates the login.
func (f *File) logIn(e entry) User {
	user := e.user
	user.Recheck = func(context.Context) error {
		if !f.isCurrent(e) {
			return ErrDenied
		}
		return nil
	}
	return user
}

// isCurrent reports whether e is still in effect. It's called for each message, so
// it only looks at the rest of a directory if the user's own file has changed.
func (f *File) isCurrent(e entry) bool {
	if f.isDir && hasSamePassword(f.path, e) {
		return true
	}
	current, exists := findEntry(f.currentEntries(), e.user.Name)
	return exists && reflect.DeepEqual(current, e)
}

// matchPassword waits for a hash slot, then reports whether l.Password matches
// hash. Unless the client is known, it first waits for any other logins from
// the same network.
func (f *File) matchPassword(ctx context.Context, l Login, hash Hash) (bool, error) {
	needed := []*semaphore.Weighted{f.knownHashSlots}
	if !l.Known {
		lock := f.enterNetwork(l.Network)
		defer f.leaveNetwork(l.Network)
		needed = []*semaphore.Weighted{lock.Weighted, f.hashSlots}
	}
	for _, s := range needed {
		if err := s.Acquire(ctx, 1); err != nil {
			return false, err
		}
		defer s.Release(1)
	}
	return hash.Matches(l.Password), nil
}

// enterNetwork returns the lock for network, without acquiring it. Call
// leaveNetwork afterward to drop the reference.
func (f *File) enterNetwork(network netip.Prefix) *networkLock {
	f.mu.Lock()
	defer f.mu.Unlock()
	lock := cmp.Or(f.networkLocks[network], &networkLock{Weighted: semaphore.NewWeighted(1)})
	lock.logins++
	f.networkLocks[network] = lock
	return lock
}

func (f *File) leaveNetwork(network netip.Prefix) {
	f.mu.Lock()
	defer f.mu.Unlock()
	lock := f.networkLocks[network]
	lock.logins--
	if lock.logins == 0 {
		delete(f.networkLocks, network)
	}
}

// findEntry looks up name in list, which must be sorted. For an unknown name,
// it returns a decoy entry to hash against, which belongs to another user
// unless list is empty. A given name always gets the same decoy, so its timing
// is as consistent as a real user's.
func findEntry(list []entry, name string) (e entry, exists bool) {
	i, exists := slices.BinarySearchFunc(list, name, func(e entry, name string) int {
		return strings.Compare(e.user.Name, name)
	})
	switch {
	case exists:
		return list[i], true
	case len(list) == 0:
		e.hash = defaultCost
		e.hash.salt, e.hash.key = make([]byte, saltSize), make([]byte, keySize)
		return e, false
	}
	h := fnv.New32a()
	h.Write([]byte(name))
	return list[int(h.Sum32()%uint32(len(list)))], false
}
