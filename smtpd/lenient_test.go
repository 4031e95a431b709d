package smtpd

import (
	"bytes"
	"net"
	"net/netip"
	"strings"
	"testing"

	"github.com/hashicorp/go-hclog"

	"mailraft/internal/mail/reply"
)

const (
	deviceText   = "From: ups@b.example\r\n\r\n20 minutes left"
	deviceScript = hello + envelope + "DATA\r\n" + deviceText + "\r\n.\r\nQUIT\r\n"
)

var deviceNetwork = []netip.Prefix{netip.MustParsePrefix("192.0.2.0/24")}

// runDevice sends the writes through a load balancer, from the given address. It
// waits for a reply before each one, and returns the queued messages and the log.
func runDevice(t *testing.T, isLenient bool, address string, writes []string) ([]message, string) {
	t.Helper()
	q, log := &queue{}, &bytes.Buffer{}
	cfg := testConfig(q)
	cfg.Logger = hclog.New(&hclog.LoggerOptions{Output: log})
	proxies := []netip.Prefix{netip.MustParsePrefix("127.0.0.0/8")}
	s, addrs := serve(t, cfg, Listener{RelayNetworks: deviceNetwork, Lenient: isLenient, ProxyFrom: proxies})

	p := dialRaw(t, addrs[0])
	p.send("PROXY TCP4 " + address + " 192.0.2.25 1025 25\r\n" + writes[0])
	for _, text := range writes[1:] {
		p.reply()
		p.early = true
		p.send(text)
	}
	_ = p.Conn.(*net.TCPConn).CloseWrite() // the server may have hung up
	p.rest()
	s.Close()
	return q.take(), log.String()
}

func TestCarelessDevices(t *testing.T) {
	const mail, rcpt, data = "MAIL FROM:<a@b.example>\r\n", "RCPT TO:<c@example.org>\r\n", "DATA\r\n"
	for name, writes := range map[string][]string{
		"LF before the dot":    {"", hello, mail, rcpt, data, deviceText + "\n.\r\n"},
		"LF after the dot":     {"", hello, mail, rcpt, data, deviceText + "\r\n.\n"},
		"LF around the dot":    {"", hello, mail, rcpt, data, deviceText + "\n.\n"},
		"no HELO":              {"", mail, rcpt, data, deviceText + "\r\n.\r\n"},
		"only awaits greeting": {"", deviceScript},
		"never waits":          {deviceScript},
		"only LF":              {"", strings.ReplaceAll(deviceScript, "\r\n", "\n")},
		"CR CR LF":             {"", strings.ReplaceAll(deviceScript, "\r\n", "\r\r\n")},
		"BDAT with LF":         {"", hello, mail, rcpt, "BDAT 0\nBDAT 38 LAST\n" + deviceText},
	} {
		t.Run(name, func(t *testing.T) {
			if got, log := runDevice(t, true, "192.0.2.1", writes); len(got) != 1 || got[0].body != deviceText+"\r\n" {
				t.Errorf("lenient: got %+v; log:\n%s", got, log)
			}
			if got, log := runDevice(t, false, "192.0.2.1", writes); len(got) != 0 || !strings.Contains(log, "lenient-relay-networks") {
				t.Errorf("default: got %+v, want no message and a hint; log:\n%s", got, log)
			}
			if got, log := runDevice(t, true, "198.51.100.1", writes); len(got) != 0 || strings.Contains(log, "lenient") {
				t.Errorf("stranger: got %+v, want no message and no hint; log:\n%s", got, log)
			}
		})
	}
}

func TestLenientListenerProtectsForwardedMail(t *testing.T) {
	script := hello + "XFORWARD ADDR=198.51.100.1\r\n" + envelope + "DATA\r\na\n.\r\n" + evil + "\r\n.\r\n"
	if got, _ := runDevice(t, true, "192.0.2.1", []string{script}); len(got) != 1 || !strings.Contains(got[0].body, evil) {
		t.Errorf("got %+v, want one message with the smuggled commands as text", got)
	}
}

func TestLenientListenerDropsTruncatedMessage(t *testing.T) {
	if got, _ := runDevice(t, true, "192.0.2.1", []string{hello + envelope + "DATA\n" + deviceText + "\n."}); len(got) != 0 {
		t.Errorf("got %+v", got)
	}
}

func TestImplicitTLSOnPlaintextPortIsLogged(t *testing.T) {
	const clientHello, oldClientHello = "\x16\x03\x01\x00\x2f\x01\x00", "\x80\x2e\x01\x03\x01\x00"
	for _, writes := range [][]string{{clientHello}, {"", clientHello}, {"", clientHello + "\n"}, {oldClientHello}, {"", oldClientHello}} {
		for _, isLenient := range []bool{false, true} {
			_, log := runDevice(t, isLenient, "192.0.2.1", writes)
			if !strings.Contains(log, "TLS handshake failed") || strings.Contains(log, "lenient") ||
				!strings.Contains(log, reply.UnexpectedHandshake.Text) {
				t.Errorf("%q: log:\n%s", writes, log)
			}
		}
	}
}

func TestHTTPRequestIsNotTakenForADevice(t *testing.T) {
	for _, path := range []string{"/auth", strings.Repeat("/long", 1000)} {
		request := "POST " + path + " HTTP/1.1\r\nHost: relay.example\r\n\r\n" + deviceScript
		if got, log := runDevice(t, true, "192.0.2.1", []string{request}); len(got) != 0 {
			t.Errorf("%.10s: got %+v; log:\n%s", path, got, log)
		}
	}
}
