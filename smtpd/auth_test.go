package smtpd

import (
	"bytes"
	"context"
	"encoding/base64"
	"fmt"
	"maps"
	"net"
	"net/netip"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"

	"mailraft/internal/mail"
	"mailraft/internal/mail/reply"
	"mailraft/smtpd/users"
)

// Passwords must never be logged. That covers everything a client sends after a
// rejected AUTH command, since it may send its password anyway.
func TestSecretsAreNotLogged(t *testing.T) {
	b64 := func(s string) string { return base64.StdEncoding.EncodeToString([]byte(s)) }
	const secret = "0penSesame"
	plain := b64("\x00anna\x00" + secret)
	for _, d := range []Listener{{}, {TLS: TLSImplicit, Certificate: serverTLS},
		{Role: Submission, TLS: TLSImplicit, Certificate: serverTLS, Auth: AuthRequired}} {
		q := &queue{}
		cfg := testConfig(q)
		var log bytes.Buffer
		cfg.Logger = hclog.New(&hclog.LoggerOptions{Output: &log, Level: hclog.Trace})
		s, addrs := serve(t, cfg, d)
		for _, lines := range []string{
			"AUTH PLAIN " + plain, "auth plain " + plain, "AUTH\tPLAIN " + plain, " AUTH PLAIN " + plain, "AUTH " + plain, "XAUTH PLAIN " + plain,
			"AUTH PLAIN\r\n" + plain, "AUTH LOGIN\r\n" + b64("anna") + "\r\n" + b64(secret), "AUTH LOGIN " + b64("anna") + "\r\n" + b64(secret),
			"AUTH PLAIN " + plain + " " + plain, "AUTH PLAIN " + secret + "!", "AUTH CRAM-MD5\r\n" + b64(secret), "AUTH PLAIN =\r\n" + plain,
			"AUTH LOGIN\r\n" + strings.Repeat("A", 3000) + "\r\n" + b64(secret), "AUTH PLAIN " + strings.Repeat("A", 3000) + "\r\n" + b64(secret),
			"MAIL FROM:<a@b.example>\r\nAUTH PLAIN " + plain,
			"MAIL FROM:<a@b.example>\r\nRCPT TO:<c@example.org>\r\nBDAT 1\r\nxAUTH PLAIN " + plain + "\r\n" + plain,
		} {
			for _, greeting := range []string{"", "HELO x\r\n", "EHLO x\r\n"} {
				p := dialRaw(t, addrs[0])
				if d.TLS == TLSImplicit {
					p = p.secure()
				}
				p.want("220")
				p.send(greeting + lines + "\r\nQUIT\r\n")
				p.rest()
			}
		}
		s.Close()
		for _, forbidden := range []string{secret, plain, plain[8:20], b64(secret), b64("anna")} {
			if strings.Contains(strings.ToLower(log.String()), strings.ToLower(forbidden)) {
				i := strings.Index(strings.ToLower(log.String()), strings.ToLower(forbidden))
				t.Errorf("%v: %q is in the log: %s", d.Auth, forbidden, log.String()[max(0, i-200):i+50])
			}
		}
		if !strings.Contains(log.String(), "stage=auth") {
			t.Errorf("rejections weren't logged:\n%s", &log)
		}
	}
}

func TestAuthenticatedClientMayRelay(t *testing.T) {
	q := &queue{}
	s, addrs := serve(t, testConfig(q), Listener{Role: Submission, TLS: TLSImplicit, Certificate: serverTLS, Auth: AuthRequired})
	p := dialRaw(t, addrs[0]).secure()
	p.want("220")
	p.send(hello + "AUTH PLAIN " + base64.StdEncoding.EncodeToString([]byte("anna\x00anna\x00secret")) + "\r\n")
	p.want("250", "235")
	p.send("MAIL FROM:<a@b.example>\r\nRCPT TO:<c@far.example>\r\nDATA\r\n")
	p.want("250", "250", "354")
	p.send("x\r\n.\r\n")
	p.want("250")
	if m := q.take()[0]; !m.Envelope.Relay || m.Trace.User != "anna" || m.Trace.Protocol != "ESMTPSA" {
		t.Errorf("%+v", m)
	}
	if n := s.Counts().Auth; n[authOK] != 1 || len(n) != 1 {
		t.Errorf("%v", n)
	}
}

func TestSessionEndsWhenItsPasswordIsChanged(t *testing.T) {
	q := &queue{}
	_, addrs := serve(t, testConfig(q), Listener{Role: Submission, TLS: TLSImplicit, Certificate: serverTLS, Auth: AuthRequired})
	p := dialRaw(t, addrs[0]).secure()
	p.want("220")
	p.send(hello + "AUTH PLAIN " + base64.StdEncoding.EncodeToString([]byte("\x00anna\x00secret")) + "\r\n")
	p.want("250", "235")
	q.mu.Lock()
	q.usersErr = users.ErrDenied
	q.mu.Unlock()
	p.send("MAIL FROM:<a@b.example>\r\n")
	p.want("421 4.7.0 " + reply.AuthOutdated.Text)
}

func TestUserIsChargedUnlessItsHostIsExempt(t *testing.T) {
	for exempt, want := range map[string]mail.Client{
		"192.0.2.0/24": {Kind: mail.UserClient, Name: "anna"},
		"127.0.0.0/8":  {Kind: mail.TrustedClient, Name: "127.0.0.1"},
	} {
		q := &queue{}
		cfg := testConfig(q)
		cfg.Limits.Exempt = []netip.Prefix{netip.MustParsePrefix(exempt)}
		_, addrs := serve(t, cfg, Listener{Role: Submission, TLS: TLSImplicit, Certificate: serverTLS, Auth: AuthRequired})
		p := dialRaw(t, addrs[0]).secure()
		p.want("220")
		p.send(hello + "AUTH PLAIN " + base64.StdEncoding.EncodeToString([]byte("anna\x00anna\x00secret")) + "\r\n")
		p.want("250", "235")
		p.send("MAIL FROM:<a@b.example>\r\nRCPT TO:<c@far.example>\r\nDATA\r\n")
		p.want("250", "250", "354")
		p.send("x\r\n.\r\n")
		p.want("250")
		if got := q.take()[0].Trace.Client; got != want {
			t.Errorf("with exempt network %s, charged %+v, want %+v", exempt, got, want)
		}
	}
}

// guess makes an attempt with a wrong password, and reports whether it was allowed.
func guess(g *authThrottle, address, network, name string, now time.Time) (attempt, bool) {
	a, err := g.startAttempt(address, network, name, now)
	if err != nil {
		return a, false
	}
	g.recordFailure(a, now)
	g.endAttempt(a)
	return a, true
}

// An address is blocked after too many failures, but an attacker can't lock a
// user out everywhere. Failures from an address where the user has previously
// logged in are counted separately.
func TestAuthThrottle(t *testing.T) {
	var g authThrottle
	now := time.Now()
	known, err := g.startAttempt("192.0.2.9", "192.0.2.0/24", "anna", now)
	g.recordSuccess(known, now)
	g.endAttempt(known)
	if err != nil || known.delayFactor != 1 {
		t.Fatalf("first attempt: %v %+v", err, known)
	}
	for i := range maxAddressFailures {
		x, ok := guess(&g, "192.0.2.1", "192.0.2.0/24", "anna", now)
		if want := min(i+1, maxDelayFactor); !ok || x.delayFactor != want {
			t.Fatalf("guess %d: %v %+v", i, ok, x)
		}
	}
	for _, c := range []struct {
		addr, name string
		want       bool
	}{
		{"192.0.2.1", "anna", false}, {"192.0.2.1", "bob", false}, {"192.0.2.2", "anna", true}, {"192.0.2.2", "bob", true}, {"192.0.2.9", "anna", true},
	} {
		x, err := g.startAttempt(c.addr, "192.0.2.0/24", c.name, now)
		if ok := err == nil; ok != c.want {
			t.Errorf("%s from %s: %v", c.name, c.addr, err)
		}
		if err == nil {
			g.endAttempt(x)
		}
	}
	for range maxAddressFailures { // the limit also applies to known addresses
		guess(&g, "192.0.2.9", "192.0.2.0/24", "anna", now)
	}
	if _, ok := guess(&g, "192.0.2.9", "192.0.2.0/24", "anna", now); ok {
		t.Error("the number of attempts from a known address is not limited")
	}
	if _, ok := guess(&g, "192.0.2.1", "192.0.2.0/24", "anna", now.Add(failureWindow+time.Minute)); ok {
		t.Error("the failures were forgotten after one window")
	}
	if _, ok := guess(&g, "192.0.2.1", "192.0.2.0/24", "anna", now.Add(2*failureWindow+time.Minute)); !ok {
		t.Error("the failures still count after two windows")
	}
}

// Attempts without a verdict limit guessing, but don't block clients that keep
// trying the right password during an outage.
func TestAuthThrottleCountsInconclusiveAttempts(t *testing.T) {
	const tries = 1000
	for name, tt := range map[string]struct{ users, passwords, allowed int }{
		"retries":          {users: 100, passwords: 1, allowed: tries},
		"guesses":          {users: 1, passwords: tries, allowed: 1 + maxAddressFailures},
		"one for everyone": {users: tries, passwords: 1, allowed: maxNetworkFailures},
	} {
		var g authThrottle
		now, allowed := time.Now(), 0
		for i := range tries {
			if a, err := g.startAttempt("192.0.2.1", "192.0.2.0/24", fmt.Sprint(i%tt.users), now); err == nil {
				g.recordInconclusive(a, fmt.Sprint(i%tt.passwords), now)
				g.endAttempt(a)
				allowed++
			}
		}
		if allowed != tt.allowed {
			t.Errorf("%s: %d attempts were allowed, want %d", name, allowed, tt.allowed)
		}
	}
}

// A single IPv6 customer can have thousands of /64 networks.
func TestAuthThrottleLimitsWholeNetwork(t *testing.T) {
	var g authThrottle
	now := time.Now()
	known, _ := g.startAttempt("2001:db8:1:ffff::/64", "2001:db8:1::/48", "anna", now)
	g.recordSuccess(known, now)
	g.endAttempt(known)
	allowed := 0
	for i := range 1000 {
		if _, ok := guess(&g, fmt.Sprintf("2001:db8:1:%x::/64", i), "2001:db8:1::/48", "anna", now); ok {
			allowed++
		}
	}
	if allowed != maxNetworkFailures {
		t.Errorf("%d guesses were allowed, want %d", allowed, maxNetworkFailures)
	}
	if _, ok := guess(&g, "2001:db8:2::/64", "2001:db8:2::/48", "anna", now); !ok {
		t.Error("another network is blocked")
	}
	if _, ok := guess(&g, "2001:db8:1:ffff::/64", "2001:db8:1::/48", "anna", now); !ok {
		t.Error("an address that the user had logged in from was blocked")
	}
}

func TestAuthThrottleMemoryIsLimited(t *testing.T) {
	if testing.Short() {
		t.Skip("skipping slow test in short mode")
	}

	var g authThrottle
	now := time.Now()
	for i := range 3 * maxWindowKeys {
		x, _ := guess(&g, fmt.Sprint(i), fmt.Sprint(i), fmt.Sprint("u", i), now)
		if i%2 == 0 {
			g.recordSuccess(x, now)
		}
	}
	for _, n := range []int{len(g.failures.current), len(g.failures.previous), len(g.successes.current), len(g.successes.previous), len(g.pending)} {
		if n > maxWindowKeys+2 {
			t.Errorf("the throttle holds %d keys", n)
		}
	}
}

func sleepUninterrupted(d time.Duration) error {
	time.Sleep(d)
	return nil
}

// The reply to a wrong password is delayed. After too many failures, passwords
// aren't checked at all.
func TestPasswordGuessingIsSlow(t *testing.T) {
	q := &queue{}
	synctest.Test(t, func(t *testing.T) {
		cfg := testConfig(q)
		cfg.AuthFailureDelay = 0
		s := newServer(cfg)
		defer s.Close()
		ip := netip.MustParseAddr("192.0.2.1")
		cl := &client{ip: ip, limitKey: clientNetwork(ip)}
		begun := time.Now()
		for i := range maxAddressFailures {
			if err := s.authenticate(cl, "anna", "guess", sleepUninterrupted); err == nil {
				t.Fatal(err)
			}
			if i == 9 {
				if took := time.Since(begun); took != (1+2+3+4+5+6+7+8+8+8)*time.Second {
					t.Errorf("10 guesses took %s", took)
				}
			}
		}
		n := q.logins
		err := s.authenticate(cl, "anna", "secret", sleepUninterrupted)
		if err == nil || err.Error() != reply.AuthBlocked.Reply().Error() || q.logins != n || s.Counts().Auth[authLimited] != 1 {
			t.Errorf("guess %d: %v", maxAddressFailures+1, err)
		}
	})
}

// slowUsers takes a second to check a password.
type slowUsers struct{ Users }

func (u slowUsers) Authenticate(ctx context.Context, l users.Login) (users.User, error) {
	select {
	case <-time.After(time.Second):
		return u.Users.Authenticate(ctx, l)
	case <-ctx.Done():
		return users.User{}, ctx.Err()
	}
}

// A burst of correct logins must succeed, but a burst of guesses must not exceed
// the limit.
func TestParallelLogins(t *testing.T) {
	const extra = 5
	for password, want := range map[string]map[string]int{
		"secret": {reply.AuthOk.Reply().String(): maxAddressFailures + extra},
		"guess":  {reply.AuthDenied.Reply().String(): maxAddressFailures, reply.AuthBlocked.Reply().String(): extra},
	} {
		cfg := testConfig(&queue{})
		cfg.Users = slowUsers{cfg.Users}
		listener := Listener{Role: Submission, TLS: TLSImplicit, Certificate: serverTLS, Auth: AuthRequired}
		virtualServer(t, cfg, listener, func(t *testing.T, _ *Server, l *pipes) {
			var clients []*peer
			for range maxAddressFailures + extra {
				p := l.connect(t, net.IPv4(192, 0, 2, 1)).secure()
				p.want("220")
				p.cmd("EHLO x", "250")
				p.send("AUTH PLAIN " + base64.StdEncoding.EncodeToString([]byte("\x00anna\x00"+password)) + "\r\n")
				clients = append(clients, p)
			}

			got := map[string]int{}
			for _, p := range clients {
				got[strings.TrimSpace(p.reply())]++
			}
			if !maps.Equal(got, want) {
				t.Errorf("with password %q, got %v, want %v", password, got, want)
			}
		})
	}
}

// A guess that gets its turn at the last moment must still count as a failure.
func TestWaitingDoesNotShortenPasswordCheck(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cfg := testConfig(&queue{})
		cfg.Users = slowUsers{cfg.Users}
		s := newServer(cfg)
		defer s.Close()
		ip := netip.MustParseAddr("192.0.2.1")
		cl := &client{ip: ip, limitKey: clientNetwork(ip)}
		for range maxAddressFailures {
			a, _ := s.authThrottle.startAttempt(cl.limitKey.String(), surroundingNetwork(ip).String(), "anna", time.Now())
			time.AfterFunc(authTimeout-time.Second/2, func() { s.authThrottle.endAttempt(a) })
		}

		err := s.authenticate(cl, "anna", "guess", sleepUninterrupted)
		if s.Counts().Auth[authDenied] != 1 {
			t.Errorf("the guess wasn't counted: %v", err)
		}
	})
}

func TestMaySendAs(t *testing.T) {
	anna := users.User{Name: "anna@example.test", Senders: []string{"sales@example.test", "@lists.example.test"}}
	for address, want := range map[string]bool{
		"anna@example.test": true, "ANNA@Example.Test": true, "sales@example.test": true, "x@lists.example.test": true,
		`"a@b"@lists.example.test`: true, "bob@example.test": false, "x@sub.lists.example.test": false, "x@alists.example.test": false,
		"@lists.example.test": false, `"x@lists.example.test"@evil.example`: false, "lists.example.test": false,
	} {
		if got := maySendAs(anna, address); got != want {
			t.Errorf("anna as %s: got %t, want %t", address, got, want)
		}
	}
	for _, c := range []struct {
		user    users.User
		address string
		want    bool
	}{
		{users.User{Name: "bob"}, "bob@example.org", true}, {users.User{Name: "bob"}, "bob@example.test", false}, {users.User{Name: "bob"}, "bob", false},
		{users.User{Name: "a..b@example.test"}, `"a..b"@example.test`, true},
		{users.User{Name: "x", Senders: []string{"a.@example.test"}}, `"A."@example.test`, true},
		{users.User{Name: "root", Senders: []string{"*"}}, "any@where.example", true},
	} {
		if got := maySendAs(c.user, c.address); got != c.want {
			t.Errorf("%s as %s: got %t, want %t", c.user.Name, c.address, got, c.want)
		}
	}
}

// maySendAs reports whether u may use address, without any help from the directory.
func maySendAs(u users.User, address string) bool {
	a, err := mail.ParseAddress(address)
	return err == nil && newServer(testConfig(&queue{})).maySendAs(&client{user: &u, listener: &Listener{SenderCheck: true}}, a)
}
