package remote

import (
	"context"
	"crypto/tls"
	"encoding/base64"
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"mailraft/deliver/oauth"
	"mailraft/internal/directory"
)

// transportWithLogin returns a transport that logs in with the current value of *c.
func transportWithLogin(t *testing.T, c *Credential) *Transport {
	tr := transportWith(t, directory.NextHop{Credential: "isp", TLS: directory.TLSRequired})
	tr.Credential = func(string, string) (Credential, error) { return *c, nil }
	return tr
}

// transportWithToken returns a transport that logs in for each message. Its token
// server calls status for each request, and issues token-1, token-2 and so on.
func transportWithToken(t *testing.T, status func() int) *Transport {
	var requests atomic.Int32
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Content-Type", "application/json")
		w.WriteHeader(status())
		fmt.Fprintf(w, `{"access_token": "token-%d", "expires_in": 3600}`, requests.Add(1))
	}))
	t.Cleanup(server.Close)
	tr := transportWithLogin(t, &Credential{User: "ann", IsToken: true, OAuth: oauth.Client{TokenURL: server.URL}})
	tr.MaxMessages = 1
	return tr
}

func (f *fakeServer) loginsReceived() []string {
	f.mu.Lock()
	defer f.mu.Unlock()
	return slices.Clone(f.logins)
}

func TestClientCertificate(t *testing.T) {
	known, other := serverTLS(t).Certificates[0], serverTLS(t).Certificates[0]
	for name, tt := range map[string]struct {
		credential Credential
		auth       tls.ClientAuthType
		want       string
		logins     int
	}{
		"alone":           {Credential{Certificate: &known}, tls.RequireAnyClientCert, "250", 0},
		"with a password": {Credential{Certificate: &known, User: "u", Password: "p"}, tls.RequireAnyClientCert, "250", 1},
		"rejected":        {Credential{Certificate: &other}, tls.RequireAnyClientCert, "451d", 0},
		"not requested":   {Credential{Certificate: &known}, tls.NoClientCert, "451d", 0},
	} {
		t.Run(name, func(t *testing.T) {
			f := &fakeServer{tls: serverTLS(t), extensions: "AUTH PLAIN"}
			f.tls.ClientAuth = tt.auth
			f.tls.VerifyConnection = func(s tls.ConnectionState) error {
				if len(s.PeerCertificates) > 0 && !s.PeerCertificates[0].Equal(known.Leaf) {
					return errors.New("unknown client")
				}
				return nil
			}
			tr, addr := transportWithLogin(t, &tt.credential), "smtp://"+f.listen(t)

			wantResults(t, send(t, tr, newAttempt(addr, "a@x.test")), tt.want)
			if err := tr.Probe(t.Context(), directory.Addr(addr)); (err != nil) != (name == "rejected") {
				t.Errorf("probe: %v", err)
			}
			if got := f.loginsReceived(); len(got) != tt.logins {
				t.Errorf("got logins %q, want %d", got, tt.logins)
			}
		})
	}
}

func TestRejectedTokenIsReplaced(t *testing.T) {
	if testing.Short() {
		t.Skip("waits until another token may be requested")
	}
	t.Parallel()
	f := &fakeServer{tls: serverTLS(t), extensions: "AUTH XOAUTH2"}
	tr := transportWithToken(t, func() int {
		f.setScript(nil)
		return http.StatusOK
	})
	addr := "smtp://" + f.listen(t)

	wantResults(t, send(t, tr, newAttempt(addr, "a@x.test")), "250")
	time.Sleep(5 * time.Second)
	wantResults(t, send(t, tr, newAttempt(addr, "a@x.test")), "250")
	f.setScript(script{"AUTH": "535 5.7.3 revoked"})
	wantResults(t, send(t, tr, newAttempt(addr, "a@x.test")), "250")

	var want []string
	for _, n := range "1112" {
		want = append(want, "XOAUTH2 "+base64.StdEncoding.EncodeToString([]byte("user=ann\x01auth=Bearer token-"+string(n)+"\x01\x01")))
	}
	if got := f.loginsReceived(); !slices.Equal(got, want) {
		t.Errorf("got logins %q, want %q", got, want)
	}
}

func TestLastLoginIsRemembered(t *testing.T) {
	f := &fakeServer{tls: serverTLS(t), extensions: "AUTH PLAIN", script: script{"AUTH": "535 5.7.8 no"}}
	c := Credential{User: "ann", Password: "wrong"}
	tr, addr := transportWithLogin(t, &c), "smtp://"+f.listen(t)
	expect := func(canLogIn bool, logins int) {
		t.Helper()
		for range 3 {
			if got := tr.CanLogIn(t.Context(), directory.Addr(addr)); got != canLogIn {
				t.Errorf("CanLogIn = %t", got)
			}
		}
		if err := tr.LoginFailure(directory.Addr(addr)); (err == nil) != canLogIn {
			t.Errorf("LoginFailure = %v", err)
		}
		if got := len(f.loginsReceived()); got != logins {
			t.Errorf("got %d logins, want %d", got, logins)
		}
	}

	if err := errors.Join(tr.LoginFailure(directory.Addr(addr)), tr.CheckCredential(directory.Addr(addr))); err != nil || f.connections() > 0 {
		t.Errorf("before any login: got %v and %d connections", err, f.connections())
	}
	expect(false, 1)

	f.setScript(nil)
	expect(false, 1)
	c.Password = "right"
	if err := tr.LoginFailure(directory.Addr(addr)); err != nil {
		t.Errorf("the failure outlasted the password: %v", err)
	}
	expect(true, 2)

	f.setScript(script{"AUTH": "535 5.7.8 no"})
	if _, err := tr.TestLogin(t.Context(), directory.Addr(addr)); err == nil || !strings.Contains(err.Error(), "535") {
		t.Errorf("TestLogin = %v, want the rejection", err)
	}
	expect(false, 3)
}

func TestTokenSurvivesOutage(t *testing.T) {
	if testing.Short() {
		t.Skip("waits until another token may be requested")
	}
	t.Parallel()
	f := &fakeServer{tls: serverTLS(t), extensions: "AUTH XOAUTH2"}
	var status atomic.Int32
	status.Store(http.StatusOK)
	tr, addr := transportWithToken(t, func() int { return int(status.Load()) }), "smtp://"+f.listen(t)
	wantResults(t, send(t, tr, newAttempt(addr, "a@x.test")), "250")
	time.Sleep(5 * time.Second)

	status.Store(http.StatusServiceUnavailable)
	f.setScript(script{"AUTH": "454 4.7.0 try later"})
	wantResults(t, send(t, tr, newAttempt(addr, "a@x.test")), "451d")
	f.setScript(nil)
	if _, err := tr.TestLogin(t.Context(), directory.Addr(addr)); err == nil || !strings.Contains(err.Error(), "503") {
		t.Errorf("TestLogin = %v, want the token server's failure", err)
	}
	wantResults(t, send(t, tr, newAttempt(addr, "a@x.test")), "250")
}

func TestNewTokenIsNotRetriedAfterSlowRejection(t *testing.T) {
	if testing.Short() {
		t.Skip("waits until another token may be requested")
	}
	t.Parallel()
	f := &fakeServer{tls: serverTLS(t), extensions: "AUTH XOAUTH2", script: script{"AUTH": "535 5.7.8 no"}}
	f.tls.VerifyConnection = func(tls.ConnectionState) error {
		time.Sleep(5 * time.Second)
		return nil
	}
	tr := transportWithToken(t, func() int { return http.StatusOK })
	if _, err := tr.TestLogin(t.Context(), directory.Addr("smtp://"+f.listen(t))); err == nil || len(f.loginsReceived()) != 1 {
		t.Errorf("got %v after logins %q, want one failure", err, f.loginsReceived())
	}
}

func TestOnlyRejectionsLast(t *testing.T) {
	for name, tt := range map[string]struct {
		tokenStatus int
		auth        string
		lasts       bool
	}{
		"535":               {http.StatusOK, "535 5.7.8 no", true},
		"454":               {http.StatusOK, "454 4.7.0 try later", false},
		"dropped":           {http.StatusOK, hangUp, false},
		"wrong secret":      {http.StatusUnauthorized, "", true},
		"token server down": {http.StatusServiceUnavailable, "", false},
	} {
		t.Run(name, func(t *testing.T) {
			f := &fakeServer{tls: serverTLS(t), extensions: "AUTH XOAUTH2", script: script{"AUTH": tt.auth}}
			tr, addr := transportWithToken(t, func() int { return tt.tokenStatus }), "smtp://"+f.listen(t)
			first, second := tr.CanLogIn(t.Context(), directory.Addr(addr)), tr.CanLogIn(t.Context(), directory.Addr(addr))
			if first || second || tr.LoginFailure(directory.Addr(addr)) == nil || f.connections() > 1 {
				t.Errorf("the failure wasn't remembered: got %d connections", f.connections())
			}

			f.setScript(nil)
			for key, stored := range tr.logins.Range {
				last := stored.(loginRecord)
				last.at = last.at.Add(-loginTTL)
				tr.logins.Store(key, last)
			}
			if err := tr.LoginFailure(directory.Addr(addr)); (err != nil) != tt.lasts {
				t.Errorf("a minute later: LoginFailure = %v", err)
			}
			if tt.tokenStatus == http.StatusOK && tr.CanLogIn(t.Context(), directory.Addr(addr)) == tt.lasts {
				t.Errorf("a minute later: CanLogIn = %t", !tt.lasts)
			}
		})
	}
}

func TestCanceledLoginIsNotRecorded(t *testing.T) {
	ctx, cancel := context.WithCancel(t.Context())
	tr := transportWithToken(t, func() int {
		cancel()
		return http.StatusOK
	})
	const addr = "smtp://127.0.0.1:1"
	tr.Deliver(ctx, newAttempt(addr, "a@x.test"))
	if err := tr.LoginFailure(addr); err != nil || ctx.Err() == nil {
		t.Errorf("LoginFailure = %v, with context error %v", err, ctx.Err())
	}
}

func TestNewCertificateClearsLoginFailure(t *testing.T) {
	f := &fakeServer{tls: serverTLS(t), extensions: "AUTH PLAIN", script: script{"AUTH": "535 5.7.8 no"}}
	old := serverTLS(t).Certificates[0]
	c := Credential{User: "ann", Password: "p", Certificate: &old}
	tr, addr := transportWithLogin(t, &c), "smtp://"+f.listen(t)
	tr.CanLogIn(t.Context(), directory.Addr(addr))

	reloaded := old
	c.Certificate = &reloaded
	if tr.LoginFailure(directory.Addr(addr)) == nil {
		t.Error("reloading the same certificate cleared the failure")
	}
	c.Certificate = &serverTLS(t).Certificates[0]
	if err := tr.LoginFailure(directory.Addr(addr)); err != nil {
		t.Errorf("the failure outlasted the certificate: %v", err)
	}
}

func TestProbeWithoutCredential(t *testing.T) {
	config := serverTLS(t)
	config.ClientAuth = tls.RequireAnyClientCert
	listener, err := tls.Listen("tcp", "127.0.0.1:0", config)
	if err != nil {
		t.Fatal(err)
	}
	new(fakeServer).serve(t, listener)
	older := config.Clone() // rejects us during the handshake, rather than after it
	older.MaxVersion = tls.VersionTLS12
	closing := &fakeServer{tls: config, script: script{"connect": "421 4.3.2 shutting down"}}
	closingTLS, err := tls.Listen("tcp", "127.0.0.1:0", serverTLS(t))
	if err != nil {
		t.Fatal(err)
	}
	(&fakeServer{script: closing.script}).serve(t, closingTLS)

	tr := transportWithLogin(t, &Credential{})
	tr.Credential = func(string, string) (Credential, error) { return Credential{}, errors.New("expired") }
	for addr, isHealthy := range map[string]bool{
		"lmtp://" + (&fakeServer{tls: config}).listen(t): true,
		"lmtps://" + listener.Addr().String():            true,
		"lmtps://" + new(fakeServer).listenTLS(t, older): true,
		"lmtp://" + closing.listen(t):                    false,
		"lmtps://" + closingTLS.Addr().String():          false,
		"lmtps://" + closing.listen(t):                   false, // doesn't speak TLS
		"lmtps://127.0.0.1:1":                            false,
	} {
		if err := tr.Probe(t.Context(), directory.Addr(addr)); (err == nil) != isHealthy {
			t.Errorf("%s: got %v", addr, err)
		}
	}
}
