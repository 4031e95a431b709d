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

// An inventory cannot show that a password works. So this file tries one real account, and each server asks its own programs.
//
// No step sends a message, or logs in by IMAP or POP3. Either would mark a passive mailbox as used, and cause a merge. The
// password passes only through the link, a pipe, and connections within a host. Only root on either server has the key of the
// link, so the trial gives no other user a way to guess passwords.

// stepTimeout limits each step of a trial. Dovecot delays a refusal by up to 15 seconds.
const stepTimeout = 30 * time.Second

// Account is a user of Dovecot, with the real password.
type Account struct{ User, Password string }

// Outcome is the result of one step on one server. It has no secret.
type Outcome struct {
	Step  string
	Text  string // is equal on two servers that behave alike
	Works bool
}

// TryAccount tries an account on this server and on the other one. Both lists have the same steps, in the same order.
func (s *Server) TryAccount(ctx context.Context, peer Peer, a Account) (own, other []Outcome, err error) {
	if own, err = tryAccount(ctx, a); err == nil {
		err = s.callPeer(ctx, peer, "Drift.TryAccount", a, &other)
	}
	if err == nil && len(own) != len(other) {
		err = errors.New("the servers run different versions of mailraft; upgrade the older one")
	}
	return own, other, err
}

// trial is the try of an account on this host.
type trial struct {
	Account
	layout dovecot.Layout
}

func tryAccount(ctx context.Context, a Account) (outcomes []Outcome, err error) {
	// doveadm would take a pattern for many users, and LMTP would take a second line for a command.
	if strings.ContainsAny(a.User, "*?<>") || strings.ContainsFunc(a.User, unicode.IsControl) {
		return nil, fmt.Errorf("%q is not a valid username", a.User)
	}

	t := trial{Account: a}
	if t.layout, err = dovecot.ReadLayout(ctx, doveadm.Server{}); err != nil {
		return nil, explainFailure("doveconf -n")
	}

	// doveadm would create an empty mailbox below the mount point.
	if missing := doveadm.ReadDisks(t.layout.StateDir).ListUnmounted(); len(missing) > 0 {
		return nil, fmt.Errorf("disk %s is not mounted", missing[0])
	}

	for _, step := range []struct {
		name string
		run  func(context.Context) (string, error)
	}{
		{name: "Dovecot login", run: t.logInToDovecot},
		{name: "submission login", run: t.logInToPostfix},
		{name: "LMTP recipient", run: t.offerRecipient},
		{name: "quota", run: func(ctx context.Context) (string, error) { return readLimit(ctx, t.layout, t.User) }},
		{name: "active Sieve script", run: t.describeScript},
	} {
		limited, cancel := context.WithTimeout(ctx, stepTimeout)
		text, err := step.run(limited)
		cancel()

		if err != nil {
			text = err.Error()
		}
		outcomes = append(outcomes, Outcome{Step: step.name, Text: text, Works: err == nil})
	}
	return outcomes, nil
}

// exitRefused is the exit code of "doveadm auth" for a wrong password or an unknown user.
const exitRefused = 77

// logInToDovecot asks the passdb and the userdb, as a login by IMAP does. It drops their fields, which can have secrets.
func (t trial) logInToDovecot(ctx context.Context) (string, error) {
	protocol := "protocol=imap"
	if t.layout.Version == "2.3" {
		protocol = "service=imap"
	}

	_, err := program.Run(ctx, t.Password+"\n", "doveadm", "auth", "login", "-x", protocol, "-x", "rip=127.0.0.1", "--", t.User)
	if exit, hasEnded := errors.AsType[*exec.ExitError](err); hasEnded && exit.ExitCode() == exitRefused {
		return "", errors.New("rejected")
	}
	if err != nil {
		return "", explainFailure("doveadm auth login " + t.User)
	}
	return "accepted", nil
}

// logInToPostfix logs in at each port for submission, or at port 25 if Postfix has no other.
func (t trial) logInToPostfix(ctx context.Context) (string, error) {
	listeners, err := postfix.ListPublicListeners(ctx)
	if err != nil && !errors.Is(err, exec.ErrNotFound) {
		return "", explainFailure("postconf -n; postconf -M")
	}

	// While Postfix is stopped, any local user could open a higher port, and get the password.
	const smtpPort, lastPortOfRoot = 25, 1023
	listeners = slices.DeleteFunc(listeners, func(l postfix.Listener) bool { return l.Port > lastPortOfRoot })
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

// logInAt logs in at one port of Postfix, and names the mechanisms that the port offers.
func (t trial) logInAt(ctx context.Context, l postfix.Listener) (string, error) {
	conn, err := dial(ctx, "tcp", net.JoinHostPort(l.Host, strconv.Itoa(l.Port)))
	if err != nil {
		return "", err
	}
	defer conn.Close()

	anyCertificate := &tls.Config{InsecureSkipVerify: true} // the connection does not leave this host
	if l.IsBehindProxy {
		fmt.Fprintf(conn, "PROXY TCP4 127.0.0.1 127.0.0.1 %d %[1]d\r\n", l.Port) // the greeting shows a failure
	}
	if l.HasTLS {
		conn = tls.Client(conn, anyCertificate)
	}

	client, err := smtp.NewClient(conn, "localhost")
	if err != nil {
		return "", err
	}
	defer client.Quit()

	err = client.Hello("localhost")
	if offersTLS, _ := client.Extension("STARTTLS"); offersTLS {
		err = client.StartTLS(anyCertificate)
	}
	_, mechanisms := client.Extension("AUTH")
	if err != nil || mechanisms == "" {
		return "AUTH not offered", err
	}

	const isUnordered = true
	err = client.Auth(smtp.PlainAuth("", t.User, t.Password, "localhost"))
	return "accepted (" + normalizeList(mechanisms, isUnordered) + ")", err
}

// offerRecipient begins a delivery, and ends it before DATA. It uses Dovecot's own socket, which exists before "host connect".
func (t trial) offerRecipient(ctx context.Context) (string, error) {
	dir, err := t.layout.Server().ReadSetting(ctx, "base_dir")
	if err != nil {
		return "", explainFailure("doveconf -n")
	}
	conn, err := dial(ctx, "unix", dir+"/lmtp")
	if err != nil {
		return "", err
	}
	defer conn.Close()

	const success = 2 // the first digit of a reply
	session := textproto.NewConn(conn)
	_, _, err = session.ReadResponse(success)
	for _, command := range []string{"LHLO localhost", "MAIL FROM:<>", "RCPT TO:<" + t.User + ">", "QUIT"} {
		if err == nil {
			_ = session.PrintfLine("%s", command) // the reply shows a failure
			_, _, err = session.ReadResponse(success)
		}
	}
	return "accepted", err
}

var activeScript = regexp.MustCompile(`(?m)^(.*)\tACTIVE$`)

// describeScript returns the name and a checksum of the user's active Sieve script.
func (t trial) describeScript(ctx context.Context) (string, error) {
	list, err := t.layout.Server().Doveadm(ctx, "-f", "tab", "sieve", "list", "-u", t.User)
	if err != nil {
		return "", explainFailure("doveadm sieve list -u " + t.User)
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

// dial returns a connection whose reads and writes fail when ctx ends.
func dial(ctx context.Context, network, addr string) (net.Conn, error) {
	conn, err := new(net.Dialer).DialContext(ctx, network, addr)
	if err == nil {
		context.AfterFunc(ctx, func() { _ = conn.SetDeadline(time.Now()) })
	}
	return conn, err
}
