package inventory

import (
	"cmp"
	"context"
	"errors"
	"regexp"
	"slices"
	"sync"
	"time"

	"mailraft/internal/mail"
)

// Reader reads inventories, which list the recent messages of a mailbox, for deliveries that must know
// whether the mailbox has their message already. It saves IMAP sessions in two ways. It caches inventories,
// because mail that is sent again after a failover has many messages for the same mailbox. And it remembers
// what fails, so that not every delivery waits for a timeout. Transport uses both before it delivers.
// A Reader is safe for concurrent use.
type Reader struct {
	Login LoginFunc

	mu       sync.Mutex
	failures map[string]failure // the key is the address of the server
	cache    map[cacheKey]*cacheEntry
	cached   int                   // the cache has this many messages
	details  map[cacheKey]*details // by address and user
}

// failure counts the readings of a server that have failed since the last one that succeeded.
type failure struct {
	count     int
	last      error
	mailboxes []string // the first failuresMax different mailboxes that have failed
}

// failuresMax is the number of failures in a row that prove a lasting fault. After so many failures, the operator
// is told (Failure), and the mailboxes that have failed are no longer asked. Only if the failures concern so
// many different mailboxes is no mailbox of the server asked (expectsFailure).
const failuresMax = 3

// Read returns the present inventory of a mailbox, like ReadQuietly, and remembers a failure.
func (r *Reader) Read(ctx context.Context, addr, mailbox string, since mail.Time) (Inventory, error) {
	inventory, err := r.ReadQuietly(ctx, addr, mailbox, since)
	r.recordResult(addr, mailbox, err)
	return inventory, err
}

// ReadQuietly is like the function Read, but also finds the mailbox of user+detail.
//
// Most servers deliver such mail to the mailbox of user, and know no such login. Others have a mailbox of that name,
// whose mail must not be looked for elsewhere. So the detail is cut only after the server has refused a login with one.
func (r *Reader) ReadQuietly(ctx context.Context, addr, mailbox string, since mail.Time) (Inventory, error) {
	user := detailInAddress.ReplaceAllString(mailbox, "$1@")
	if user == mailbox {
		return Read(ctx, r.Login, addr, mailbox, since)
	}
	known := r.findDetails(addr, user)
	known.mu.Lock()
	defer known.mu.Unlock()
	if !known.areCut {
		if inventory, err := Read(ctx, r.Login, addr, mailbox, since); !errors.Is(err, errLoginRefused) {
			return inventory, err
		}
	}
	inventory, err := Read(ctx, r.Login, addr, user, since)
	known.areCut = err == nil
	return inventory, err
}

var detailInAddress = regexp.MustCompile(`^([^+"]+)\+[^@]*@`)

// details is what is known about the details of one user at one server. They are read one after the other, so that only
// one login is refused. Servers make a client wait longer after each refusal.
type details struct {
	mu     sync.Mutex
	areCut bool // the server has refused a login as user+detail, and has accepted one as user
}

func (r *Reader) findDetails(addr, user string) *details {
	const usersMax = 100_000
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.details == nil || len(r.details) == usersMax {
		r.details = map[cacheKey]*details{}
	}
	k := cacheKey{addr: addr, mailbox: user}
	r.details[k] = cmp.Or(r.details[k], &details{})
	return r.details[k]
}

// TestLogin logs in for a mailbox. It opens no folder, because Dovecot would create INBOX on a replica that does not
// have the mailbox yet, and version 2.3.19 cannot merge it with the real one by itself.
func (r *Reader) TestLogin(ctx context.Context, addr, mailbox string) error {
	ctx, cancel := context.WithTimeout(ctx, stepTimeout)
	defer cancel() // closes the connection
	client, err := logIn(ctx, r.Login, addr, mailbox)
	if err == nil {
		err = client.Logout().Wait()
	}
	r.recordResult(addr, mailbox, err)
	return err
}

func (r *Reader) recordResult(addr, mailbox string, err error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.failures == nil {
		r.failures = map[string]failure{}
	}
	if err == nil {
		delete(r.failures, addr)
		return
	}
	f := r.failures[addr]
	f.count++
	f.last = err
	if len(f.mailboxes) < failuresMax && !slices.Contains(f.mailboxes, mailbox) {
		f.mailboxes = append(f.mailboxes, mailbox)
	}
	r.failures[addr] = f
}

// expectsFailure reports whether reading a mailbox will probably fail. One broken mailbox says nothing about the
// other mailboxes of its server, however often it fails.
func (r *Reader) expectsFailure(addr, mailbox string) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	f := r.failures[addr]
	serverFails := len(f.mailboxes) == failuresMax
	return serverFails || f.count >= failuresMax && slices.Contains(f.mailboxes, mailbox)
}

// Failure returns the last error of a server whose latest readings have all failed, so that the status can show
// it. Otherwise it returns nil. Only a successful Read or TestLogin ends a failure, so the caller must call one of
// them now and then.
func (r *Reader) Failure(addr string) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	if f := r.failures[addr]; f.count >= failuresMax {
		return f.last
	}
	return nil
}

// cacheKey names the inventory that the messages of one resubmit request share. The activation changes with each
// failover or restore of the mailbox database. A new request or activation reads the mailbox anew, because the mailbox
// may have lost mail since.
type cacheKey struct {
	addr, mailbox       string
	activation, request uint64
}

type cacheEntry struct {
	since mail.Time // the inventory has all messages that were accepted from then on
	read  func() (Inventory, error)
}

const (
	cacheLife = 30 * time.Minute
	cacheMax  = 1_000_000 // messages; each takes about 60 bytes
)

// readShared returns the inventory for a key, which it reads only once. It does not keep a failed reading.
func (r *Reader) readShared(ctx context.Context, k cacheKey, since mail.Time) (Inventory, error) {
	r.mu.Lock()
	e := r.cache[k]
	if e == nil || since < e.since {
		// A request finds messages in the order of their delivery, so further ones may have been accepted a little earlier.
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

// fillEntry reads the inventory of an entry, and arranges for the removal of the entry.
func (r *Reader) fillEntry(ctx context.Context, k cacheKey, e *cacheEntry) (Inventory, error) {
	inventory, err := r.Read(ctx, k.addr, k.mailbox, e.since)

	r.mu.Lock()
	defer r.mu.Unlock()
	r.cached += len(inventory.Folders) // the map has one entry for each message
	remove := func() {
		r.cached -= len(inventory.Folders)
		if r.cache[k] == e {
			delete(r.cache, k)
		}
	}

	if err != nil || r.cached > cacheMax {
		remove()
		return inventory, err
	}
	time.AfterFunc(cacheLife, func() {
		r.mu.Lock()
		defer r.mu.Unlock()
		remove()
	})
	return inventory, nil
}
