// Package loopback runs a whole boundary on this host, with member processes on loopback ports. It sets the boundary up
// with the commands that an operator uses. It is the core of "mailraft dev", of the demo, and of tests that stop, kill
// and replace members.
package loopback

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"

	"mailraft/admin/api"
)

// Options configure a boundary.
type Options struct {
	Exe      string // path of the mailraft binary; empty for that of this process
	Dir      string // absolute path of the directory for all data
	Members  int    // Members, Shards and Witness are those of Shape
	Shards   int
	Witness  bool
	SMTPPort int               // port of the first member; 0 picks free ports
	Domain   string            // accepted domain; every address in it is a mailbox in DB1
	Params   map[string]string // settings of a new boundary
	Wait     time.Duration     // maximum time until all members are ready; 0 means one minute
	Pprof    bool              // enables profiling
	FrontEnd bool              // also runs a front end, on the SMTP port after those of the members

	// Host returns the IP address of member i, from 0. Members with their own address
	// use fixed ports. Without Host, all members use 127.0.0.1.
	Host func(i int) string
	// Wrap returns a prefix for the command of member i, for example to run it in a
	// network namespace. It may be nil.
	Wrap func(i int) []string
	// Edit changes the configuration file of member i before it is written. It may be
	// nil.
	Edit func(i int, text string) string
}

// Shape returns the shape with which the boundary begins.
func (o Options) Shape() Shape {
	return Shape{Members: o.Members, Shards: o.Shards, Witness: o.Witness}
}

// Boundary controls the running processes. It is not safe for concurrent use.
type Boundary struct {
	Options
	Members  []*Member
	FrontEnd *FrontEnd // nil if there is none
}

// Member is the process of one member.
type Member struct {
	Place
	Locations
	Proxied string // SMTP address for the front end; empty if there is none

	exe     string   // path of the binary
	wrap    []string // see Options.Wrap
	host    string   // empty for 127.0.0.1 with free ports
	cluster string   // address for the other members
	process
}

// Start creates a boundary in o.Dir, or starts the one that is already there. It
// returns when every member is ready.
func Start(ctx context.Context, o Options) (*Boundary, error) {
	if o.Exe == "" {
		var err error
		if o.Exe, err = os.Executable(); err != nil {
			return nil, err
		}
	}
	o.Wait = cmp.Or(o.Wait, time.Minute)
	b := &Boundary{Options: o}
	ctx, cancel := context.WithTimeout(ctx, o.Wait)
	defer cancel()
	if err := b.start(ctx); err != nil {
		b.Stop()
		return nil, err
	}
	return b, nil
}

func (b *Boundary) start(ctx context.Context) error {
	err := b.createMembers()
	if err != nil {
		return err
	}
	if slices.ContainsFunc(b.Members, func(m *Member) bool { return !m.hasIdentity() }) {
		err = b.createBoundary(ctx)
	} else {
		for _, m := range b.Members {
			err = errors.Join(err, m.Start())
		}
	}
	if err == nil {
		err = b.Ready(ctx)
	}
	if err == nil && b.Options.FrontEnd {
		err = b.startFrontEnd(ctx)
	}
	return err
}

// createBoundary creates a new boundary, or completes one whose creation was interrupted: the first member creates it,
// the domain and its database are added, and the other members join with a token.
func (b *Boundary) createBoundary(ctx context.Context) error {
	first := b.Members[0]
	if !first.hasIdentity() {
		if _, err := b.run(ctx, "", b.initCommand(first)...); err != nil {
			return err
		}
	}
	if err := first.Start(); err != nil {
		return err
	}
	if err := b.waitFor(ctx, "the first member leads", func() error {
		s, err := b.Status(ctx, first)
		if err == nil && s.Member.LeaseLeft == 0 {
			err = errors.New("no lease yet")
		}
		return err
	}); err != nil {
		return err
	}
	if err := b.configure(ctx); err != nil {
		return err
	}
	for _, m := range b.Members[1:] {
		var err error
		if m.hasIdentity() {
			err = m.Start()
		} else {
			err = b.join(ctx, m, m.tokenFlags()...)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// Replace deletes the data of a member and lets it join again under its name.
func (b *Boundary) Replace(ctx context.Context, m *Member) error {
	if m.Running() {
		_ = m.Signal(syscall.SIGKILL)
	}
	if err := m.wipe(); err != nil {
		return err
	}
	return b.join(ctx, m, "--replace", m.Name)
}

// Add adds a new member to a shard, which counts from 1, and starts the member.
func (b *Boundary) Add(ctx context.Context, shard int) (*Member, error) {
	witnesses := b.Shape().Size() - b.Options.Members
	name := fmt.Sprintf("m%d", len(b.Members)-witnesses+1)
	m, err := b.createMember(len(b.Members), Place{Name: name, Shard: shard})
	if err != nil {
		return nil, err
	}
	b.Members = append(b.Members, m)
	return m, b.join(ctx, m, m.tokenFlags()...)
}

// join creates a token with the given flags, lets a member that is not running join with it, and starts that member.
func (b *Boundary) join(ctx context.Context, m *Member, tokenFlags ...string) error {
	via := b.firstRunning()
	if via == nil {
		return errors.New("no member is running")
	}
	token, err := b.Ask(ctx, via, append([]string{"boundary", "token", "-o", "id"}, tokenFlags...)...)
	if err != nil {
		return err
	}
	if _, err := b.run(ctx, token, "boundary", "join", "--config", m.Config, via.cluster); err != nil {
		return err
	}
	return m.Start()
}

// firstRunning returns the first member whose process is running, or nil.
func (b *Boundary) firstRunning() *Member {
	for _, m := range b.Members {
		if m.Running() {
			return m
		}
	}
	return nil
}

func (b *Boundary) initCommand(first *Member) []string {
	args := []string{"boundary", "init", "--config", first.Config, "--name", "dev"}
	if len(b.Members) < 3 {
		args = append(args, "--set", fmt.Sprintf("min-voters=%d",
			len(b.Members)), "--set", "reject-message-on-shadow-failure=false")
	}
	for name, value := range b.Params {
		args = append(args, "--set", name+"="+value)
	}
	return args
}

// configure adds the database DB1 and the domain, so that the boundary accepts and delivers mail.
func (b *Boundary) configure(ctx context.Context) error {
	if out, err := b.CLI(ctx, "database", "list", "-o", "id"); err != nil || out != "" {
		return err // already configured by an earlier run
	}
	// There is only one domain. With this link, its mailboxes are directly in the directory of the copy.
	mailboxes := filepath.Join(b.Dir, "mail", "DB1", "a")
	if err := os.MkdirAll(mailboxes, 0o700); err != nil {
		return err
	}
	if err := os.Symlink(".", filepath.Join(mailboxes, b.Domain)); err != nil && !errors.Is(err, fs.ErrExist) {
		return err
	}
	for _, c := range [][]string{
		{"database", "add", "DB1", "--copy", "a=maildir:" + mailboxes},
		{"directory", "domain", "add", b.Domain, "--any-mailbox", "--database", "DB1"},
	} {
		if _, err := b.CLI(ctx, c...); err != nil {
			return err
		}
	}
	return nil
}

// CLI runs a mailraft command on the first running member, and returns its output.
func (b *Boundary) CLI(ctx context.Context, args ...string) (string, error) {
	m := b.firstRunning()
	if m == nil {
		return "", errors.New("no member is running")
	}
	return b.Ask(ctx, m, args...)
}

// Ask runs a mailraft command on the given member, and returns its output.
func (b *Boundary) Ask(ctx context.Context, m *Member, args ...string) (string, error) {
	return b.run(ctx, "", append([]string{"--socket", m.Socket}, args...)...)
}

// run runs the mailraft binary with the given standard input, and returns its output.
func (b *Boundary) run(ctx context.Context, input string, args ...string) (string, error) {
	cmd := exec.CommandContext(ctx, b.Exe, args...)
	var out, errs bytes.Buffer
	cmd.Stdin = strings.NewReader(input)
	cmd.Stdout, cmd.Stderr = &out, &errs
	if err := cmd.Run(); err != nil {
		return out.String(), fmt.Errorf("mailraft %s: %w: %s", strings.Join(args, " "), err, strings.TrimSpace(errs.String()))
	}
	return strings.TrimSpace(out.String()), nil
}

// Status returns the status of a member and of the boundary as this member sees it.
// It gives up soon, because a test may have frozen the process.
func (b *Boundary) Status(ctx context.Context, m *Member) (status api.Status, err error) {
	client := api.NewClient(m.Socket)
	defer client.Close()
	ctx, cancel := context.WithTimeout(ctx, 3*time.Second)
	defer cancel()
	err = client.Get(ctx, "/v1/status", nil, &status)
	return status, err
}

// Leader returns the running member that reports itself as leader.
func (b *Boundary) Leader(ctx context.Context) (*Member, error) {
	for _, m := range b.Members {
		if !m.Running() {
			continue
		}
		if s, err := b.Status(ctx, m); err == nil && s.Member.Role == api.RaftLeader {
			return m, nil
		}
	}
	return nil, errors.New("no member leads")
}

// Ready waits until every running member accepts mail, or votes if it is a witness.
func (b *Boundary) Ready(ctx context.Context) error {
	for _, m := range b.Members {
		if !m.Running() {
			continue
		}
		if err := b.waitFor(ctx, m.Name+" is ready", func() error { return m.Ready(ctx) }); err != nil {
			return err
		}
	}
	return nil
}

// waitFor retries f until it succeeds, or until a member has stopped. what describes the condition in the error.
func (b *Boundary) waitFor(ctx context.Context, what string, f func() error) error {
	for {
		err := f()
		if err == nil {
			return nil
		}
		for _, m := range b.Members {
			if m.cmd != nil && !m.Running() {
				return fmt.Errorf("wait until %s: member %s has stopped; see %s", what, m.Name, m.logFile())
			}
		}
		select {
		case <-time.After(100 * time.Millisecond):
		case <-ctx.Done():
			return fmt.Errorf("wait until %s: %w (last: %w)", what, ctx.Err(), err)
		}
	}
}

// Stop stops the front end and all members, and waits until they have ended.
func (b *Boundary) Stop() {
	if b.FrontEnd != nil {
		b.FrontEnd.Stop()
	}
	for _, m := range b.Members {
		m.Stop()
	}
}

// Start starts the member's process unless it is running.
func (m *Member) Start() error {
	return m.start(m.Name, m.logFile(), append(slices.Clone(m.wrap), m.exe, "serve", "--config", m.Config)...)
}

// Upgrade sets the binary for the next Start.
func (m *Member) Upgrade(exe string) { m.exe = exe }

// Ready returns nil if the server accepts mail, and otherwise the reason.
func (l Locations) Ready(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, 2*time.Second)
	defer cancel()
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://"+l.HTTP+"/readyz?verbose", nil)
	if err != nil {
		return err
	}
	resp, err := http.DefaultClient.Do(req)
	if err != nil {
		return err
	}
	defer resp.Body.Close()
	var text bytes.Buffer
	_, _ = text.ReadFrom(resp.Body)
	if resp.StatusCode != http.StatusOK {
		return fmt.Errorf("%s: %s", resp.Status, strings.TrimSpace(text.String()))
	}
	return nil
}

// LastLogLine returns the last line of the member's log.
func (m *Member) LastLogLine() string {
	text, err := os.ReadFile(m.logFile())
	if err != nil {
		return err.Error()
	}
	lines := strings.Split(strings.TrimSpace(string(text)), "\n")
	return lines[len(lines)-1]
}

// wipe deletes all data of the member except its configuration and its log.
func (m *Member) wipe() error {
	for _, name := range []string{"identity", "state", "content", "raft", "snapshots", "LOCK"} {
		if err := os.RemoveAll(filepath.Join(m.Dir, name)); err != nil {
			return fmt.Errorf("wipe %s: %w", m.Name, err)
		}
	}
	return nil
}

func (m *Member) logFile() string { return filepath.Join(m.Dir, "mailraft.log") }
