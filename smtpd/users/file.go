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

// This file checks the passwords of SMTP clients against a text file of users (type File). The
// hashes are slow on purpose, and anybody on the internet can cause one to be computed. So the
// code also rations them, and hides which user names exist.

// entry is a line of the file: NAME:HASH or NAME:HASH:SENDER,SENDER….
type entry struct {
	user User
	hash Hash
}

// parseFile parses the text of a users file. It ignores empty lines and those that begin
// with #. An error contains the number of the line and at most the name from it, because
// the rest may be a password in the wrong place.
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

// readFile returns the text of a users file, and its entries in the order of the file.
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

// checkSenders returns an error for the first invalid entry of User.Senders.
func checkSenders(list []string) error {
	for _, s := range list {
		local, domain, _ := strings.Cut(s, "@")
		isAddress := domain != "" && !strings.ContainsAny(domain, "@* ") && !strings.ContainsAny(local, "*: ,")
		if s != "*" && !isAddress {
			return fmt.Errorf("invalid sender %q: must be user@domain, @domain or *", s)
		}
	}
	return nil
}

// File authenticates the users of a file. It reads the file again when that changes. Its
// methods can be called from several goroutines.
type File struct {
	path string
	log  hclog.Logger
	// hashing limits how many hashes are computed at the same time, because each uses a
	// processor and much memory. hashingKnown is a separate allowance for users who have recently
	// logged in from the same address (Login.Known), so that guesses cannot delay them.
	hashing, hashingKnown *semaphore.Weighted

	mu      sync.Mutex
	turns   map[netip.Prefix]*turn // for each network with a login in progress
	file    files.Watch
	entries []entry // of the last valid file, sorted by name
}

// Sizes of File.hashing and File.hashingKnown.
const (
	hashingMax      = 4
	hashingKnownMax = 2
)

// turn makes the logins from a network wait for each other, so that an attacker's network can
// use only one of the hashingMax computations.
type turn struct {
	*semaphore.Weighted
	logins int // waiting or being checked
}

// NewFile returns the users of a file, which is read when they are needed.
func NewFile(path string, log hclog.Logger) *File {
	return &File{
		path:         path,
		log:          log,
		hashing:      semaphore.NewWeighted(hashingMax),
		hashingKnown: semaphore.NewWeighted(hashingKnownMax),
		turns:        map[netip.Prefix]*turn{},
	}
}

// OpenFile reads a file of users. The file must exist.
func OpenFile(path string, log hclog.Logger) (*File, error) {
	f := NewFile(path, log)
	return f, f.Check()
}

// Check returns an error if the file cannot be used now. Then the users that were read before
// stay valid.
func (f *File) Check() error {
	f.currentEntries()
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.file.Err
}

// Summary returns the number of users, and a checksum of their names and senders, so that servers
// can compare their files. Passwords do not count, because the same password has another hash in
// each file.
func (f *File) Summary() string {
	entries := f.currentEntries()
	sum := sha256.New()
	for _, e := range entries {
		fmt.Fprintf(sum, "%s %q\n", e.user.Name, slices.Sorted(slices.Values(e.user.Senders)))
	}
	return fmt.Sprintf("%d users (checksum %x)", len(entries), sum.Sum(nil)[:4])
}

// read reads the file. After an error, the old entries stay.
func (f *File) read() error {
	info, err := os.Stat(f.path)
	if err != nil {
		return fmt.Errorf("read users: %w", err)
	}
	_, list, err := readFile(f.path)
	if err != nil {
		return err
	}
	slices.SortFunc(list, func(a, b entry) int { return strings.Compare(a.user.Name, b.user.Name) })
	f.entries = list
	if info.Mode().Perm()&0o007 != 0 {
		f.log.Warn("users file is world-accessible", "file", f.path)
	}
	return nil
}

// currentEntries returns the entries of the file. It reads the file first if it has changed, or
// could not be read the last time. If that fails, it returns the old entries, and logs the error
// once.
func (f *File) currentEntries() []entry {
	f.mu.Lock()
	defer f.mu.Unlock()
	isNews := f.file.Reload(f.read, f.path)
	switch {
	case isNews && f.file.Err == nil:
		f.log.Info("users file loaded", "file", f.path, "users", len(f.entries))
	case isNews:
		f.log.Error("cannot read the users file, still using the previous version", "error", f.file.Err)
	}
	return f.entries
}

// Authenticate checks a login. It returns ErrDenied if the login is wrong. An unknown name
// takes as long as a known one, so that a client cannot find out which users exist.
func (f *File) Authenticate(ctx context.Context, l Login) (User, error) {
	if !isValidName(l.Name) || len(l.Password) > passwordMax {
		return User{}, ErrDenied
	}

	e, known := findEntry(f.currentEntries(), l.Name)
	matches, err := f.matchInTurn(ctx, l, e.hash) // also for an unknown name
	if err != nil {
		return User{}, fmt.Errorf("wait for other logins: %w", err)
	}
	if !matches || !known {
		return User{}, ErrDenied
	}

	user := e.user
	user.Recheck = func(context.Context) error {
		current, known := findEntry(f.currentEntries(), l.Name)
		if !known || !reflect.DeepEqual(current, e) {
			return ErrDenied
		}
		return nil
	}
	return user, nil
}

// matchInTurn waits until the hash of a login may be computed, and reports whether the password matches.
func (f *File) matchInTurn(ctx context.Context, l Login, hash Hash) (bool, error) {
	needed := []*semaphore.Weighted{f.hashingKnown}
	if !l.Known {
		t := f.enterNetwork(l.Network)
		defer f.leaveNetwork(l.Network)
		needed = []*semaphore.Weighted{t.Weighted, f.hashing}
	}
	for _, s := range needed {
		if err := s.Acquire(ctx, 1); err != nil {
			return false, err
		}
		defer s.Release(1)
	}
	return hash.Matches(l.Password), nil
}

// enterNetwork counts a login from a network, and returns the turn of the network.
func (f *File) enterNetwork(network netip.Prefix) *turn {
	f.mu.Lock()
	defer f.mu.Unlock()
	t := cmp.Or(f.turns[network], &turn{Weighted: semaphore.NewWeighted(1)})
	t.logins++
	f.turns[network] = t
	return t
}

func (f *File) leaveNetwork(network netip.Prefix) {
	f.mu.Lock()
	defer f.mu.Unlock()
	t := f.turns[network]
	t.logins--
	if t.logins == 0 {
		delete(f.turns, network)
	}
}

// findEntry returns the entry of a user. For an unknown name it returns the entry of another
// user, whose hash takes the same time. A name always gets the same entry, so that repeated
// attempts take the same time, as they do for a real user.
func findEntry(list []entry, name string) (e entry, known bool) {
	i, known := slices.BinarySearchFunc(list, name, func(e entry, name string) int {
		return strings.Compare(e.user.Name, name)
	})
	switch {
	case known:
		return list[i], true
	case len(list) == 0:
		e.hash = defaults
		e.hash.salt, e.hash.key = make([]byte, saltSize), make([]byte, keySize)
		return e, false
	}
	h := fnv.New32a()
	h.Write([]byte(name))
	return list[int(h.Sum32()%uint32(len(list)))], false
}
