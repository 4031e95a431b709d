package smtpd

import (
	"bufio"
	"bytes"
	"cmp"
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"io"
	"math/big"
	"net"
	"regexp"
	"strings"
	"sync"
	"testing"
	"time"

	"mailraft/internal/directory"
	"mailraft/internal/mail"
	"mailraft/internal/mail/reply"
	"mailraft/smtpd/users"

	"github.com/hashicorp/go-hclog"
)

// message is a message that the fake queue has accepted.
type message struct {
	mail.Submission
	body string
}

// queue is a fake Queue, Directory and Gate. A test can make each of its methods fail.
type queue struct {
	mu                                       sync.Mutex
	got                                      []message
	logins                                   int
	begun, aborted                           int
	beginErr, writeErr, commitErr, verifyErr error
	readyErr, usersErr                       error
	chargeErr                                error
	panics                                   bool          // Write panics
	hold                                     chan struct{} // if set, commits block until it's closed
	committing                               chan struct{} // receives a value for each waiting commit
}

type upload struct {
	q    *queue
	body bytes.Buffer
}

func (u *upload) Charge(int) (err error) {
	u.q.locked(func() { err = u.q.chargeErr })
	return err
}

func (q *queue) locked(f func()) {
	q.mu.Lock()
	defer q.mu.Unlock()
	f()
}

func (q *queue) Ready() error {
	q.mu.Lock()
	defer q.mu.Unlock()
	return q.readyErr
}

func (q *queue) Begin(context.Context, mail.Client) (Upload, error) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.beginErr != nil {
		return nil, q.beginErr
	}
	q.begun++
	return &upload{q: q}, nil
}

// Verify accepts recipients in example.org unless they start with "no". If
// relay is true, it also accepts all other domains.
func (q *queue) Verify(_ context.Context, a mail.Address, relay bool, _ mail.Client) error {
	q.mu.Lock()
	defer q.mu.Unlock()
	switch {
	case q.verifyErr != nil:
		return q.verifyErr
	case !strings.EqualFold(a.Domain, "example.org") && relay:
		return nil
	case !strings.EqualFold(a.Domain, "example.org"):
		return reply.Relaying.Reply(a.Domain)
	case strings.HasPrefix(a.Local, "no"):
		return reply.NoMailbox.Reply()
	}
	return nil
}

func (u *upload) Write(p []byte) (int, error) {
	u.q.mu.Lock()
	defer u.q.mu.Unlock()
	if u.q.panics {
		panic("out of order")
	}
	if u.q.writeErr != nil {
		return 0, u.q.writeErr
	}
	return u.body.Write(p)
}

func (u *upload) Abort() { u.q.locked(func() { u.q.aborted++ }) }

func (u *upload) Commit(ctx context.Context, s mail.Submission) (mail.ID, error) {
	if u.q.hold != nil {
		u.q.committing <- struct{}{}
		select {
		case <-u.q.hold:
		case <-ctx.Done():
			return mail.ID{}, ctx.Err()
		}
	}
	u.q.mu.Lock()
	defer u.q.mu.Unlock()
	if u.q.commitErr != nil {
		return mail.ID{}, u.q.commitErr
	}
	u.q.got = append(u.q.got, message{s, u.body.String()})
	return mail.NewID(1, uint64(len(u.q.got)), 0), nil
}

// Authenticate accepts the user anna with the password "secret". She may also send as
// sales@example.org.
func (q *queue) Authenticate(_ context.Context, l users.Login) (users.User, error) {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.logins++
	switch {
	case q.usersErr != nil:
		return users.User{}, q.usersErr
	case l.Name != "anna" || l.Password != "secret":
		return users.User{}, users.ErrDenied
	}
	recheck := func(context.Context) error {
		q.mu.Lock()
		defer q.mu.Unlock()
		return q.usersErr
	}
	return users.User{Name: l.Name, Senders: []string{"sales@example.org"}, Recheck: recheck}, nil
}

// All implements UserLister.
func (q *queue) All() []users.User {
	return []users.User{
		{Name: "anna", Senders: []string{"sales@example.org"}},
		{Name: "bob@unlisted.example"},
		{Name: "shop", Senders: []string{"@bücher.example", "billing@unlisted.example"}},
		{Name: "gateway", Senders: []string{"*"}},
	}
}

func (q *queue) take() []message {
	q.mu.Lock()
	defer q.mu.Unlock()
	got := q.got
	q.got = nil
	return got
}

var serverTLS = sync.OnceValue(func() *tls.Config {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		panic(err)
	}
	tmpl := &x509.Certificate{SerialNumber: big.NewInt(1), NotBefore: time.Now().Add(-time.Hour),
		NotAfter: time.Now().Add(time.Hour), DNSNames: []string{"localhost"}}
	der, err := x509.CreateCertificate(rand.Reader, tmpl, tmpl, &key.PublicKey, key)
	if err != nil {
		panic(err)
	}
	return &tls.Config{Certificates: []tls.Certificate{{Certificate: [][]byte{der}, PrivateKey: key}}}
})

var clientTLS = &tls.Config{InsecureSkipVerify: true}

// testConfig returns a configuration with a fake queue and a message size limit
// of 1 MB.
func testConfig(q *queue) Config {
	return Config{
		Hostname: "mx.example.org", DefaultDomain: "example.org",
		Queue: q, Directory: q, Gate: q, Users: q,
		MaxSize: func() int64 { return 1 << 20 }, AuthFailureDelay: time.Millisecond,
	}
}

// start runs a server on loopback, without TLS.
func start(t testing.TB, cfg Config) (s *Server, addr string) {
	t.Helper()
	s, addrs := serve(t, cfg, Listener{})
	return s, addrs[0]
}

// startTLS runs a server on loopback with two ports, one for STARTTLS and one for
// implicit TLS.
func startTLS(t testing.TB, cfg Config) (s *Server, plain, implicit string) {
	t.Helper()
	s, addrs := serve(t, cfg, Listener{TLS: TLSMay, Certificate: serverTLS}, Listener{TLS: TLSImplicit, Certificate: serverTLS})
	return s, addrs[0], addrs[1]
}

// newServer creates a server, filling in unset fields with no-ops or the
// defaults from package ingress.
func newServer(cfg Config) *Server {
	l, times := &cfg.Limits, &cfg.Limits.Timeouts
	l.MaxSessions = cmp.Or(l.MaxSessions, 4096)
	l.MaxCommands = cmp.Or(l.MaxCommands, 100)
	l.MaxErrors = cmp.Or(l.MaxErrors, 50)
	l.MaxRecipients = cmp.Or(l.MaxRecipients, 1000)
	l.MaxHops = cmp.Or(l.MaxHops, 50)
	l.MaxOwnHops = cmp.Or(l.MaxOwnHops, 5)
	l.SessionsPerClient = cmp.Or(l.SessionsPerClient, 100)
	l.MessagesPerSession = cmp.Or(l.MessagesPerSession, 1000)
	l.MinRate = cmp.Or(l.MinRate, 100)
	times.Command = cmp.Or(times.Command, 5*time.Minute)
	times.Block = cmp.Or(times.Block, 3*time.Minute)
	times.Message = cmp.Or(times.Message, time.Hour)
	times.Handshake = cmp.Or(times.Handshake, 30*time.Second)
	times.Proxy = cmp.Or(times.Proxy, 5*time.Second)
	cfg.Logger = cmp.Or(cfg.Logger, hclog.NewNullLogger())
	if cfg.MaxSize == nil {
		cfg.MaxSize = func() int64 { return 0 }
	}
	if cfg.SubaddressUser == nil {
		cfg.SubaddressUser = func(mail.Address) string { return "" }
	}
	if cfg.IsOwnAddress == nil {
		cfg.IsOwnAddress = func(_, _ mail.Address) bool { return false }
	}
	cfg.IsOurDomain = func(domain string, _ bool) bool { return directory.DomainKey(domain) == "example.org" }
	if cfg.Rejected == nil {
		cfg.Rejected = func(mail.Trace, mail.Envelope, string) {}
	}
	return New(cfg)
}

// serve runs a server on loopback with one port per listener.
func serve(t testing.TB, cfg Config, listeners ...Listener) (s *Server, addrs []string) {
	t.Helper()
	s = newServer(cfg)
	for _, d := range listeners {
		l, err := net.Listen("tcp", "127.0.0.1:0")
		if err != nil {
			t.Fatal(err)
		}
		addrs = append(addrs, l.Addr().String())
		done := make(chan error, 1)
		go func() { done <- s.Serve(l, d) }()
		t.Cleanup(func() {
			s.Close()
			if err := <-done; err != nil && err != net.ErrClosed {
				t.Errorf("serve: %v", err)
			}
		})
	}
	return s, addrs
}

// peer is a client that sends exactly the given bytes.
type peer struct {
	t testing.TB
	net.Conn
	r     *bufio.Reader
	early bool // doesn't wait for the EHLO reply
}

func dialRaw(t testing.TB, addr string) *peer {
	t.Helper()
	nc, err := net.Dial("tcp", addr)
	if err != nil {
		t.Fatal(err)
	}
	nc.SetDeadline(time.Now().Add(2 * time.Minute)) // some tests send ten thousand commands
	t.Cleanup(func() { nc.Close() })
	return &peer{t: t, Conn: nc, r: bufio.NewReader(nc)}
}

func dial(t testing.TB, addr string) *peer {
	t.Helper()
	p := dialRaw(t, addr)
	p.want("220")
	return p
}

func (p *peer) secure() *peer {
	tc := tls.Client(p.Conn, clientTLS)
	return &peer{t: p.t, Conn: tc, r: bufio.NewReader(tc)}
}

// send writes s. If s starts with EHLO, send waits for the reply before writing
// the rest, because a client may not pipeline until then (RFC 2920). The caller
// can still read that reply.
func (p *peer) send(s string) {
	if rest, ok := strings.CutPrefix(s, hello); ok && rest != "" && !p.early {
		p.send(hello)
		p.r = bufio.NewReader(io.MultiReader(strings.NewReader(p.reply()), p.r))
		s = rest
	}
	_, _ = io.WriteString(p.Conn, s) // if the server has closed the connection, reading the reply fails
}

// reply reads a complete, possibly multiline, reply.
func (p *peer) reply() string {
	var all strings.Builder
	for {
		line, err := p.r.ReadString('\n')
		all.WriteString(line)
		if err != nil {
			return all.String() + "!closed"
		}
		if len(line) < 4 || line[3] == ' ' {
			if strings.Count(all.String(), "\n") == 1 {
				p.checkKnown(line)
			}
			return all.String()
		}
	}
}

// checkKnown fails the test if a reply isn't defined in internal/mail/reply.
// Replies to EHLO and HELO are exempt.
func (p *peer) checkKnown(line string) {
	line = strings.TrimRight(line, "\r\n")
	if _, ok := reply.Find(line); !ok && !helloReply.MatchString(line) && !strings.HasSuffix(line, milterReply) {
		p.t.Errorf("this reply is not in internal/mail/reply: %s", line)
	}
}

var helloReply = regexp.MustCompile(`^250(-.*| mx\.example\.org| SIZE \d+)$`)

func (p *peer) want(prefixes ...string) (last string) {
	p.t.Helper()
	for _, w := range prefixes {
		if last = p.reply(); !strings.HasPrefix(last, w) {
			p.t.Fatalf("want %q, got %q", w, last)
		}
	}
	return last
}

func (p *peer) cmd(line, want string) string {
	p.t.Helper()
	p.send(line + "\r\n")
	return p.want(want)
}

// rest reads until the connection is closed and returns the data.
func (p *peer) rest() string {
	b, _ := io.ReadAll(p.r) // a reset also closes the connection
	return string(b)
}

const hello = "EHLO client.example\r\n"
const envelope = "MAIL FROM:<a@b.example>\r\nRCPT TO:<c@example.org>\r\n"

func bdat(n int, last string) string { return fmt.Sprintf("BDAT %d%s\r\n", n, last) }
