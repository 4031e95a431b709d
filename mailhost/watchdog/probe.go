package watchdog

import (
	"bufio"
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"os"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"time"

	"mailraft/admin/api"
)

// This file speaks to a port as a mail program does, up to the login. It reads the greeting and the certificate.

const (
	probeTimeout = 8 * time.Second
	replyMax     = 64 << 10
	// expiryWarning is shortened to a fifth of a certificate's lifetime, because ACME clients renew when a third is left.
	expiryWarning = 14 * 24 * time.Hour
)

// dialect has the commands of a protocol, and how the last lines of their replies begin.
type dialect struct {
	greeting              string
	askFeatures, features string // both are empty if the greeting lists the features
	startTLS, tlsAccepted string
	tlsFeature            string
	quit, quitAccepted    string
	refusal               *regexp.Regexp
}

var (
	smtpDialect = dialect{
		greeting: "220 ", askFeatures: "EHLO localhost", features: "250 ", tlsFeature: "STARTTLS",
		startTLS: "STARTTLS", tlsAccepted: "220 ", quit: "QUIT", quitAccepted: "221 ", refusal: regexp.MustCompile(`^[45]`),
	}
	// dovecotDialects has a dialect for each service of Dovecot.
	dovecotDialects = map[string]dialect{
		"imap-login": {
			greeting: "* OK", askFeatures: "a CAPABILITY", features: "a OK", tlsFeature: "STARTTLS",
			startTLS: "a STARTTLS", tlsAccepted: "a OK", quit: "a LOGOUT", quitAccepted: "a OK",
			refusal: regexp.MustCompile(`^. (BYE|NO|BAD)`),
		},
		"pop3-login": {
			greeting: "+OK", askFeatures: "CAPA", features: ".", tlsFeature: "STLS",
			startTLS: "STLS", tlsAccepted: "+OK", quit: "QUIT", quitAccepted: "+OK", refusal: regexp.MustCompile(`^-ERR`),
		},
		"managesieve-login": {
			greeting: "OK", tlsFeature: "STARTTLS",
			startTLS: "STARTTLS", tlsAccepted: "OK", quit: "LOGOUT", quitAccepted: `OK "Logout`, refusal: regexp.MustCompile(`^(BYE|NO)`),
		},
	}
)

// probe describes one connection.
type probe struct {
	dialect
	host        string
	port        int
	hasTLS      bool          // TLS begins at once (RFC 8314)
	sendsHeader bool          // the port expects a PROXY header
	recipient   string        // if it is set, the probe begins a mail to this address, but sends no message
	isRemote    bool          // the host may be the other server, so the connection cannot come from loopback
	delay       time.Duration // for which the server may hold back its greeting
	// inspect is called after the greeting with the address of our end of the connection. It may be nil.
	inspect func(source netip.AddrPort) error
}

// outcome is the result of a probe.
type outcome struct {
	port        int
	isConnected bool
	certificate *x509.Certificate // nil if the port offers no TLS
	err         error
}

func (p probe) run(ctx context.Context) outcome {
	ctx, cancel := context.WithTimeout(ctx, probeTimeout+p.delay)
	defer cancel()

	o := outcome{port: p.port}
	conn, err := p.dial(ctx)
	if err != nil {
		o.err = err
		return o
	}
	defer conn.Close()
	defer context.AfterFunc(ctx, func() { _ = conn.SetDeadline(time.Now()) })()

	o.isConnected = true
	o.certificate, o.err = p.converse(conn)
	return o
}

// dial connects from loopback if it can, because fail2ban never bans that address.
func (p probe) dial(ctx context.Context) (net.Conn, error) {
	var dialer net.Dialer
	switch {
	case p.isRemote:
	case strings.Contains(p.host, ":"):
		dialer.LocalAddr = &net.TCPAddr{IP: net.IPv6loopback}
	default:
		dialer.LocalAddr = &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1)}
	}
	return dialer.DialContext(ctx, "tcp", net.JoinHostPort(p.host, strconv.Itoa(p.port)))
}

func (p probe) converse(conn net.Conn) (certificate *x509.Certificate, err error) {
	source := conn.LocalAddr().(*net.TCPAddr).AddrPort()
	s := &session{refusal: p.refusal}
	s.use(conn)

	if p.sendsHeader {
		fmt.Fprintf(conn, "PROXY TCP4 127.0.0.1 127.0.0.1 %d %d\r\n", source.Port(), p.port) // the next read shows a failure
	}
	if p.hasTLS {
		if certificate, err = s.shakeHands(); err != nil {
			return nil, err
		}
	}

	features, err := s.ask("", p.greeting)
	if err == nil && p.inspect != nil {
		err = p.inspect(source)
	}
	mustAskFeatures := !p.hasTLS && p.askFeatures != ""
	if err == nil && mustAskFeatures {
		features, err = s.ask(p.askFeatures, p.features)
	}
	if err != nil {
		return certificate, err
	}

	offersTLS := !p.hasTLS && strings.Contains(features, p.tlsFeature)
	if offersTLS {
		if reply, err := s.ask(p.startTLS, p.tlsAccepted); err != nil {
			err = fmt.Errorf("%s: %s", p.tlsFeature, describe(err))
			if strings.HasPrefix(reply, "454") { // Postfix cannot read its key, or a milter is dead
				err = deferralError{err}
			}
			return nil, err
		}
		if certificate, err = s.shakeHands(); err != nil {
			return nil, err
		}
	}

	// Postfix may first reach its service for logins after the handshake, and dies if that is missing.
	var commands []string
	if isSecured := p.hasTLS || offersTLS; isSecured && p.dialect == smtpDialect {
		commands = append(commands, p.askFeatures)
	}
	if p.recipient != "" {
		commands = append(commands, "MAIL FROM:<>", "RCPT TO:<"+p.recipient+">")
	}
	err = s.beginMail(commands)

	_, _ = s.ask(p.quit, p.quitAccepted) // without it, the server would log a lost connection
	return certificate, err
}

// session is an open connection of a probe.
type session struct {
	conn    net.Conn
	lines   *bufio.Reader
	refusal *regexp.Regexp
}

func (s *session) use(conn net.Conn) {
	s.conn, s.lines = conn, bufio.NewReader(io.LimitReader(conn, replyMax))
}

// ask sends a command unless it is empty, and returns the reply up to the line that begins with last.
// After a refusal, it returns that line and an error.
func (s *session) ask(command, last string) (reply string, err error) {
	if command != "" {
		fmt.Fprintf(s.conn, "%s\r\n", command) // the next read shows a failure
	}

	for {
		line, err := s.lines.ReadString('\n')
		reply += line
		switch {
		case err != nil:
			return "", err
		case strings.HasPrefix(line, last):
			return reply, nil
		case s.refusal.MatchString(line):
			return line, refusalError{reply: line}
		}
	}
}

// refusalError means that the server has refused the connection or a command.
type refusalError struct{ reply string }

func (e refusalError) Error() string {
	return fmt.Sprintf("server replied %.80q", strings.TrimSpace(e.reply))
}

// siteRule matches the replies by which Postfix enforces its restrictions and limits, or asks for a client certificate.
// With 421, only the class 4.7 means a policy (RFC 3463 §3.8).
var siteRule = regexp.MustCompile(`^(5|450|421 4\.7\.)`)

// deferralError means that an SMTP server greets, but can accept no mail now.
type deferralError struct{ error }

func (e deferralError) Unwrap() error { return e.error }

// beginMail sends SMTP commands up to the first refusal. It returns an error if the server hangs or dies, or has a local fault:
// a dead milter or table (451), a full disk (452), or a refusal of EHLO that is no siteRule. Other refusals are rules of the site,
// which may apply only to the probe.
func (s *session) beginMail(commands []string) error {
	for _, command := range commands {
		reply, err := s.ask(command, "250 ")
		isLocalFault := strings.HasPrefix(reply, "451") || strings.HasPrefix(reply, "452")
		isUnwelcome := command == smtpDialect.askFeatures && errors.As(err, new(refusalError)) && !siteRule.MatchString(reply)
		switch {
		case isLocalFault, isUnwelcome:
			return deferralError{err}
		case errors.As(err, new(refusalError)):
			return nil
		case err != nil: // Postfix replies before it drops a client on purpose
			verb, _, _ := strings.Cut(command, " ")
			return deferralError{fmt.Errorf("%s: %s", verb, describe(err))}
		}
	}
	return nil
}

// shakeHands starts TLS. It accepts each certificate, because the probe sends no secret, and does not know the site's names.
func (s *session) shakeHands() (*x509.Certificate, error) {
	secured := tls.Client(s.conn, &tls.Config{InsecureSkipVerify: true, MinVersion: tls.VersionTLS10})
	if err := secured.Handshake(); err != nil {
		return nil, fmt.Errorf("TLS: %s", describe(err))
	}
	s.use(secured)
	return secured.ConnectionState().PeerCertificates[0], nil
}

// describe returns the cause of a failed probe, without the addresses of the connection.
func describe(err error) string {
	var errno syscall.Errno
	switch {
	case errors.Is(err, os.ErrDeadlineExceeded), errors.Is(err, context.DeadlineExceeded):
		return errNoAnswer.Error()
	case errors.Is(err, io.EOF), errors.Is(err, syscall.ECONNRESET):
		return "the connection was closed"
	case errors.As(err, &errno):
		return errno.Error()
	}
	return err.Error()
}

// runAll calls try for all items at the same time, so that ports which hang do not delay each other.
func runAll[T, R any](items []T, try func(T) R) []R {
	results := make([]R, len(items))
	var running sync.WaitGroup
	for i, item := range items {
		running.Go(func() { results[i] = try(item) })
	}
	running.Wait()
	return results
}

// takeTurns returns every other port of a protocol, and the remaining ones in the next run, because the server logs each probe. It
// returns all ports in the first run, after a reload, and after a run that has found a fault.
func takeTurns[T any](ports []T, t turn) (chosen []T) {
	for i, port := range ports {
		hasTurn := len(ports) == 1 || i%2 == t.number%2
		if t.isThorough() || hasTurn {
			chosen = append(chosen, port)
		}
	}
	return chosen
}

// portFault is something that is wrong with one port.
type portFault struct {
	kind api.FindingKind
	port int
	text string
}

// judgeCertificate returns the fault of the certificate that a probe has seen, if there is one.
func (o outcome) judgeCertificate(now time.Time) []portFault {
	c := o.certificate
	if c == nil {
		return nil
	}

	const layout = "2006-01-02 15:04 MST"
	f := portFault{kind: api.FindingCertificateExpired, port: o.port}
	switch {
	case now.After(c.NotAfter):
		f.text = "expired on " + c.NotAfter.UTC().Format(layout)
	case now.Before(c.NotBefore):
		f.text = "not valid before " + c.NotBefore.UTC().Format(layout)
	case c.NotAfter.Sub(now) < min(expiryWarning, c.NotAfter.Sub(c.NotBefore)/5):
		f.kind, f.text = api.FindingCertificateExpiring, "expires on "+c.NotAfter.UTC().Format(layout)
	default:
		return nil
	}
	return []portFault{f}
}

// summarize returns findings that name all ports with the same fault together. Those about a certificate name the program.
func summarize(program string, faults []portFault) (found []api.Finding) {
	for len(faults) > 0 {
		first := faults[0]
		var ports []string
		faults = slices.DeleteFunc(faults, func(f portFault) bool {
			isSame := f.kind == first.kind && f.text == first.text
			if port := strconv.Itoa(f.port); isSame && !slices.Contains(ports, port) {
				ports = append(ports, port)
			}
			return isSame
		})

		place := "port " + ports[0]
		if len(ports) > 1 {
			place = "ports " + strings.Join(ports, ", ")
		}
		if first.kind == api.FindingCertificateExpired || first.kind == api.FindingCertificateExpiring {
			place = program + " on " + place
		}
		found = append(found, api.Finding{Kind: first.kind, Detail: place + ": " + first.text})
	}
	return found
}
