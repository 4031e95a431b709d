package remote

import (
	"crypto/tls"
	"encoding/base64"
	"encoding/pem"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"testing"
	"testing/synctest"

	"mailraft/internal/directory"
)

// transportWith returns a transport that uses the same settings for all addresses.
func transportWith(t *testing.T, h directory.NextHop) *Transport {
	tr := newTransport(t)
	tr.Hop = func(addr directory.Addr) directory.NextHop {
		h.Address = addr
		if err := h.Validate(); err != nil {
			t.Error(err)
		}
		return h
	}
	return tr
}

func TestTLSPolicies(t *testing.T) {
	config := serverTLS(t)
	certificate := func(c *tls.Config) string {
		return string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: c.Certificates[0].Certificate[0]}))
	}
	own, other := certificate(config), certificate(serverTLS(t))
	refuses := script{"STARTTLS": "454 4.7.0 not now"}
	twoLines := script{"STARTTLS": "220-wait\r\n220 go"}
	for _, c := range []struct {
		name      string
		hop       directory.NextHop
		offer     *tls.Config
		script    script
		want      string
		encrypted bool
	}{
		{"off", directory.NextHop{TLS: directory.TLSOff}, config, nil, "250", false},
		{"may", directory.NextHop{TLS: directory.TLSMay}, config, nil, "250", true},
		{"may, not offered", directory.NextHop{TLS: directory.TLSMay}, nil, nil, "250", false},
		{"may, refused", directory.NextHop{TLS: directory.TLSMay}, config, refuses, "250", false},
		{"required", directory.NextHop{TLS: directory.TLSRequired}, config, nil, "250", true},
		{"required, not offered", directory.NextHop{TLS: directory.TLSRequired}, nil, nil, "451d", false},
		{"required, refused", directory.NextHop{TLS: directory.TLSRequired}, config, refuses, "451d", false},
		{"required, reply of two lines", directory.NextHop{TLS: directory.TLSRequired}, config, twoLines, "250", true},
		{"verified, unknown issuer", directory.NextHop{TLS: directory.TLSVerified}, config, nil, "451d", false},
		{"verified by its CA", directory.NextHop{TLS: directory.TLSVerified, CA: own}, config, nil, "250", true},
		{"verified by another CA", directory.NextHop{TLS: directory.TLSVerified, CA: other}, config, nil, "451d", false},
		{"verified for another name", directory.NextHop{CA: own, TLSName: "mail.example"}, config, nil, "451d", false},
		{"invalid CA certificate", directory.NextHop{CA: "-----BEGIN CERTIFICATE-----"}, config, nil, "451d", false},
	} {
		for _, scheme := range []string{"smtp", "lmtp"} {
			t.Run(scheme+"/"+c.name, func(t *testing.T) {
				f := &fakeServer{tls: c.offer, script: c.script, lmtp: scheme == "lmtp"}
				wantResults(t, send(t, transportWith(t, c.hop), newAttempt(scheme+"://"+f.listen(t), "a@x.test")), c.want)
				if c.want != "250" {
					f.wantMessages(t, 0)
				} else if got := f.messages()[0].encrypted; got != c.encrypted {
					t.Errorf("encrypted: %t, want %t", got, c.encrypted)
				}
			})
		}
	}
}

func TestResultDescribesTLS(t *testing.T) {
	for name, c := range map[string]struct {
		hop    directory.NextHop
		offer  *tls.Config
		script script
		want   string
	}{
		"encrypted":      {directory.NextHop{}, serverTLS(t), nil, "TLSv1.3 TLS_"},
		"turned off":     {directory.NextHop{TLS: directory.TLSOff}, serverTLS(t), nil, "no TLS: off"},
		"not offered":    {directory.NextHop{}, nil, nil, "no TLS: not offered"},
		"refused":        {directory.NextHop{}, serverTLS(t), script{"STARTTLS": "454 4.7.0 not now"}, "no TLS: STARTTLS failed: 454 4.7.0 not now"},
		"no common TLS":  {directory.NextHop{}, &tls.Config{MaxVersion: tls.VersionTLS11}, nil, "no TLS: STARTTLS failed: "},
		"MAIL refused":   {directory.NextHop{}, serverTLS(t), script{"MAIL": "550 5.7.1 no"}, "TLSv1.3 TLS_"},
		"no reply to it": {directory.NextHop{}, serverTLS(t), script{"DOT": hangUp}, "TLSv1.3 TLS_"},
	} {
		t.Run(name, func(t *testing.T) {
			f := &fakeServer{tls: c.offer, script: c.script}
			answers := send(t, transportWith(t, c.hop), newAttempt("smtp://"+f.listen(t), "a@x.test"))
			if got := answers[0].TLS; !strings.HasPrefix(got, c.want) {
				t.Errorf("TLS %q, want %q", got, c.want)
			}
		})
	}
}

func TestLMTPIsEncryptedBetweenHosts(t *testing.T) {
	for addr, want := range map[string]bool{"lmtp://mbx.test": true, "lmtp://127.0.0.1": false, "lmtp:///run/lmtp": false} {
		synctest.Test(t, func(t *testing.T) {
			tr := pipeTransport(&fakeServer{tls: serverTLS(t), lmtp: true})
			defer tr.Close()
			results := send(t, tr, newAttempt(addr, "a@x.test"))
			if wantResults(t, results, "250"); results[0].Encrypted != want {
				t.Errorf("%s: got %q", addr, results[0].TLS)
			}
		})
	}
}

func TestHostNameAfterSTARTTLS(t *testing.T) {
	f := &fakeServer{tls: serverTLS(t)}
	send(t, newTransport(t), newAttempt("smtp://"+f.listen(t), "a@x.test"))
	commands := f.commandsReceived()
	if want := []string{"EHLO m1.example.test", "STARTTLS", "EHLO m1.example.test"}; !slices.Equal(commands[:3], want) {
		t.Errorf("commands %q, want %q", commands[:3], want)
	}
}

func TestImplicitTLS(t *testing.T) {
	config := serverTLS(t)
	for want, trusted := range map[string]*tls.Config{"250": config, "451d": serverTLS(t)} {
		f := &fakeServer{lmtp: true}
		tr := newTransport(t)
		tr.Hop = trust(trusted)
		wantResults(t, send(t, tr, newAttempt("lmtps://"+f.listenTLS(t, config), "a@x.test")), want)
	}
}

func (f *fakeServer) listenTLS(t *testing.T, config *tls.Config) string {
	t.Helper()
	l, err := tls.Listen("tcp", "127.0.0.1:0", config)
	if err != nil {
		t.Fatal(err)
	}
	f.serve(t, l)
	return l.Addr().String()
}

func TestIdleSessionIsNotUsedAfterSettingsChange(t *testing.T) {
	f := &fakeServer{tls: serverTLS(t)}
	h := directory.NextHop{TLS: directory.TLSOff}
	tr := newTransport(t)
	tr.Hop = func(addr directory.Addr) directory.NextHop { h.Address = addr; return h }
	a := newAttempt("smtp://"+f.listen(t), "a@x.test")
	send(t, tr, a)
	h.TLS = directory.TLSRequired
	send(t, tr, a)
	f.wantMessages(t, 2)
	if !f.messages()[1].encrypted {
		t.Error("the second message was sent without TLS")
	}
}

func TestLogin(t *testing.T) {
	config := serverTLS(t)
	encode := func(s string) string { return base64.StdEncoding.EncodeToString([]byte(s)) }
	plain := "PLAIN " + encode("\x00isp-user\x00s3cret")
	for _, c := range []struct {
		name, extensions string
		offer            *tls.Config
		script           script
		credentialErr    error
		want             string
		login            string // words after AUTH
	}{
		{"PLAIN", "AUTH LOGIN PLAIN", config, nil, nil, "250", plain},
		{"LOGIN", "AUTH LOGIN", config, nil, nil, "250", "LOGIN " + encode("isp-user") + " " + encode("s3cret")},
		{"no common mechanism", "AUTH GSSAPI", config, nil, nil, "451d", ""},
		{"no TLS", "AUTH PLAIN", nil, nil, nil, "451d", ""},
		{"refused", "AUTH PLAIN", config, script{"AUTH": "535 5.7.8 no"}, nil, "451d", plain},
		{"no password file", "AUTH PLAIN", config, nil, errors.New("no such file"), "451d", ""},
	} {
		t.Run(c.name, func(t *testing.T) {
			f := &fakeServer{tls: c.offer, extensions: c.extensions, script: c.script}
			tr := transportWith(t, directory.NextHop{Credential: "isp", TLS: directory.TLSRequired})
			server := f.listen(t)
			tr.Credential = func(name, addr string) (Credential, error) {
				if addr != server {
					t.Errorf("the credential was requested for %s, want %s", addr, server)
				}
				if name != "isp" {
					t.Errorf("credential %q was requested", name)
				}
				return Credential{User: "isp-user", Password: "s3cret"}, c.credentialErr
			}
			answers := send(t, tr, newAttempt("smtp://"+server, "a@x.test"))
			wantResults(t, answers, c.want)
			if got := strings.Join(f.logins, ","); got != c.login {
				t.Errorf("login %q, want %q", got, c.login)
			}
			if reply := answers[0].Reply.String(); strings.Contains(reply, "s3cret") || strings.Contains(reply, plain) {
				t.Errorf("the reply contains the password: %s", reply)
			}
		})
	}
}

func TestLoginWithToken(t *testing.T) {
	config := serverTLS(t)
	login := "XOAUTH2 " + base64.StdEncoding.EncodeToString([]byte("user=ann\x01auth=Bearer t0ken\x01\x01"))
	for name, c := range map[string]struct {
		extensions   string
		script       script
		reply, login string
	}{
		"accepted":    {"AUTH PLAIN XOAUTH2", nil, "250", login},
		"not offered": {"AUTH PLAIN LOGIN", nil, "451 4.7.0", ""},
		// The empty key is the reply to the empty line.
		"expired": {"AUTH XOAUTH2", script{"AUTH": "334 e30=", "": "535 5.7.8 expired"}, "535 5.7.8 expired", login},
	} {
		t.Run(name, func(t *testing.T) {
			f := &fakeServer{tls: config, extensions: c.extensions, script: c.script}
			tr := transportWith(t, directory.NextHop{Credential: "cloud", TLS: directory.TLSRequired})
			tr.Credential = func(string, string) (Credential, error) {
				return Credential{User: "ann", Password: "t0ken", IsToken: true}, nil
			}
			reply := send(t, tr, newAttempt("smtp://"+f.listen(t), "a@x.test"))[0].Reply
			if reply.Permanent() || !strings.Contains(reply.String(), c.reply) {
				t.Errorf("got reply %s, want one that contains %q and doesn't bounce the mail", reply.String(), c.reply)
			}
			if got := strings.Join(f.logins, ","); got != c.login {
				t.Errorf("login %q, want %q", got, c.login)
			}
		})
	}
}

func TestCredentialIsPrintedWithoutPassword(t *testing.T) {
	c := Credential{User: "isp-user", Password: "s3cret"}
	for _, s := range []string{fmt.Sprintf("%v", c), fmt.Sprintf("%+v", c), fmt.Sprintf("%#v", c)} {
		if strings.Contains(s, "s3cret") {
			t.Errorf("password in %q", s)
		}
	}
}

// The mail is deferred because the administrator can fix the settings. The
// server isn't down, since it may only be refusing this sender.
func TestMailIsDeferredIfServerRequiresLogin(t *testing.T) {
	for step, want := range map[string]string{"MAIL": "451 451", "RCPT a@x.test": "451 250", "DATA": "451 451"} {
		f := &fakeServer{script: script{step: "530 5.7.0 authentication required"}}
		wantResults(t, send(t, newTransport(t), newRelayAttempt("smtp://"+f.listen(t), "a@x.test", "b@x.test")), want)
	}
}

func TestUnixSocket(t *testing.T) {
	path := filepath.Join(t.TempDir(), "lmtp")
	l, err := net.Listen("unix", path)
	if err != nil {
		t.Fatal(err)
	}
	f := &fakeServer{lmtp: true}
	f.serve(t, l)
	answers := send(t, newTransport(t), newAttempt("lmtp://"+path, "a@x.test"))
	wantResults(t, answers, "250")
	if answers[0].Remote != path {
		t.Errorf("server %q, want %q", answers[0].Remote, path)
	}
}

func TestSourceAddress(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	from := make(chan string, 1)
	go func() {
		c, err := l.Accept()
		if err != nil {
			from <- err.Error()
			return
		}
		host, _, _ := net.SplitHostPort(c.RemoteAddr().String())
		c.Close()
		from <- host
	}()
	tr := newTransport(t)
	tr.Source = []netip.Addr{netip.MustParseAddr("::1"), netip.MustParseAddr("127.0.0.77")}
	send(t, tr, newAttempt("smtp://"+l.Addr().String(), "a@x.test"))
	if got := <-from; got != "127.0.0.77" {
		t.Errorf("connection from %s", got)
	}
}

func TestParseTarget(t *testing.T) {
	for addr, want := range map[string]target{
		"lmtp://mx.example:2400":  {network: "tcp", addr: "mx.example:2400", host: "mx.example", lmtp: true},
		"lmtp://mx.example":       {network: "tcp", addr: "mx.example:24", host: "mx.example", lmtp: true},
		"smtp://[2001:db8::1]":    {network: "tcp", addr: "[2001:db8::1]:25", host: "2001:db8::1"},
		"smtps://mx.example/":     {network: "tcp", addr: "mx.example:465", host: "mx.example"},
		"SMTP://mx.example":       {network: "tcp", addr: "mx.example:25", host: "mx.example"},
		"lmtp:///run/lmtp.sock":   {network: "unix", addr: "/run/lmtp.sock", host: "/run/lmtp.sock", lmtp: true},
		"lmtps://mx.example:2401": {network: "tcp", addr: "mx.example:2401", host: "mx.example", lmtp: true},
	} {
		want.settings.Address = directory.Addr(addr)
		if got, err := parseTarget(directory.Addr(addr)); err != nil || !reflect.DeepEqual(got, want) {
			t.Errorf("%s: %+v, %v", addr, got, err)
		}
	}
	for _, addr := range []string{"", "lmtp:", "lmtp://", "smtp:///path", "http://x", "lmtp://u@x", "lmtp://x/path", "smtp://x?y", "maildir:/x", "smtp://x:port"} {
		if _, err := parseTarget(directory.Addr(addr)); err == nil {
			t.Errorf("%q was accepted, want an error", addr)
		}
	}
}

func TestRepliesDoNotRevealTheCredential(t *testing.T) {
	const password = "correct-horse-battery-staple"
	config := serverTLS(t)
	encode := func(s string) string { return base64.StdEncoding.EncodeToString([]byte(s)) }
	for mechanism, sent := range map[string]string{
		"PLAIN":   encode("\x00ann\x00" + password),
		"LOGIN":   encode(password),
		"XOAUTH2": encode("user=ann\x01auth=Bearer " + password + "\x01\x01"),
	} {
		for name, replies := range map[string]script{
			"quoted":               {"AUTH": "535 5.7.8 cannot accept <" + sent + ">"},
			"decoded":              {"AUTH": "535 5.7.8 " + password + " is wrong"},
			"cut":                  {"AUTH": "535 5.7.8 " + sent[:len(sent)-5] + "..."},
			"in two lines":         {"AUTH": "535-5.7.8 " + sent[:14] + "\r\n535 5.7.8 " + sent[14:]},
			"in upper case":        {"AUTH": "500 unknown command " + strings.ToUpper(sent)},
			"in an invalid reply":  {"AUTH": "what is " + sent},
			"in an unasked reply":  {"AUTH": "235 welcome\r\n500 what is " + sent},
			"in a later refusal":   {"RCPT a@x.test": "550 5.7.1 not allowed for " + sent},
			"in the final success": {"DOT": "250 2.0.0 queued for ann:" + password},
		} {
			t.Run(mechanism+" "+name, func(t *testing.T) {
				f := &fakeServer{tls: config, extensions: "AUTH " + mechanism, script: replies}
				tr := transportWith(t, directory.NextHop{Credential: "isp", TLS: directory.TLSRequired})
				tr.Credential = func(string, string) (Credential, error) {
					return Credential{User: "ann", Password: password, IsToken: mechanism == "XOAUTH2"}, nil
				}
				reply := send(t, tr, newAttempt("smtp://"+f.listen(t), "a@x.test"))[0].Reply.String()

				for _, secret := range []string{password, sent[14:30]} {
					if strings.Contains(strings.ToLower(reply), strings.ToLower(secret)) {
						t.Errorf("the reply contains %q: %s", secret, reply)
					}
				}
			})
		}
	}
}

// If a DSN showed which parts of an address were redacted, a sender could guess
// the password one character at a time.
func TestPartialPasswordIsNotRedactedAfterLogin(t *testing.T) {
	const refusal = "550 5.1.1 <correct-horse@x.test> is unknown"
	f := &fakeServer{tls: serverTLS(t), extensions: "AUTH PLAIN", script: script{"RCPT correct-horse@x.test": refusal}}
	tr := transportWith(t, directory.NextHop{Credential: "isp", TLS: directory.TLSRequired})
	tr.Credential = func(string, string) (Credential, error) {
		return Credential{User: "ann", Password: "correct-horse-battery-staple"}, nil
	}
	if got := send(t, tr, newAttempt("smtp://"+f.listen(t), "correct-horse@x.test"))[0].Reply.String(); got != refusal {
		t.Errorf("got %q, want %q", got, refusal)
	}
}
