package remote

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"sync"
	"syscall"
	"time"

	"github.com/emersion/go-msgauth/dkim"
	"golang.org/x/sync/singleflight"

	"mailraft/deliver"
	"mailraft/deliver/mx"
	"mailraft/deliver/oauth"
	"mailraft/internal/directory"
	"mailraft/internal/mail"
)

// Transport delivers mail over LMTP and SMTP. For each attempt, it resolves the
// destination to a server, reuses or opens a connection, and runs transactions
// until every recipient has a result. It implements deliver.Transport and
// deliver.Prober.
//
// A Transport is safe for concurrent use, but its fields must be set before
// first use.
type Transport struct {
	Host         string       // our name in EHLO and LHLO
	Source       []netip.Addr // local addresses to connect from; at most one IPv4 and one IPv6
	MaxMessages  int          // messages per connection; zero means 100
	MX           *mx.Resolver // if nil, mail routed by MX records is deferred
	MXPort       string       // port for MX hosts; empty means 25
	MaxHostConns int          // connections per MX host; zero means 20

	// Dial opens a connection. If nil, we use a net.Dialer bound to Source.
	Dial func(ctx context.Context, network, addr string) (net.Conn, error)
	// LookupIP resolves a next hop, like net.Resolver.LookupNetIP, so that we can
	// try its other addresses if one defers the mail. If nil, we don't try them.
	LookupIP func(ctx context.Context, network, host string) ([]netip.Addr, error)
	// Hop returns the TLS, login and limit settings for an address. If nil, the
	// defaults apply.
	Hop func(addr directory.Addr) directory.NextHop
	// Credential returns the named credential. It's called on every login, with
	// the host:port that it would be sent to. If nil, no credentials
	// are available.
	Credential func(name, addr string) (Credential, error)
	// SigningKey returns the DKIM key for a domain in a next hop's settings. It's
	// called for each attempt, and is only needed if Hop can return such settings.
	SigningKey func(domain string) (*dkim.SignOptions, error)

	mu   sync.Mutex
	idle map[poolKey][]*session // most recently used last
	// closed stops sessions from being returned to the pool.
	closed bool
	hosts  hostTable
	limits recipientLimits // recipients per transaction, by server
	// pipelineSuspensions marks servers for which pipelining is temporarily
	// off. It stores a limit of noPipelining, to reuse the type's expiry.
	pipelineSuspensions recipientLimits
	// controlRecipients holds each mailbox server's last successful recipient,
	// by server address (see hangup.go).
	controlRecipients sync.Map
	// hangups holds each LMTP server's last hangup, by address (see limits.go).
	hangups sync.Map

	logins      sync.Map // each next hop's last loginRecord, by key
	loginChecks singleflight.Group
	tokens      oauth.Cache
	quirks      quirkTable // TLS and AUTH variants that have failed, by server
}

// Deliver implements deliver.Transport. It returns one result per recipient, in
// order, and gives up after an hour. a.Destination.Addr is either a URL, such
// as lmtp://host:port, or mx:domain to use the domain's MX records.
func (t *Transport) Deliver(ctx context.Context, a *deliver.Attempt) []deliver.RecipientResult {
	ctx, cancel := context.WithTimeout(ctx, deliveryTimeout)
	defer cancel()

	if a.IsDSN && a.IsOwn && a.ToSmartHost {
		return t.deliverOwnDSN(ctx, a)
	}
	return t.deliverAs(ctx, a)
}

// deliverAs is like Deliver, but only tries the message in the form that a has.
func (t *Transport) deliverAs(ctx context.Context, a *deliver.Attempt) []deliver.RecipientResult {
	d := &delivery{
		attempt:             a,
		header:              a.AddedHeader(),
		results:             make([]deliver.RecipientResult, len(a.Recipients)),
		needsUTF8:           a.UTF8,
		limits:              &t.limits,
		pipelineSuspensions: &t.pipelineSuspensions,
		hangups:             &t.hangups,
	}
	d.respondsFor = func(recipient string) bool { return t.respondsFor(ctx, a.Destination.Addr, recipient) }
	d.respondsForOthers = func(suspect string) bool { return t.checkControlRecipient(ctx, a.Destination.Addr, suspect) }

	if a.Destination.IsMX() {
		t.deliverMX(ctx, d, a.Destination.Addr.Target())
		return d.results
	}

	to, err := t.target(a.Destination.Addr)
	if err != nil {
		d.failPending(*mail.Replyf(451, "4.3.5", "%v", err), false /* down */)
		return d.results
	}
	if !to.lmtp && !d.isMailboxServer() && !t.prepareForRelay(d, to.settings) {
		return d.results
	}
	// Reject malformed addresses, and stop if no recipients are left.
	if !d.encodeAddresses(to.settings.KeepDetail) {
		return d.results
	}

	t.deliverTo(ctx, d, to)
	for i := range d.results {
		d.results[i].Throttled = d.isThrottling(replyError{d.results[i].Reply})
	}
	// Health checks (Transport.Probe) keep their own sessions in the pool,
	// which could go on working and hide a problem. If the server failed in a
	// way that could affect other mail, make the next check open a new
	// connection.
	if slices.ContainsFunc(d.results, func(a deliver.RecipientResult) bool { return a.Down || a.Uncertain || a.BlamesServer() }) {
		t.expireProbeSessions(to)
	}
	if d.isMailboxServer() {
		t.recordControlRecipient(d)
	} else {
		// This does nothing unless some recipients were deferred or not attempted.
		t.deliverToOtherAddresses(ctx, d, to)
	}
	return d.results
}

// errNeedNewConnection means that the pending recipients should be retried on a new
// connection. To guarantee that the retry loop ends, it may only be returned:
//
//   - if this wasn't the connection's first transaction,
//   - if some other recipient got a result,
//   - once to turn off pipelining, or
//   - once to switch to smaller transactions.
var errNeedNewConnection = errors.New("the connection cannot be used for another message")

// deliverTo delivers to one server. It starts with an idle session if there is
// one, and opens new ones as needed for the remaining recipients.
func (t *Transport) deliverTo(ctx context.Context, d *delivery, to target) {
	defer func() {
		// d.session is nil if we couldn't open a session with this one.
		if d.session != nil {
			d.serversReached++
		}
	}()

	s := t.takeIdle(to)
	if s != nil && s.wakeOrClose() && !errors.Is(t.useSession(ctx, d, s), errNeedNewConnection) {
		return
	}

	if to.isMX() {
		t.closeIdle(to.addr, t.hosts.spare(to.addr, t.MaxHostConns))
	}
	for ctx.Err() == nil {
		// A slow greeting is also a sign of trouble, so have the next health
		// check reconnect without waiting for the outcome here.
		slow := time.AfterFunc(slowGreeting, func() { t.expireProbeSessions(to) })
		s, err := t.openSession(ctx, to)
		slow.Stop()
		if err != nil {
			d.failUnreachable(to, err)
			return
		}
		if !errors.Is(t.useSession(ctx, d, s), errNeedNewConnection) {
			return
		}
	}
	d.failPending(*mail.Replyf(451, "4.4.2", "no time left for a new connection to %s", to.addr), true /* down */)
}

// useSession runs transactions on s until every recipient has a result, then
// returns s to the pool or closes it. Delivery failures are recorded in
// d.results, so the only error that callers act on is errNeedNewConnection.
func (t *Transport) useSession(ctx context.Context, d *delivery, s *session) error {
	stop := s.closeOnCancel(ctx)
	defer stop()
	d.session, d.peer = s, peerOf(s.conn)
	reusable, err := d.transactWithFallback()
	for reusable && d.hasMoreRecipients {
		if t.atMessageLimit(s) {
			s.quit()
			return errNeedNewConnection
		}
		reusable, err = d.transactWithFallback()
	}
	// stop returns false if ctx has already closed the connection.
	if !reusable || !stop() {
		s.conn.Close() // skip QUIT, since we may be partway through a message
		return err
	}
	t.putIdle(s)
	return err
}

func (t *Transport) dial(ctx context.Context, network, addr string) (net.Conn, error) {
	if t.Dial != nil {
		return t.Dial(ctx, network, addr)
	}
	d := net.Dialer{Control: t.bindSource}
	return d.DialContext(ctx, network, addr)
}

// bindSource is a net.Dialer.Control function that binds the socket to the
// source address for its IP version, if one is configured.
func (t *Transport) bindSource(network, _ string, c syscall.RawConn) error {
	for _, a := range t.Source {
		var local syscall.Sockaddr
		switch {
		case network == "tcp4" && a.Is4():
			local = &syscall.SockaddrInet4{Addr: a.As4()}
		case network == "tcp6" && a.Is6():
			local = &syscall.SockaddrInet6{Addr: a.As16()}
		default:
			continue
		}

		var bindErr error
		if err := c.Control(func(fd uintptr) { bindErr = syscall.Bind(int(fd), local) }); err != nil {
			return err
		}
		if bindErr != nil {
			return fmt.Errorf("source address %s: %w", a, bindErr)
		}
	}
	return nil
}
