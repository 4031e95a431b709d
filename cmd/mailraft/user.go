package main

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"os"
	"strings"

	"mailraft/internal/mail"
	"mailraft/internal/platform"
	"mailraft/smtpd/users"

	"github.com/hashicorp/go-hclog"
	"github.com/urfave/cli/v2"
	"golang.org/x/sys/unix"
)

// userCommand returns the "user" commands, which edit the SMTP AUTH password
// file. They work without a running member. Members that are running pick up
// the changes automatically.
func userCommand() *cli.Command {
	file := &cli.StringFlag{Name: "file", Required: true, TakesFile: true, Usage: "password `FILE`, as set in smtp.auth.users"}
	userSubcommand := func(name, usage string, run func(*session) error, own ...cli.Flag) *cli.Command {
		return newCommand(name+" NAME", usage,
			sessionAction(oneArgument, func(s *session) error {
				err := run(s)
				if errors.Is(err, users.ErrNoUser) {
					return exit{exitNotFound, fmt.Errorf("%s: %w", s.argument, err)}
				}
				return err
			}),
			append([]cli.Flag{file}, own...)...)
	}

	return newGroup("user",
		"manage SMTP AUTH users\n"+
			"These commands prompt for the password, or read it from the first line of standard input.\n"+
			"FILE is the password file set in smtp.auth.users, which stores argon2id hashes. "+
			"Running members reload it when it changes.",
		userSubcommand("add", "add a user, creating the file if necessary", addUser, listFlag("sender",
			"additional `ADDRESS` the user may send from; use @DOMAIN for a whole domain or * for any address; can be repeated")),
		userSubcommand("passwd", "change a user's password", func(s *session) error {
			password, err := newPassword(s)
			if err != nil {
				return err
			}
			return users.SetPassword(s.String("file"), s.argument, password)
		}),
		userSubcommand("remove", "remove a user", func(s *session) error {
			return users.Remove(s.String("file"), s.argument)
		}),
		newCommand("list", "list users and their sender addresses", sessionAction(noArguments, listUsers), file, outputFlag()),
		userSubcommand("test-password", "test a password; exit code 0 if it is correct, 77 if not", testPassword),
	)
}

func addUser(s *session) error {
	u := users.User{Name: s.argument, Senders: s.StringSlice("sender")}
	if err := u.Validate(); err != nil {
		return usageError("%w", err)
	}

	password, err := newPassword(s)
	if err != nil {
		return err
	}
	if err := users.Add(s.String("file"), u, password); err != nil {
		return fmt.Errorf("add %s: %w", s.argument, err)
	}
	return nil
}

func testPassword(s *session) error {
	f, err := users.OpenFile(s.String("file"), hclog.NewNullLogger())
	if err != nil {
		return err
	}
	password, err := readSecret(s.Context, "Password: ")
	if err != nil {
		return fmt.Errorf("read password: %w", err)
	}
	_, err = f.Authenticate(s.ctx, users.Login{Name: s.argument, Password: password})
	if errors.Is(err, users.ErrDenied) {
		return exit{exitNotAllowed, err}
	}
	if err == nil {
		s.println(s.argument + ": ok")
	}
	return err
}

// listedUser is the JSON form of a user. It omits the password hash.
type listedUser struct {
	Name    string   `json:"name"`
	Senders []string `json:"senders,omitempty"`
}

func listUsers(s *session) error {
	list, err := users.List(s.String("file"))
	if err != nil {
		return err
	}

	items := []listedUser{}
	for _, u := range list {
		items = append(items, listedUser{Name: u.Name, Senders: u.Senders})
	}

	switch s.output {
	case outputJSON:
		return mail.NewJSONEncoder(s.rawOut).Encode(map[string]any{"items": items})
	case outputJSONLines, outputID:
		for _, u := range items {
			if err := printDocument(s, u, u.Name, nil); err != nil {
				return err
			}
		}
		return nil
	}

	t := newTable(s.rawOut, "user\tadditional sender addresses")
	for _, u := range items {
		t.addRow(u.Name, orDash(strings.Join(u.Senders, " ")))
	}
	return t.Flush()
}

// newPassword reads a new, non-empty password. On a terminal, the user has to
// type it twice.
func newPassword(s *session) (string, error) {
	password, err := readSecret(s.Context, "New password: ")
	if err != nil {
		return "", fmt.Errorf("read password: %w", err)
	}
	if password == "" {
		return "", errors.New("the password must not be empty")
	}

	if isTerminal(s.App.Reader) {
		again, err := readSecret(s.Context, "Retype password: ")
		if err != nil {
			return "", err
		}
		if again != password {
			return "", errors.New("passwords do not match")
		}
	}
	return password, nil
}

// isTerminal reports whether x, a reader or writer, is a terminal.
func isTerminal(x any) bool {
	f, ok := x.(*os.File)
	if !ok {
		return false
	}
	_, err := unix.IoctlGetTermios(int(f.Fd()), platform.GetTermios)
	return err == nil
}

// readSecret is like [readLine], but turns off echo on a terminal.
func readSecret(c *cli.Context, prompt string) (string, error) {
	if f, ok := c.App.Reader.(*os.File); ok {
		if saved, err := unix.IoctlGetTermios(int(f.Fd()), platform.GetTermios); err == nil {
			silent := *saved
			silent.Lflag &^= unix.ECHO
			// Still echo the final newline, so that later output starts on its
			// own line.
			silent.Lflag |= unix.ECHONL
			if err := unix.IoctlSetTermios(int(f.Fd()), platform.FlushAndSetTermios, &silent); err != nil {
				return "", fmt.Errorf("disable terminal echo: %w", err)
			}
			// Restoring the settings can only fail if the terminal has been closed.
			defer func() { _ = unix.IoctlSetTermios(int(f.Fd()), platform.SetTermios, saved) }()
		}
	}
	return readLine(c, prompt)
}

// readLine reads a line from standard input and strips the line ending. It
// prints prompt only if the input is a terminal.
func readLine(c *cli.Context, prompt string) (string, error) {
	if isTerminal(c.App.Reader) {
		fmt.Fprint(c.App.ErrWriter, prompt)
	}

	var line string
	var err error
	read := make(chan struct{})
	// Read in the background so that we can return on Ctrl-C. The caller may
	// need to turn echo back on before the process exits.
	go func() {
		defer close(read)
		line, err = bufio.NewReader(io.LimitReader(byteReader{c.App.Reader}, maxLine)).ReadString('\n')
	}()
	select {
	case <-read:
	case <-c.Context.Done():
		return "", c.Context.Err()
	}

	// Accept a last line that has no newline.
	if err != nil && (err != io.EOF || line == "") {
		return "", err
	}
	return strings.TrimRight(line, "\r\n"), nil
}

const maxLine = 4096 // bytes

// byteReader reads one byte at a time. It stops bufio from reading past the end
// of the line and consuming piped input meant for the next prompt.
type byteReader struct{ io.Reader }

func (r byteReader) Read(p []byte) (int, error) { return r.Reader.Read(p[:min(1, len(p))]) }
