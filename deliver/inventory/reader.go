package inventory

import (
	"cmp"
	"context"
	"errors"
	"regexp"
	"strings"
	"sync"
	"time"

	"mailraft/internal/mail"
)

// A Reader fetches mailbox inventories while keeping IMAP sessions to a minimum.
// It caches inventories for Transport, because a resubmit request usually includes
// many messages for the same mailbox. It also tracks failing servers and
// mailboxes, so that deliveries don't each have to wait for a timeout.
//
// Login must be set before first use. A Reader is safe for concurrent use.
type Reader struct {
	Login LoginFunc
	// BaseAddress returns user@domain if mailbox is one of that user's
	// subaddresses, and "" otherwise. If it's nil, the delimiter is "+".
	BaseAddress func(mailbox string) string

	mu       sync.Mutex
	failures map[string]*failure // by server address
	lastGood map[string]string   // the mailbox of each server's last success
	cache    map[cacheKey]*cacheEntry
	// cachedMessages counts the messages in cached inventories. A replaced
	// inventory still counts until its cacheTTL has passed.
	cachedMessages int
	subaddresses   map[cacheKey]*subaddressState // only addr and mailbox are set in the keys
}

// failure tracks a server's consecutive failures.
type failure struct {
	count     int
	last      error
	mailboxes map[string]bool // up to maxTrackedMailboxes that failed
	// unserved counts the mailboxes whose error wasn't about the mailbox itself.
	unserved int
}

// maxFailures is the threshold for considering a problem persistent. It's used
// in two ways:
//
//   - After this many consecutive failures on a server, Failure reports the
//     problem, and we expect the mailboxes involved to keep failing.
//   - Once the server itself has failed for this many distinct mailboxes, we
//     expect every mailbox on it to fail.
const maxFailures = 3

const maxTrackedMailboxes = 100_000

// Read is like ReadUntracked, but also records the outcome for Failure.
func (r *Reader) Read(ctx context.Context, addr, mailbox string, since mail.Time) (Inventory, error) {
	return r.readTracked(ctx, addr, mailbox, since, stepTimeout)
}

func (r *Reader) readTracked(ctx context.Context, addr, mailbox string, since mail.Time, timeout time.Duration) (Inventory, error) {
	inventory, err := r.readAsUser(ctx, addr, mailbox, since, timeout)
	if !errors.Is(ctx.Err(), context.Canceled) { // the server isn't to blame if we stopped the delivery
		r.recordResult(addr, mailbox, err)
	}
	return inventory, err
}

// ReadUntracked fetches a fresh inventory, covering at least the messages
// accepted at or after since, without affecting the server's failure count,
// which suits an administrator's query. It's like the package-level Read, but
// also handles subaddresses (see asUser).
func (r *Reader) ReadUntracked(ctx context.Context, addr, mailbox string, since mail.Time) (Inventory, error) {
	return r.readAsUser(ctx, addr, mailbox, since, stepTimeout)
}

func (r *Reader) readAsUser(ctx context.Context, addr, mailbox string, since mail.Time, timeout time.Duration) (got Inventory, err error) {
	err = r.asUser(addr, mailbox, func(user string) (err error) {
		// Delimiters other than "+" also occur in usernames. If a login fails
		// for jean-luc, that doesn't prove that his mail goes to jean.
		isGuess := user != mailbox && user != subaddressPattern.ReplaceAllString(mailbox, "$1@")
		got, err = readWithTimeout(ctx, r.Login, addr, account{user: user, recipient: mailbox, isGuess: isGuess}, since, timeout)
		return err
	})
	return got, err
}

// asUser calls session with the username to log in as for mailbox. For a
// subaddress (user+detail@domain), it may call it up to three times.
//
// Most servers deliver a subaddress to the user's mailbox and don't accept it
// as a login. On others it's a separate mailbox, and searching the user's would
// be wrong. We therefore strip the detail only after the server has rejected a
// login with this very address, since one server can have both kinds.
func (r *Reader) asUser(addr, mailbox string, session func(user string) error) error {
	user := subaddressPattern.ReplaceAllString(mailbox, "$1@")
	if r.BaseAddress != nil {
		user = cmp.Or(r.BaseAddress(mailbox), mailbox)
	}
	if user == mailbox {
		return session(mailbox)
	}
	state := r.subaddressStateFor(addr, mailbox)
	state.mu.Lock()
	defer state.mu.Unlock()

	// Dovecot rejects "+" as an invalid character, but only aborts the login for
	// other unknown users. That's weaker evidence, so it has to happen twice,
	// and we only accept it for a guess (see readAsUser).
	mayBeUsername := !strings.Contains(mailbox, "+")
	isAborted := func(err error) bool { return mayBeUsername && errors.Is(err, errLoginAborted) }
	if !state.stripDetail {
		err := session(mailbox)
		if isAborted(err) {
			err = session(mailbox)
		}
		if !isAborted(err) && !errors.Is(err, errLoginRejected) {
			return err
		}
	}

	err := session(user)
	// After an error or a guess, try the full address again next time.
	state.stripDetail = err == nil && !mayBeUsername
	return err
}

// subaddressPattern matches "anna+lists@" in anna+lists@example.org and
// captures "anna". It doesn't match quoted local parts.
var subaddressPattern = regexp.MustCompile(`^([^+"]+)\+[^@]*@`)

// subaddressState records how a server treats a given subaddress. mu is
// held for the whole read, so that concurrent callers cause only one rejected
// login. That matters because servers delay logins for longer after each
// rejection.
type subaddressState struct {
	mu          sync.Mutex
	stripDetail bool // the server rejected user+detail as a login but accepted user
}

func (r *Reader) subaddressStateFor(addr, mailbox string) *subaddressState {
	r.mu.Lock()
	defer r.mu.Unlock()
	// Start over when the map is full. Forgetting an entry only costs one more
	// rejected login.
	if r.subaddresses == nil || len(r.subaddresses) == maxTrackedMailboxes {
		r.subaddresses = map[cacheKey]*subaddressState{}
	}
	k := cacheKey{addr: addr, mailbox: mailbox}
	r.subaddresses[k] = cmp.Or(r.subaddresses[k], &subaddressState{})
	return r.subaddresses[k]
}

// TestLogin checks that we can log in to mailbox, and records the outcome for
// Failure.
//
// It deliberately doesn't open a folder. On a replica that doesn't have the
// mailbox yet, Dovecot would create an INBOX, which version 2.3.19 can't
// automatically merge with the real one.
func (r *Reader) TestLogin(ctx context.Context, addr, mailbox string) error {
	err := r.asUser(addr, mailbox, func(user string) error {
		ctx, cancel := context.WithTimeout(ctx, stepTimeout)
		defer cancel() // closes the connection
		client, err := logIn(ctx, r.Login, addr, user, func() {})
		if err != nil {
			return err
		}
		return client.Logout().Wait()
	})
	r.recordResult(addr, mailbox, err)
	return err
}

func (r *Reader) recordResult(addr, mailbox string, err error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.failures == nil {
		r.failures, r.lastGood = map[string]*failure{}, map[string]string{}
	}
	if err == nil {
		delete(r.failures, addr)
		r.lastGood[addr] = mailbox
		return
	}
	f := cmp.Or(r.failures[addr], &failure{mailboxes: map[string]bool{}})
	r.failures[addr] = f
	f.count++
	f.last = err
	if !f.mailboxes[mailbox] && len(f.mailboxes) < maxTrackedMailboxes {
		f.mailboxes[mailbox] = true
		if !isAboutMailbox(err) {
			f.unserved++
		}
	}
}

// expectsFailure reports whether reading mailbox is likely to fail. Broken
// mailboxes and removed users don't count against the rest of the server,
// however often they fail.
func (r *Reader) expectsFailure(addr, mailbox string) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	f := r.failures[addr]
	return f != nil && (f.unserved >= maxFailures || f.count >= maxFailures && f.mailboxes[mailbox])
}

// Failure returns the latest error from the server at addr if at least three
// consecutive attempts have failed, and nil otherwise. Only a successful Read
// or TestLogin clears the failure, so callers should retry one of them
// periodically.
//
// It ignores errors about one or two mailboxes, such as those of removed users,
// if the server last worked for another.
func (r *Reader) Failure(addr string) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	f := r.failures[addr]
	if f == nil || f.count < maxFailures {
		return nil
	}
	good := r.lastGood[addr]
	if f.unserved == 0 && len(f.mailboxes) < maxFailures && good != "" && !f.mailboxes[good] {
		return nil
	}
	return f.last
}

// cacheKey identifies the inventory shared by one resubmit request's messages
// for a mailbox. Each new request or activation needs a fresh inventory,
// because the mailbox may have lost mail in the meantime.
type cacheKey struct {
	addr, mailbox       string
	activation, request uint64
}

type cacheEntry struct {
	since mail.Time // covers messages accepted at or after this time
	// read fetches the inventory on its first call, and returns the same result
	// from then on.
	read     func() (Inventory, error)
	isFilled bool // the fetch has finished; guarded by Reader.mu
}

const (
	cacheTTL          = 30 * time.Minute
	incompleteTTL     = 30 * time.Second // for a guess or an unreadable folder, whose cause may be temporary
	maxCachedMessages = 1_000_000        // about 60 bytes each
)

// readCached returns the cached inventory for k, fetching it if there isn't one
// that goes back to since. It may lack mail delivered since it was fetched, so
// use Read to find out whether a recent attempt succeeded. Concurrent callers
// share a single fetch, which uses the ctx of the one that created the entry.
// Errors aren't cached.
func (r *Reader) readCached(ctx context.Context, k cacheKey, since mail.Time) (Inventory, error) {
	r.mu.Lock()
	e := r.cache[k]
	if e == nil || since < e.since {
		// Go back an extra day to avoid another fetch. Messages are resubmitted
		// in delivery order, so later ones may have been accepted before this
		// one.
		e = &cacheEntry{since: since.Add(-24 * time.Hour)}
		e.read = sync.OnceValues(func() (Inventory, error) { return r.fillEntry(ctx, k, e) })
		if r.cache == nil {
			r.cache = map[cacheKey]*cacheEntry{}
		}
		r.cache[k] = e
	}
	r.mu.Unlock()
	return e.read()
}

// isCached reports whether readCached can return without waiting for the server.
func (r *Reader) isCached(k cacheKey, since mail.Time) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	e := r.cache[k]
	return e != nil && e.isFilled && since >= e.since
}

// fillEntry fetches the inventory for e and schedules its eviction. The entry
// is evicted immediately if the fetch fails or the cache is full.
func (r *Reader) fillEntry(ctx context.Context, k cacheKey, e *cacheEntry) (Inventory, error) {
	inventory, err := r.Read(ctx, k.addr, k.mailbox, e.since)

	r.mu.Lock()
	defer r.mu.Unlock()
	e.isFilled = true
	r.cachedMessages += len(inventory.FolderByID) // FolderByID has one entry per message
	remove := func() {
		r.cachedMessages -= len(inventory.FolderByID)
		if r.cache[k] == e {
			delete(r.cache, k)
		}
	}

	if err != nil || r.cachedMessages > maxCachedMessages {
		remove()
		return inventory, err
	}

	ttl := cacheTTL
	if inventory.Unreadable != nil {
		ttl = incompleteTTL
	}
	time.AfterFunc(ttl, func() {
		r.mu.Lock()
		defer r.mu.Unlock()
		remove()
	})
	return inventory, nil
}
