package users

import (
	"bufio"
	"cmp"
	"context"
	"encoding/base64"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"slices"
	"strings"
	"time"
)

// Dovecot checks logins with the authentication service of the IMAP server Dovecot, so that
// users send mail with the same password with which they read it. It implements the client
// side of version 1 of Dovecot's authentication protocol, which consists of lines with
// fields separated by tabs. Each login uses its own connection.
type Dovecot struct {
	Socket string // path of the Unix socket: a unix_listener of Dovecot's service auth
}

const (
	dovecotLineMax  = 8 << 10
	dovecotLinesMax = 100              // in the handshake
	dovecotTimeout  = 20 * time.Second // for a login; Dovecot delays a refusal by two seconds
	// dovecotTrustTime is for how long an answer counts, so that Dovecot need not compute a hash for each message.
	dovecotTrustTime = 5 * time.Second
)

// Authenticate checks a login. It returns ErrDenied if the login is wrong.
// Dovecot does not report changes, so Recheck of the result repeats the login.
func (d Dovecot) Authenticate(ctx context.Context, l Login) (User, error) {
	user, err := d.logIn(ctx, l)
	confirmed := time.Now()
	user.Recheck = func(ctx context.Context) error {
		if time.Since(confirmed) < dovecotTrustTime {
			return nil
		}
		_, err := d.logIn(ctx, l)
		if err == nil {
			confirmed = time.Now()
		}
		return err
	}
	return user, err
}

func (d Dovecot) logIn(ctx context.Context, l Login) (User, error) {
	if !isValidName(l.Name) || len(l.Password) > passwordMax || strings.Contains(l.Password, "\x00") {
		return User{}, ErrDenied
	}
	ctx, cancel := context.WithTimeout(ctx, dovecotTimeout)
	defer cancel()
	conn, err := (&net.Dialer{}).DialContext(ctx, "unix", d.Socket)
	if err != nil {
		return User{}, fmt.Errorf("query Dovecot: %w", err)
	}
	defer conn.Close()
	stop := context.AfterFunc(ctx, func() { conn.SetDeadline(time.Unix(1, 0)) }) // ends reads and writes
	defer stop()
	u, err := askDovecot(conn, l)
	if err != nil && !errors.Is(err, ErrDenied) {
		err = fmt.Errorf("query Dovecot at %s: %w", d.Socket, err)
	}
	return u, err
}

// askDovecot sends a login, and returns the result.
func askDovecot(conn io.ReadWriter, l Login) (User, error) {
	// The id should be that of the client's process. Dovecot refuses two connections with
	// the same id, so a random one is sent.
	id := rand.Int32() | 1 // 31 bits, and not 0
	if _, err := fmt.Fprintf(conn, "VERSION\t1\t1\nCPID\t%d\n", id); err != nil {
		return User{}, err
	}
	lines := bufio.NewScanner(conn)
	lines.Buffer(make([]byte, 0, 1024), dovecotLineMax)
	if err := readHandshake(lines); err != nil {
		return User{}, err
	}

	remote := ""
	if l.Client.IsValid() {
		remote = "\trip=" + l.Client.String()
	}
	response := base64.StdEncoding.EncodeToString([]byte("\x00" + l.Name + "\x00" + l.Password))
	const request = "AUTH\t1\tPLAIN\tservice=smtp\tnologin\tsecured%s\tresp=%s\n" // with the request id 1
	if _, err := fmt.Fprintf(conn, request, remote, response); err != nil {
		return User{}, err
	}

	line, err := nextLine(lines)
	if err != nil {
		return User{}, err
	}
	return parseResult(line)
}

// readHandshake reads the lines with which Dovecot introduces itself, up to DONE.
func readHandshake(lines *bufio.Scanner) error {
	plain := false
	for range dovecotLinesMax {
		line, err := nextLine(lines)
		if err != nil {
			return err
		}

		fields := strings.Split(line, "\t")
		switch fields[0] {
		case "VERSION":
			if len(fields) < 2 || fields[1] != "1" {
				return fmt.Errorf("unsupported protocol version: %q", line)
			}
		case "MECH":
			plain = plain || len(fields) > 1 && fields[1] == "PLAIN"
		case "DONE":
			if !plain {
				return errors.New("PLAIN is missing from auth_mechanisms")
			}
			return nil
		}
	}
	return errors.New("handshake is too long")
}

func nextLine(lines *bufio.Scanner) (string, error) {
	if lines.Scan() {
		return lines.Text(), nil
	}
	return "", cmp.Or(lines.Err(), io.ErrUnexpectedEOF)
}

// parseResult parses the answer to the request with the id 1.
func parseResult(line string) (User, error) {
	fields := strings.Split(line, "\t")
	if len(fields) < 2 || fields[1] != "1" {
		return User{}, errors.New("unexpected response")
	}

	switch fields[0] {
	case "OK":
		for _, p := range fields[2:] {
			if name, ok := strings.CutPrefix(escapes.Replace(p), "user="); ok && isValidName(name) {
				return User{Name: name}, nil
			}
		}
		return User{}, errors.New("no valid username in response")
	case "FAIL":
		if slices.Contains(fields[2:], "temp") || slices.Contains(fields[2:], "code=temp_fail") {
			return User{}, errors.New("temporary failure")
		}
		return User{}, ErrDenied
	}
	return User{}, errors.New("unexpected response")
}

// escapes decodes the characters that Dovecot writes as the byte 1 and a letter or digit.
var escapes = strings.NewReplacer("\x011", "\x01", "\x010", "\x00", "\x01t", "\t", "\x01r", "\r", "\x01n", "\n")
