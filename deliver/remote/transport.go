package remote

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"

	"mailraft/deliver"
	"mailraft/deliver/mx"
	"mailraft/internal/directory"
	"mailraft/internal/mail"
)

// Transport delivers by LMTP and SMTP. It finds the server for an address, takes an idle
// connection or opens a new one, and runs transactions until each recipient has an answer. It
// implements deliver.Transport and deliver.Prober. Set the fields before the first delivery.
type Transport struct {
	Host        string       // name in EHLO and LHLO
	Source      []netip.Addr // local addresses of connections: at most one IPv4 and one IPv6
	MessagesMax int          // one connection carries at most this many messages; zero means 100
	MX          *mx.Resolver // nil: mail cannot be delivered by MX records
	MXPort      string       // port of the hosts in MX records; empty: 25
	HostMax     int          // each of these hosts gets at most this many connections; zero means 20

	// Dial opens a connection. If it is nil, connections are opened from Source.
	Dial func(ctx context.Context, network, addr string) (net.Conn, error)
	// LookUp returns the addresses of a next hop, like net.Resolver.LookupNetIP. If it is nil, only the first that answers is used.
	LookUp func(ctx context.Context, network, host string) ([]netip.Addr, error)
	// Hop returns the settings for an address. If it is nil, the defaults apply.
	Hop func(addr string) directory.NextHop
	// Credential is called at each login, with the host:port that would get the password. If it is nil, there are no credentials.
	Credential func(name, addr string) (Credential, error)

	mu          sync.Mutex
	idle        map[target][]*session // the one used last is at the end
	closed      bool
	hosts       hosts
	limits      recipientLimits // it knows how many recipients each server takes in a transaction
	groupLimits recipientLimits // has noPipelining for the servers that must get one command at a time
	controls    sync.Map        // the last accepted recipient, by the address of a mailbox server; see hangup.go
}

// Credential is a login at a server.
type Credential struct {
	User, Password string
	IsToken        bool // Password is an OAuth bearer token
}

// String omits the password, so that it does not get into logs.
func (c Credential) String() string { return "credential for " + c.User }

// GoString omits the password.
func (c Credential) GoString() string { return c.String() }

// Deliver implements deliver.Transport.
func (t *Transport) Deliver(ctx context.Context, a *deliver.Attempt) []deliver.RecipientResult {
	ctx, cancel := context.WithTimeout(ctx, deliveryTimeout)
	defer cancel()

	d := &delivery{
		attempt:     a,
		header:      a.AddedHeader(),
		answers:     make([]deliver.RecipientResult, len(a.Recipients)),
		utf8:        a.UTF8,
		limits:      &t.limits,
		groupLimits: &t.groupLimits,
	}
	d.servesOthers = func(suspect string) bool { return t.askControl(ctx, a.Destination.Addr, suspect) }

	if domain, ok := strings.CutPrefix(a.Destination.Addr, directory.MX+":"); ok {
		t.deliverMX(ctx, d, domain)
		return d.answers
	}

	to, err := t.target(a.Destination.Addr)
	if err != nil {
		d.answerRemaining(*mail.Replyf(451, "4.3.5", "%v", err), false)
		return d.answers
	}
	if !d.encodeAddresses(to.hop.KeepDetail) {
		return d.answers
	}

	t.deliverTo(ctx, d, to)
	if slices.ContainsFunc(d.answers, func(a deliver.RecipientResult) bool { return a.Down || a.Uncertain || a.BlamesServer() }) {
		t.distrustProbe(to)
	}
	if d.isMailbox() {
		t.recordControl(d)
	} else {
		t.deliverToOtherAddresses(ctx, d, to)
	}
	return d.answers
}

// errNewConnection means that the recipients without an answer need a new connection. To
// prevent an endless loop, a delivery returns it only if this was not the first transaction
// on the connection, if other recipients have got an answer, once to give up pipelining, or once to
// give up large transactions.
var errNewConnection = errors.New("the connection cannot be used for another message")

// deliverTo delivers to one server. It tries an idle connection first, and opens new ones
// for the recipients that it could not serve there.
func (t *Transport) deliverTo(ctx context.Context, d *delivery, to target) {
	defer func() {
		if d.session != nil {
			d.servers++
		}
	}()

	s := t.takeIdle(to)
	if s != nil && s.wake() && !errors.Is(t.useSession(ctx, d, s), errNewConnection) {
		return
	}

	for ctx.Err() == nil {
		slow := time.AfterFunc(slowGreeting, func() { t.distrustProbe(to) })
		s, err := t.openSession(ctx, to)
		slow.Stop()
		if err != nil {
			d.answerUnreachable(to, err)
			return
		}
		if !errors.Is(t.useSession(ctx, d, s), errNewConnection) {
			return
		}
	}
	d.answerRemaining(*mail.Replyf(451, "4.4.2", "no time left for a new connection to %s", to.addr), true)
}

// useSession runs transactions on a session until every recipient has an answer. Then it
// keeps the session for the next message, or closes it. It returns errNewConnection if some
// recipients need a new connection.
func (t *Transport) useSession(ctx context.Context, d *delivery, s *session) error {
	stop := s.closeWith(ctx)
	defer stop()
	d.session, d.peer = s, peerOf(s.conn)
	reusable, err := d.transactWithFallback()
	for reusable && d.hasMore {
		if t.isUsedUp(s) {
			s.quit()
			return errNewConnection
		}
		reusable, err = d.transactWithFallback()
	}
	if !reusable || !stop() {
		s.conn.Close() // without QUIT, because a message may be incomplete
		return err
	}
	t.keepSession(s)
	return err
}

func (t *Transport) dial(ctx context.Context, network, addr string) (net.Conn, error) {
	if t.Dial != nil {
		return t.Dial(ctx, network, addr)
	}
	d := net.Dialer{Control: t.bindSource}
	return d.DialContext(ctx, network, addr)
}

// bindSource binds a socket to the source address of its IP version, if there is one.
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
