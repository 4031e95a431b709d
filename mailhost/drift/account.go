package drift

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"net"
	"net/smtp"
	"net/textproto"
	"os/exec"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"
	"unicode"

	"mailraft/internal/program"
	"mailraft/mailhost/doveadm"
	"mailraft/mailhost/dovecot"
	"mailraft/mailhost/postfix"
)

// Comparing settings can't prove that a password works, so this file tests a
// real account. Each server runs the test against its own Postfix and Dovecot.
//
// The test never sends a message or logs in over IMAP or POP3, because on the
// passive server, either would count as using the mailbox and force replication
// to merge its two copies. The password only travels over the SSH link, a pipe
// and local connections. Only root on the two servers has the link's key, so
// other users can't use the test to guess passwords.

// stepTimeout limits each step of an account test. Dovecot can delay a failed
// login by up to 15 seconds.
const stepTimeout = 30 * time.Second

// Account is a Dovecot username and its plaintext password.
type Account struct{ User, Password string }

// Outcome is the result of one step of an account test on one server. It
// contains no secrets.
type Outcome struct {
	Step  string
	Text  string // result or error message; identical on servers that behave the same
	Works bool
}

// TryAccount tests an account on this server and on peer. If err is nil, both
// results list the same steps in the same order. A failed step is reported in
// its Outcome, not as an error.
func (s *Server) TryAccount(ctx context.Context, peer Peer, a Account) (own, other []Outcome, err error) {
	if own, err = tryAccount(ctx, a); err == nil {
		err = s.callPeer(ctx, peer, "Drift.TryAccount", a, &other)
	}
	if err == nil && len(own) != len(other) {
		err = errors.New("the servers run different versions of mailraft; upgrade the older one")
	}
	return own, other, err
}

type accountTest struct {
	Account
	layout dovecot.Layout
}

// tryAccount runs every step of the test on this host, even if an earlier one
// fails. It returns an error only if the test can't start.
//
// Each step returns the text of its Outcome, which is ignored if it also
// returns an error. A failed command's output may quote a secret, so
// redactedCommandError replaces it with a command that the admin can run to see
// the cause.
func tryAccount(ctx context.Context, a Account) (outcomes []Outcome, err error) {
	// Prevent injection: doveadm would expand wildcards, and LMTP would treat a
	// second line as a command.
	if strings.ContainsAny(a.User, "*?<>") || strings.ContainsFunc(a.User, unicode.IsControl) {
		return nil, fmt.Errorf("%q is not a valid username", a.User)
	}

	t := accountTest{Account: a}
	if t.layout, err = dovecot.ReadLayout(ctx, doveadm.Server{}); err != nil {
		return nil, redactedCommandError("doveconf -n")
	}

	// With the disk unmounted, doveadm would create an empty mailbox under the
	// mount point.
	if missing := doveadm.ReadDisks(t.layout.StateDir).ListUnmounted(); len(missing) > 0 {
		return nil, fmt.Errorf("disk %s is not mounted", missing[0])
	}

	for _, step := range []struct {
		name string
		run  func(context.Context) (string, error)
	}{
		{name: "Dovecot login", run: t.logInToDovecot},
		{name: "submission login", run: t.logInToPostfix},
		{name: "LMTP recipient", run: t.probeRecipient},
		{name: "quota", run: func(ctx context.Context) (string, error) { return readLimit(ctx, t.layout, t.User) }},
		{name: "active Sieve script", run: t.describeScript},
	} {
		stepCtx, cancel := context.WithTimeout(ctx, stepTimeout)
		text, err := step.run(stepCtx)
		cancel()

		if err != nil {
			text = err.Error()
		}
		outcomes = append(outcomes, Outcome{Step: step.name, Text: text, Works: err == nil})
	}
	return outcomes, nil
}

// exitAuthFailed is the exit code of "doveadm auth" for a wrong password or an
// unknown user.
const exitAuthFailed = 77

// logInToDovecot checks the password with "doveadm auth login", which performs
// the same passdb and userdb lookups as an IMAP login without opening the
// mailbox. It discards the returned fields, which may contain secrets.
func (t accountTest) logInToDovecot(ctx context.Context) (string, error) {
	protocol := "protocol=imap"
	if t.layout.Version == "2.3" {
		protocol = "service=imap"
	}

	_, err := program.Run(ctx, t.Password+"\n", "doveadm", "auth", "login", "-x", protocol, "-x", "rip=127.0.0.1", "--", t.User)
	if exit, ok := errors.AsType[*exec.ExitError](err); ok && exit.ExitCode() == exitAuthFailed {
		return "", errors.New("rejected")
	}
	if err != nil {
		return "", redactedCommandError("doveadm auth login " + t.User)
	}
	return "accepted", nil
}

// logInToPostfix authenticates on each of Postfix's public ports below 1024,
// typically 465 and 587. It uses port 25 only if there are no others. If
// Postfix isn't installed, the result is "no listener".
func (t accountTest) logInToPostfix(ctx context.Context) (string, error) {
	listeners, err := postfix.ListPublicListeners(ctx)
	if err != nil && !errors.Is(err, exec.ErrNotFound) {
		return "", redactedCommandError("postconf -n; postconf -M")
	}

	// Only use privileged ports. While Postfix is stopped, any local user could
	// listen on a higher one and capture the password.
	const smtpPort, maxPrivilegedPort = 25, 1023
	listeners = slices.DeleteFunc(listeners, func(l postfix.Listener) bool { return l.Port > maxPrivilegedPort })
	if others := slices.DeleteFunc(slices.Clone(listeners), func(l postfix.Listener) bool { return l.Port == smtpPort }); len(others) > 0 {
		listeners = others
	}

	var results []string
	for _, l := range listeners {
		result, err := t.logInAt(ctx, l)
		if errors.Is(err, io.EOF) || errors.Is(err, syscall.ECONNRESET) {
			err = errors.New("the connection was closed")
		}
		if err != nil {
			return "", fmt.Errorf("port %d: %w", l.Port, err)
		}
		results = append(results, fmt.Sprintf("%d %s", l.Port, result))
	}
	slices.Sort(results)
	return cmp.Or(strings.Join(slices.Compact(results), ", "), "no listener"), nil
}

// logInAt authenticates on one Postfix listener. Its result includes the SASL
// mechanisms offered, sorted so that the two servers' results can be compared.
func (t accountTest) logInAt(ctx context.Context, l postfix.Listener) (string, error) {
	conn, err := dial(ctx, "tcp", net.JoinHostPort(l.Host, strconv.Itoa(l.Port)))
	if err != nil {
		return "", err
	}
	defer conn.Close()

	insecureConfig := &tls.Config{InsecureSkipVerify: true} // safe, because l.Host is an address of this host
	if l.IsBehindProxy {
		fmt.Fprintf(conn, "PROXY TCP4 127.0.0.1 127.0.0.1 %d %[1]d\r\n", l.Port) // errors surface when reading the greeting
	}
	if l.HasImplicitTLS {
		conn = tls.Client(conn, insecureConfig)
	}

	client, err := smtp.NewClient(conn, "localhost")
	if err != nil {
		return "", err
	}
	defer client.Quit()

	// If Hello fails, Extension reports no extensions, so StartTLS can't
	// overwrite the error.
	err = client.Hello("localhost")
	if offersTLS, _ := client.Extension("STARTTLS"); offersTLS {
		err = client.StartTLS(insecureConfig)
	}
	_, mechanisms := client.Extension("AUTH")
	if err != nil || mechanisms == "" {
		return "AUTH not offered", err
	}

	const isUnordered = true
	// The name must match the one given to NewClient. With "localhost",
	// PlainAuth also works without TLS.
	err = client.Auth(smtp.PlainAuth("", t.User, t.Password, "localhost"))
	return "accepted (" + normalizeList(mechanisms, isUnordered) + ")", err
}

// probeRecipient checks that LMTP accepts the user as a recipient, and quits
// before DATA. It uses Dovecot's Unix socket, which exists even before the
// admin has run "mailraft host connect".
func (t accountTest) probeRecipient(ctx context.Context) (string, error) {
	dir, err := t.layout.Server().ReadSetting(ctx, "base_dir")
	if err != nil {
		return "", redactedCommandError("doveconf -n")
	}
	conn, err := dial(ctx, "unix", dir+"/lmtp")
	if err != nil {
		return "", err
	}
	defer conn.Close()

	const success = 2 // matches any 2xx reply
	session := textproto.NewConn(conn)
	_, _, err = session.ReadResponse(success)
	for _, command := range []string{"LHLO localhost", "MAIL FROM:<>", "RCPT TO:<" + t.User + ">", "QUIT"} {
		if err == nil {
			_ = session.PrintfLine("%s", command) // errors surface when reading the reply
			_, _, err = session.ReadResponse(success)
		}
	}
	return "accepted", err
}

// activeScript captures the name of the active script in the output of "doveadm
// sieve list".
var activeScript = regexp.MustCompile(`(?m)^(.*)\tACTIVE$`)

// describeScript returns the name and checksum of the user's active Sieve
// script, or "none".
func (t accountTest) describeScript(ctx context.Context) (string, error) {
	list, err := t.layout.Server().Doveadm(ctx, "-f", "tab", "sieve", "list", "-u", t.User)
	if err != nil {
		return "", redactedCommandError("doveadm sieve list -u " + t.User)
	}
	active := activeScript.FindSubmatch(list)
	if active == nil {
		return "none", nil
	}

	text, err := t.layout.Server().Doveadm(ctx, "-f", "tab", "sieve", "get", "-u", t.User, "--", string(active[1]))
	if err != nil {
		return "", fmt.Errorf("%q is unreadable", active[1])
	}
	return fmt.Sprintf("%q, checksum %08x", active[1], crc32.ChecksumIEEE(text)), nil
}

// dial returns a connection whose reads and writes fail once ctx is done.
func dial(ctx context.Context, network, addr string) (net.Conn, error) {
	conn, err := new(net.Dialer).DialContext(ctx, network, addr)
	if err == nil {
		context.AfterFunc(ctx, func() { _ = conn.SetDeadline(time.Now()) })
	}
	return conn, err
}
