package alert

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"sync"
	"time"

	"mailraft/deliver"
	"mailraft/fsm/tables"
	"mailraft/internal/directory"
	"mailraft/internal/mail"
	"mailraft/member/queue"

	"github.com/emersion/go-msgauth/dkim"
	"github.com/hashicorp/go-hclog"
)

// Mailer delivers alerts straight to the mailbox server or next hop. It
// bypasses the queue, which can't accept mail without a quorum, just when an
// alert matters most.
type Mailer struct {
	Hostname string
	State    interface{ View() *tables.View }
	// Transports must have an entry for every address scheme that a database
	// copy or next hop can use.
	Transports map[string]deliver.Transport
	SigningKey func() (*dkim.SignOptions, error) // returns nil if no DKIM key is configured
	IsReverted func(mail.MemberID) bool          // passed to queue.IsPaused
	Logger     hclog.Logger
}

// maxRecipients limits how many of a group's members receive an alert. The rest
// are silently left out.
const maxRecipients = 100

// Send delivers the message text to the given address, which may be an alias or
// a group. It returns the servers' replies for the accepted recipients, and an
// error describing any failures. After a partial delivery, both are set.
func (m *Mailer) Send(ctx context.Context, to string, text []byte) (string, error) {
	v := m.State.View()

	// Build one attempt per destination, identified by its queue key even
	// though nothing is queued.
	attempts := map[mail.QueueKey]*deliver.Attempt{}
	fallbacks := map[mail.QueueKey]directory.Addr{}
	var replies []string
	var errs []error
	signed := m.sign(text)
	for _, r := range resolve(v, to) {
		if r.Kind == directory.Failed {
			errs = append(errs, fmt.Errorf("%s: %w", r.Address, r.Reply))
			continue
		}

		key := queueKey(r)
		if attempts[key] == nil {
			destination, ok := queue.ResolveDestination(v, key)
			// A next hop always resolves, so the problem is with a database.
			if !ok {
				errs = append(errs, fmt.Errorf("%s: database %s has no active copy", r.Address, r.Database))
				continue
			}
			if d, isDatabase := v.SharedDatabase(destination.Database); isDatabase && queue.IsPaused(v, &d, m.IsReverted) {
				errs = append(errs, fmt.Errorf("%s: database %s is paused because its server was reverted", r.Address, r.Database))
				continue
			}
			attempts[key] = m.newDirectAttempt(destination, to, signed)
			attempts[key].AlertSender = deliver.AlertSender{Name: senderName, Address: v.Params().AlertSender}
			if hop, ok := v.NextHop(directory.HopOf(key)); ok {
				fallbacks[key] = hop.Fallback
			}
		}
		attempt := attempts[key]
		recipient := deliver.Recipient{Index: len(attempt.Recipients), Address: r.Address, Original: to}
		attempt.Recipients = append(attempt.Recipients, recipient)
	}
	v.Close()

	// Deliver concurrently, so that a hung mailbox server can't use up the
	// timeout before the other destinations have been tried.
	var deliveries sync.WaitGroup
	var mu sync.Mutex // guards replies and errs
	for key, a := range attempts {
		deliveries.Go(func() {
			results := m.deliver(ctx, a, fallbacks[key])

			mu.Lock()
			defer mu.Unlock()
			for i, result := range results {
				reply := fmt.Sprintf("%s, %s: %s", a.Recipients[i].Address, a.Destination.Addr, &result.Reply)
				if result.Reply.Code/100 == 2 {
					replies = append(replies, reply)
				} else {
					errs = append(errs, errors.New(reply))
				}
			}
		})
	}
	deliveries.Wait()

	slices.Sort(replies)
	return strings.Join(replies, "; "), errors.Join(errs...)
}

// resolve expands an alert's address into recipients, allowing those outside
// our own domains.
func resolve(v *tables.View, to string) []directory.Resolved {
	// DSNDirectory is the usual directory, unless notification-next-hop is set
	// to send all bounces and alerts to one server. The ignored result lists the
	// groups that weren't fully expanded.
	const mayRelay = true
	resolved, _ := directory.Resolve(v.DSNDirectory(), []string{to}, mayRelay, maxRecipients)
	return resolved
}

// queueKey identifies r's destination, which is a next hop unless r has a
// mailbox in one of our databases.
func queueKey(r directory.Resolved) mail.QueueKey {
	if r.Kind == directory.ToMailbox {
		return mail.QueueDatabase.Key(r.Database)
	}
	return r.NextHop.Queue()
}

// UsesServer reports whether alerts are currently emailed to the server at addr,
// either directly or as a fallback.
func UsesServer(v *tables.View, addr directory.Addr) bool {
	to := v.Params().AlertAddress
	return to != "" && slices.ContainsFunc(resolve(v, to), func(r directory.Resolved) bool {
		destination, _ := queue.ResolveDestination(v, queueKey(r))
		hop, _ := v.NextHop(directory.HopOf(destination.Key))
		key := addr.Key()
		return destination.Addr.Key() == key || hop.Fallback.Key() == key
	})
}

// deliver runs a. If its server can't be reached and fallback isn't empty, it
// redirects a there.
func (m *Mailer) deliver(ctx context.Context, a *deliver.Attempt, fallback directory.Addr) []deliver.RecipientResult {
	if fallback == "" {
		return m.Transports[a.Destination.Addr.Scheme()].Deliver(ctx, a)
	}

	first, cancel := context.WithTimeout(ctx, SendTimeout/2) // a server that hangs must leave time for the fallback
	defer cancel()
	results := m.deliver(first, a, "" /* fallback */)
	if slices.ContainsFunc(results, func(res deliver.RecipientResult) bool { return !res.Unreached() }) {
		return results
	}
	a.Destination.Addr, a.ToFallback = fallback, true
	return m.deliver(ctx, a, "" /* fallback */)
}

// newDirectAttempt returns a delivery attempt, with no recipients yet, for a
// message that isn't in the queue and won't be retried. It has the null sender,
// like a DSN. No log entry created the message, so its ID is based on the time
// alone. address is the alert's address before any alias or group was expanded.
func (m *Mailer) newDirectAttempt(to deliver.Destination, address string, text []byte) *deliver.Attempt {
	now := mail.At(time.Now())
	return &deliver.Attempt{
		Job: deliver.Job{
			ID:                 mail.NewID(now, 0 /* index */, 0 /* n */),
			Content:            mail.Content{Size: int64(len(text))},
			Accepted:           now,
			Expires:            now,
			Destination:        to,
			EnvelopeRecipients: []string{address},
			Trace:              mail.Trace{Helo: m.Hostname, Address: "127.0.0.1", By: m.Hostname, Protocol: "local"},
		},
		Open:           func() (io.ReadSeekCloser, error) { return textReader{bytes.NewReader(text)}, nil },
		BeginFinalStep: func() error { return nil }, // never veto the delivery, since no other member could take it over
		IsLastAttempt:  true,                        // try the server even if it's known to be down
	}
}

type textReader struct{ *bytes.Reader }

func (textReader) Close() error { return nil }

// sign returns text with a DKIM signature added, or unchanged if there's no key
// or signing fails.
func (m *Mailer) sign(text []byte) []byte {
	key, err := m.SigningKey()
	if key == nil || err != nil {
		return text // key errors are reported in the member's status
	}
	var signed bytes.Buffer
	if err := dkim.Sign(&signed, bytes.NewReader(text), key); err != nil {
		m.Logger.Warn("cannot sign alert, sending it without a DKIM signature", "error", err)
		return text
	}
	return signed.Bytes()
}
