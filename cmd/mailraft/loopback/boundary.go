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
	"io"
	"io/fs"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"

	"mailraft/admin/api"
	"mailraft/internal/await"
	"mailraft/internal/program"
)

// Options configure a boundary.
type Options struct {
	Exe      string // path of the mailraft binary; empty for that of this process
	Dir      string // absolute path of the directory for all data
	Members  int    // without the witness; a multiple of Shards
	Shards   int    // 0 means 1
	Witness  bool
	SMTPPort int               // port of the first member; 0 picks free ports
	Domain   string            // accepted domain; every address in it is a mailbox in DB1
	Params   map[string]string // settings of a new boundary
	Wait     time.Duration     // maximum time until all members are ready; 0 means one minute
	Pprof    bool              // enables profiling
	FrontEnd bool              // also runs a front end, on the SMTP port after those of the members
	Standby  bool              // gives DB1 a second copy, b, to which nothing is replicated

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
	Exe     string // path of the binary for the next Start

	wrap    []string // see Options.Wrap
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
	if err := b.checkPorts(); err != nil {
		return err
	}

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
	if err := b.waitFor(ctx, "the first member is the leader", func() error {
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
			err = b.Join(ctx, m, m.tokenFlags()...)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// Replace deletes all data of a member except its configuration and its log, and lets it join again under its name.
func (b *Boundary) Replace(ctx context.Context, m *Member) error {
	if m.Running() {
		_ = m.Signal(syscall.SIGKILL)
	}
	for _, name := range []string{"identity", "state", "content", "raft", "snapshots", "LOCK"} {
		if err := os.RemoveAll(filepath.Join(m.Dir, name)); err != nil {
			return fmt.Errorf("wipe %s: %w", m.Name, err)
		}
	}
	return b.Join(ctx, m, "--replace", m.Name)
}

// Join creates a token with the given flags, lets a member that is not running join with it, and starts that member.
func (b *Boundary) Join(ctx context.Context, m *Member, tokenFlags ...string) error {
	via, err := b.findRunning()
	if err != nil {
		return err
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

// findRunning returns the first member whose process is running.
func (b *Boundary) findRunning() (*Member, error) {
	for _, m := range b.Members {
		if m.Running() {
			return m, nil
		}
	}
	return nil, errors.New("no member is running")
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

	copies := []string{"a"}
	if b.Standby {
		copies = append(copies, "b")
	}

	add := []string{"database", "add", "DB1"}
	for _, name := range copies {
		mailboxes := filepath.Join(b.Dir, "mail", "DB1", name)
		if err := os.MkdirAll(mailboxes, 0o700); err != nil {
			return err
		}
		// There is only one domain. With this link, its mailboxes are directly in the directory of the copy.
		if err := os.Symlink(".", filepath.Join(mailboxes, b.Domain)); err != nil && !errors.Is(err, fs.ErrExist) {
			return err
		}
		add = append(add, "--copy", name+"=maildir:"+mailboxes)
	}

	if _, err := b.CLI(ctx, add...); err != nil {
		return err
	}
	_, err := b.CLI(ctx, "directory", "domain", "add", b.Domain, "--any-mailbox", "--database", "DB1")
	return err
}

// CLI runs a mailraft command on the first running member, and returns its output.
func (b *Boundary) CLI(ctx context.Context, args ...string) (string, error) {
	m, err := b.findRunning()
	if err != nil {
		return "", err
	}
	return b.Ask(ctx, m, args...)
}

// Ask runs a mailraft command on the given member, and returns its output.
func (b *Boundary) Ask(ctx context.Context, m *Member, args ...string) (string, error) {
	return b.run(ctx, "", append([]string{"--socket", m.Socket}, args...)...)
}

// run runs the mailraft binary with the given standard input, and returns its output.
func (b *Boundary) run(ctx context.Context, input string, args ...string) (string, error) {
	out, err := program.Run(ctx, input, append([]string{b.Exe}, args...)...)
	if err != nil {
		return out, err
	}
	return strings.TrimSpace(out), nil
}

// Get decodes a document of the API, which it fetches from the first running member.
func (b *Boundary) Get(ctx context.Context, path string, doc any) error {
	m, err := b.findRunning()
	if err != nil {
		return err
	}
	return m.get(ctx, path, doc)
}

func (m *Member) get(ctx context.Context, path string, doc any) error {
	client := api.NewClient(m.Socket)
	defer client.Close()
	return client.Get(ctx, path, nil, doc)
}

// Status returns the status of a member and of the boundary as this member sees it.
// It gives up soon, because a test may have frozen the process.
func (b *Boundary) Status(ctx context.Context, m *Member) (status api.Status, err error) {
	ctx, cancel := context.WithTimeout(ctx, 3*time.Second)
	defer cancel()
	err = m.get(ctx, "/v1/status", &status)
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
	return nil, errors.New("no leader")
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
				return fmt.Errorf("wait until %s: member %s has stopped; see %s", what, m.Name, m.LogFile())
			}
		}
		if !await.Sleep(ctx, 100*time.Millisecond) {
			return fmt.Errorf("wait until %s: %w (last error: %w)", what, ctx.Err(), err)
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
	return m.start(m.Name, m.LogFile(), append(slices.Clone(m.wrap), m.Exe, "serve", "--config", m.Config)...)
}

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
	text, _ := io.ReadAll(resp.Body)
	if resp.StatusCode != http.StatusOK {
		return fmt.Errorf("%s: %s", resp.Status, bytes.TrimSpace(text))
	}
	return nil
}

// LogFile returns the path of the member's log.
func (m *Member) LogFile() string { return filepath.Join(m.Dir, "mailraft.log") }
