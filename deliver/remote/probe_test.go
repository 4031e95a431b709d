package remote

import (
	"context"
	"net"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"mailraft/internal/directory"
)

func TestProbe(t *testing.T) {
	for name, c := range map[string]struct {
		script script
		ok     bool
	}{
		"ready":                       {script{}, true},
		"no greeting":                 {script{"connect": hangUp}, false},
		"temporary refusal to greet":  {script{"connect": "421 4.3.2 later"}, false},
		"permanent refusal to greet":  {script{"connect": "554 5.3.2 no service"}, false},
		"connection lost after hello": {script{"LHLO": hangUp, "EHLO": hangUp}, false},
		"hello refused":               {script{"LHLO": "421 4.3.2 later", "EHLO": "421 4.3.2 later"}, false},
		"mail would be deferred":      {script{"MAIL": "451 4.3.0 later"}, true},
		"STARTTLS does not work":      {script{"STARTTLS": "454 4.7.0 not now"}, true},
	} {
		for _, scheme := range []string{"lmtp", "smtp"} {
			t.Run(name+"/"+scheme, func(t *testing.T) {
				f := &fakeServer{script: c.script, lmtp: scheme == "lmtp", tls: serverTLS(t)}
				addr := scheme + "://" + f.listen(t)
				err := newTransport(t).Probe(t.Context(), directory.Addr(addr))
				if (err == nil) != c.ok {
					t.Errorf("error %v, want success: %t", err, c.ok)
				}
				if err != nil && !strings.Contains(err.Error(), addr) {
					t.Errorf("the error does not contain the address: %v", err)
				}
				hello := map[string]string{"lmtp": "LHLO", "smtp": "EHLO"}[scheme] + " m1.example.test"
				if got := f.commandsReceived(); c.ok && !slices.Equal(got, []string{hello}) {
					t.Errorf("commands %q", got)
				}
			})
		}
	}
}

func TestProbeVerifiesCertificate(t *testing.T) {
	config := serverTLS(t)
	f := &fakeServer{lmtp: true}
	addr := "lmtps://" + f.listenTLS(t, config)
	tr := newTransport(t)
	tr.Hop = trust(serverTLS(t))
	if err := tr.Probe(t.Context(), directory.Addr(addr)); err == nil {
		t.Error("a certificate from an unknown issuer was accepted")
	}
	tr.Hop = trust(config)
	if err := tr.Probe(t.Context(), directory.Addr(addr)); err != nil {
		t.Error(err)
	}
}

func TestProbeWithoutServer(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	closed := l.Addr().String()
	l.Close()
	for _, addr := range []string{"lmtp://" + closed, "lmtp:///nowhere/lmtp.sock", "smtp://"} {
		if err := newTransport(t).Probe(t.Context(), directory.Addr(addr)); err == nil {
			t.Errorf("the probe of %s succeeded, want an error", addr)
		}
	}
}

func TestProbeStopsWhenContextIsDone(t *testing.T) {
	for silentAfter, ok := range map[string]bool{"connect": false, "EHLO": false} {
		synctest.Test(t, func(t *testing.T) {
			tr := pipeTransport(&fakeServer{script: script{silentAfter: staySilent}})
			defer tr.Close()
			ctx, cancel := context.WithTimeout(t.Context(), 3*time.Second)
			defer cancel()
			begin := time.Now()
			if err := tr.Probe(ctx, "smtp://mx.example:25"); (err == nil) != ok {
				t.Errorf("silent after %s: error %v, want success: %t", silentAfter, err, ok)
			}
			if took := time.Since(begin); took > 3*time.Second {
				t.Errorf("silent after %s: %v", silentAfter, took)
			}
		})
	}
}

// Probes avoid reconnecting because Dovecot logs two lines per connection.
func TestProbesOpenOneConnectionAMinute(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := &fakeServer{lmtp: true}
		tr := pipeTransport(f)
		defer tr.Close()
		for range 600 {
			if err := tr.Probe(t.Context(), "lmtp://mbx.example"); err != nil {
				t.Fatal(err)
			}
			time.Sleep(time.Second)
		}
		f.wantConnections(t, 10)
	})
}

func TestNextProbeDetectsFailure(t *testing.T) {
	const addr, refusal = "lmtp://mbx.example", "421 4.3.2 later"
	for name, c := range map[string]struct {
		script   script
		delivers bool
		ok       bool
	}{
		"hangs":                        {script: script{"connect": staySilent, "NOOP": staySilent}},
		"dead":                         {script: script{"connect": hangUp, "NOOP": hangUp}},
		"restarted":                    {script: script{"NOOP": hangUp}, ok: true},
		"knows no NOOP":                {script: script{"NOOP": "502 5.5.1 unknown"}, ok: true},
		"refuses connections, idle":    {script: script{"connect": refusal}, ok: true},
		"refuses a delivery":           {script: script{"connect": refusal}, delivers: true},
		"does not greet to a delivery": {script: script{"connect": staySilent}, delivers: true},
	} {
		synctest.Test(t, func(t *testing.T) {
			f := &fakeServer{lmtp: true}
			tr := pipeTransport(f)
			defer tr.Close()
			probe := func() error {
				ctx, cancel := context.WithTimeout(t.Context(), 2*time.Second)
				defer cancel()
				return tr.Probe(ctx, addr)
			}
			if err := probe(); err != nil {
				t.Fatal(err)
			}
			f.setScript(c.script)
			if c.delivers {
				go tr.Deliver(t.Context(), newAttempt(addr, "a@x.test"))
			}
			time.Sleep(2 * time.Second)
			if err := probe(); (err == nil) != c.ok {
				t.Errorf("%s: error %v, want success: %t", name, err, c.ok)
			}
		})
	}
}
