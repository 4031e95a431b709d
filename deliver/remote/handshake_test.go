package remote

import (
	"bufio"
	"context"
	"crypto/rand"
	"crypto/rsa"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/binary"
	"encoding/pem"
	"fmt"
	"io"
	"math/big"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"mailraft/internal/directory"
)

// firewall sits between a transport and a server, and drops large ClientHellos.
type firewall struct {
	maxHello int
	failure  error // what the client then reads; if nil, the connection hangs
	dropped  atomic.Int32
}

// transport returns a transport that reaches f in memory, with the given settings.
func (w *firewall) transport(t *testing.T, f *fakeServer, h directory.NextHop) *Transport {
	tr := transportWith(t, h)
	tr.MaxMessages = 1
	tr.Credential = func(string, string) (Credential, error) { return Credential{User: "ann", Password: "s3cret"}, nil }
	tr.Dial = func(_ context.Context, _, addr string) (net.Conn, error) {
		client, server := net.Pipe()
		if _, port, _ := net.SplitHostPort(addr); port == "465" {
			server = tls.Server(server, f.tls)
		}
		go f.serveConnection(server)
		return &filteredConn{Conn: pipe{client}, firewall: w}, nil
	}
	return tr
}

type filteredConn struct {
	net.Conn
	firewall *firewall
	err      error
}

func (c *filteredConn) Write(b []byte) (int, error) {
	const handshakeRecord = 22
	if b[0] == handshakeRecord && int(binary.BigEndian.Uint16(b[3:])) > c.firewall.maxHello {
		c.firewall.dropped.Add(1)
		c.err = c.firewall.failure
		return len(b), nil
	}
	return c.Conn.Write(b)
}

func (c *filteredConn) Read(b []byte) (int, error) {
	if c.err != nil {
		return 0, c.err
	}
	return c.Conn.Read(b)
}

func TestLargeClientHelloIsDropped(t *testing.T) {
	uses := map[string]func(context.Context, *Transport, string) error{
		"delivery": func(ctx context.Context, tr *Transport, addr string) error {
			if r := tr.Deliver(ctx, newAttempt(addr, "a@x.test"))[0]; r.Reply.Code != 250 || !strings.HasPrefix(r.TLS, "TLSv1.3") {
				return fmt.Errorf("got %+v", r)
			}
			return nil
		},
		"probe": func(ctx context.Context, tr *Transport, addr string) error {
			return tr.Probe(ctx, directory.Addr(addr))
		},
		"callout": func(ctx context.Context, tr *Transport, addr string) error {
			_, err := tr.VerifyRecipient(ctx, directory.Addr(addr), "a@x.test")
			return err
		},
	}
	for how, failure := range map[string]error{"reset": syscall.ECONNRESET, "close": io.EOF, "hang": nil} {
		for _, c := range []struct {
			scheme string
			hop    directory.NextHop
		}{
			{"smtp", directory.NextHop{TLS: directory.TLSMay}},
			{"smtp", directory.NextHop{TLS: directory.TLSRequired}},
			{"smtp", directory.NextHop{TLS: directory.TLSVerified, Credential: "isp"}},
			{"smtps", directory.NextHop{TLS: directory.TLSRequired, Credential: "isp"}},
			{"smtps", directory.NextHop{TLS: directory.TLSVerified}},
		} {
			for name, use := range uses {
				t.Run(fmt.Sprint(how, "/", c.scheme, "/", c.hop.TLS, "/", name), func(t *testing.T) {
					synctest.Test(t, func(t *testing.T) {
						f, hop := &fakeServer{tls: serverTLS(t), extensions: "AUTH PLAIN"}, c.hop
						if hop.TLS == directory.TLSVerified {
							hop.CA = trust(f.tls)("").CA
						}
						w := &firewall{maxHello: 512, failure: failure}
						tr := w.transport(t, f, hop)
						for range 3 {
							ctx, cancel := context.WithTimeout(t.Context(), 2*time.Second) // the shortest for a probe
							if err := use(ctx, tr, c.scheme+"://127.0.0.1"); err != nil {
								t.Error(err)
							}
							cancel()
							time.Sleep(probeSessionTTL)
						}
						if got := w.dropped.Load(); got > 1 {
							t.Errorf("sent %d large ClientHellos, want at most 1", got)
						}
					})
				})
			}
		}
	}
}

func TestHandshakeAlwaysHangs(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f, w := &fakeServer{tls: serverTLS(t), lmtp: true}, &firewall{}
		tr := w.transport(t, f, directory.NextHop{TLS: directory.TLSMay})
		deliver := func() bool {
			results := tr.Deliver(t.Context(), newAttempt("lmtp://mbx.test", "a@x.test"))
			wantResults(t, results, "250")
			return results[0].Encrypted
		}
		if first, second := deliver(), deliver(); first || second || w.dropped.Load() != 2 {
			t.Errorf("%d handshakes hung, want 2 and then plaintext", w.dropped.Load())
		}

		tr.Hop = transportWith(t, directory.NextHop{TLS: directory.TLSRequired}).Hop
		wantResults(t, tr.Deliver(t.Context(), newAttempt("lmtp://mbx.test", "a@x.test")), "451d")

		tr.Hop = transportWith(t, directory.NextHop{TLS: directory.TLSMay}).Hop
		w.maxHello = 1 << 14
		time.Sleep(tlsHangsTTL)
		if !deliver() {
			t.Error("TLS wasn't tried again")
		}
	})
}

func TestSlowHandshakeFailsOneProbeAtMost(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := &fakeServer{tls: serverTLS(t)}
		f.tls.GetConfigForClient = func(*tls.ClientHelloInfo) (*tls.Config, error) {
			time.Sleep(8 * time.Second)
			return nil, nil
		}
		tr := (&firewall{maxHello: 1 << 14}).transport(t, f, directory.NextHop{TLS: directory.TLSRequired})
		var err error
		for range 2 {
			ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
			err = tr.Probe(ctx, "smtp://mbx.test")
			cancel()
		}
		if err != nil {
			t.Error(err)
		}
	})
}

var testRSAKey = sync.OnceValue(func() *rsa.PrivateKey {
	key, _ := rsa.GenerateKey(rand.Reader, 2048)
	return key
})

// issue completes template and signs it, with its own key if issuer is nil.
func issue(t *testing.T, template x509.Certificate, issuer *tls.Config) *tls.Config {
	t.Helper()
	key := testRSAKey()
	template.SerialNumber = big.NewInt(0x7f)
	if template.NotAfter.IsZero() {
		template.NotAfter = time.Now().Add(time.Hour)
	}
	parent, signer := &template, any(key)
	if issuer != nil {
		parent, signer = issuer.Certificates[0].Leaf, issuer.Certificates[0].PrivateKey
	}

	der, err := x509.CreateCertificate(rand.Reader, &template, parent, key.Public(), signer)
	if err != nil {
		t.Fatal(err)
	}
	leaf, err := x509.ParseCertificate(der)
	if err != nil {
		t.Fatal(err)
	}
	return &tls.Config{Certificates: []tls.Certificate{{Certificate: [][]byte{der}, PrivateKey: key, Leaf: leaf}}}
}

func TestOldServers(t *testing.T) {
	for name, c := range map[string]struct {
		version                   uint16
		suite                     uint16
		required, login, verified string
	}{
		"RSA key exchange": {tls.VersionTLS12, tls.TLS_RSA_WITH_AES_256_GCM_SHA384, "250", "250", "250"},
		"CBC with SHA-256": {tls.VersionTLS12, tls.TLS_ECDHE_RSA_WITH_AES_128_CBC_SHA256, "250", "250", "250"},
		"TLS 1.1":          {tls.VersionTLS11, tls.TLS_ECDHE_RSA_WITH_AES_128_CBC_SHA, "250", "250", "451d"},
		"TLS 1.0":          {tls.VersionTLS10, tls.TLS_RSA_WITH_AES_128_CBC_SHA, "250", "250", "451d"},
		"3DES":             {tls.VersionTLS12, tls.TLS_RSA_WITH_3DES_EDE_CBC_SHA, "250", "451d", "451d"},
		"RC4":              {tls.VersionTLS12, tls.TLS_RSA_WITH_RC4_128_SHA, "451d", "451d", "451d"},
	} {
		t.Run(name, func(t *testing.T) {
			config := issue(t, x509.Certificate{DNSNames: []string{"mail.test"}}, nil)
			config.MinVersion, config.MaxVersion, config.CipherSuites = c.version, c.version, []uint16{c.suite}
			addr := "smtp://" + (&fakeServer{tls: config, extensions: "AUTH PLAIN"}).listen(t)

			verified := transportWith(t, directory.NextHop{CA: trust(config)("").CA, TLSName: "mail.test"})
			wantResults(t, send(t, verified, newAttempt(addr, "a@x.test")), c.verified)
			wantResults(t, send(t, transportWithLogin(t, &Credential{User: "ann"}), newAttempt(addr, "a@x.test")), c.login)
			wantResults(t, send(t, transportWith(t, directory.NextHop{TLS: directory.TLSRequired}), newAttempt(addr, "a@x.test")), c.required)

			results := send(t, newTransport(t), newAttempt(addr, "a@x.test"))
			wantResults(t, results, "250")
			if want := c.required == "250"; results[0].Encrypted != want {
				t.Errorf("opportunistic TLS: got %q", results[0].TLS)
			}
		})
	}
}

func TestCertificateVerification(t *testing.T) {
	ca, name, names := serverTLS(t), pkix.Name{CommonName: "Mail.test"}, []string{"mail.test"}
	intermediate := issue(t, x509.Certificate{Subject: pkix.Name{CommonName: "CA"}, IsCA: true, BasicConstraintsValid: true}, ca)
	chain := issue(t, x509.Certificate{DNSNames: names}, intermediate)
	chain.Certificates[0].Certificate = append(chain.Certificates[0].Certificate, intermediate.Certificates[0].Leaf.Raw)

	// crypto/x509 won't create this. The signature of a trusted certificate isn't checked.
	negative := issue(t, x509.Certificate{DNSNames: names}, nil)
	der := negative.Certificates[0].Certificate[0]
	der[strings.Index(string(der), "\x02\x01\x7f")+2] = 0x80

	clientOnly := x509.Certificate{DNSNames: names, ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth}}
	for title, c := range map[string]struct {
		server, trusted *tls.Config // trusted defaults to server
		want            string
	}{
		"intermediate":           {chain, ca, "250"},
		"negative serial number": {negative, nil, "250"},
		"pinned, CN only":        {issue(t, x509.Certificate{Subject: name}, nil), nil, "250"},
		"issued, pinned, CN":     {issue(t, x509.Certificate{Subject: name}, ca), nil, "250"},
		"issued, CN only":        {issue(t, x509.Certificate{Subject: name}, ca), ca, "451d"},
		"untrusted, CN only":     {issue(t, x509.Certificate{Subject: name}, nil), ca, "451d"},
		"pinned, other CN":       {issue(t, x509.Certificate{Subject: pkix.Name{CommonName: "x.test"}}, nil), nil, "451d"},
		"pinned, other SAN":      {issue(t, x509.Certificate{Subject: name, DNSNames: []string{"x.test"}}, nil), nil, "451d"},
		"pinned, expired":        {issue(t, x509.Certificate{Subject: name, NotAfter: time.Unix(1e9, 0)}, nil), nil, "451d"},
		"client certificate":     {issue(t, clientOnly, ca), ca, "451d"},
	} {
		for _, host := range []string{"mail.test", "mail.test."} {
			t.Run(title+"/"+host, func(t *testing.T) {
				f, tr := &fakeServer{tls: c.server}, newTransport(t)
				addr := f.listen(t)
				tr.Dial = func(context.Context, string, string) (net.Conn, error) { return net.Dial("tcp", addr) }
				tr.Hop = trust(c.server)
				if c.trusted != nil {
					tr.Hop = trust(c.trusted)
				}
				wantResults(t, send(t, tr, newAttempt("smtp://"+host, "a@x.test")), c.want)
				f.wantConnections(t, 1)
			})
		}
	}
}

func TestCompatibleHelloStillVerifies(t *testing.T) {
	config := issue(t, x509.Certificate{IPAddresses: []net.IP{net.IPv4(127, 0, 0, 1)}}, nil)
	config.MaxVersion, config.CipherSuites = tls.VersionTLS12, []uint16{tls.TLS_RSA_WITH_AES_128_GCM_SHA256}
	for _, ca := range []string{"", trust(serverTLS(t))("").CA} {
		f := &fakeServer{tls: config}
		results := send(t, transportWith(t, directory.NextHop{TLS: directory.TLSVerified, CA: ca}), newAttempt("smtp://"+f.listen(t), "a@x.test"))
		if wantResults(t, results, "451d"); !strings.Contains(results[0].Reply.Text, "failed to verify") {
			t.Errorf("got %s, want the certificate to be blamed", results[0].Reply.Text)
		}
	}
}

// A Go server can't ask for renegotiation, so this test uses OpenSSL's.
func TestRenegotiation(t *testing.T) {
	cert := issue(t, x509.Certificate{}, nil).Certificates[0]
	file := filepath.Join(t.TempDir(), "server.pem")
	text := pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: cert.Certificate[0]})
	text = append(text, pem.EncodeToMemory(&pem.Block{Type: "RSA PRIVATE KEY", Bytes: x509.MarshalPKCS1PrivateKey(testRSAKey())})...)
	if err := os.WriteFile(file, text, 0o600); err != nil {
		t.Fatal(err)
	}

	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	server := exec.CommandContext(ctx, "openssl", "s_server", "-accept", "127.0.0.1:0", "-cert", file, "-tls1_2", "-naccept", "1", "-state")
	in, _ := server.StdinPipe()
	out, _ := server.StdoutPipe()
	server.Stderr = server.Stdout
	if err := server.Start(); err != nil {
		t.Skip(err)
	}
	defer func() { cancel(); _ = server.Wait() }()
	lines := bufio.NewScanner(out)
	await := func(prefix string) string {
		for lines.Scan() {
			if rest, ok := strings.CutPrefix(lines.Text(), prefix); ok {
				return rest
			}
		}
		return ""
	}
	addr := await("ACCEPT ")
	if addr == "" {
		t.Skip("this openssl doesn't report its port")
	}

	go func() {
		await("CIPHER is")
		fmt.Fprint(in, "r\n") // asks for renegotiation
		await("SSL_accept:SSLv3/TLS write finished")
		fmt.Fprint(in, "220 ready\r\n")
		await("EHLO")
		fmt.Fprint(in, "250 hello\r\n")
	}()
	if err := transportWith(t, directory.NextHop{TLS: directory.TLSRequired}).Probe(ctx, directory.Addr("smtps://"+addr)); err != nil {
		t.Error(err)
	}
}
