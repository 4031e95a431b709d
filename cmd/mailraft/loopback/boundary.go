// Package loopback runs a complete mailraft cluster on one host, with each
// member in its own process listening on loopback ports. It sets the cluster up
// by running the same commands that an administrator would. It's used by
// "mailraft dev", the demo, and tests that stop, kill and replace members.
//
// Call [Start] with [Options] to get a running [Boundary] (the code's name for
// a cluster). Each [Member] can then be signaled, stopped and restarted
// individually.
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

// Options configures the cluster that Start runs.
type Options struct {
	Exe     string // path to the mailraft binary; defaults to the running executable
	Dir     string // absolute path of the directory that holds all data
	Members int    // excluding the witness; must be a multiple of Shards
	Shards  int    // number of groups to split the members into, each storing its own mail; 0 means 1
	// Witness adds a witness member.
	Witness      bool
	SMTPPort     int               // first of a range of consecutive SMTP ports; 0 picks free ports
	Domain       string            // domain to accept mail for; every address in it is a mailbox in the database DB1
	Params       map[string]string // cluster parameters; only applied when the cluster is created
	StartTimeout time.Duration     // how long Start waits for readiness; 0 means one minute
	Pprof        bool              // enables profiling
	Frontend     bool              // adds a frontend on the SMTP port following the members' ports
	StandbyCopy  bool              // gives DB1 a copy b to fail over to; no mail is replicated to it from copy a

	// Host, if non-nil, returns the IP address of member i, counting from 0.
	// Members with their own address use fixed ports. By default, all members
	// share 127.0.0.1.
	Host func(i int) string
	// Wrap, if non-nil, returns arguments to prepend to member i's command
	// line, for example to run it in a network namespace.
	Wrap func(i int) []string
	// EditConfig, if non-nil, can modify member i's configuration file before
	// it's written.
	EditConfig func(i int, text string) string
}

// Boundary is a local cluster and its processes. It is not safe for concurrent
// use. Members and Frontend shadow the options with the same names, so use
// b.Options.Members for the requested count.
type Boundary struct {
	Options
	Members  []*Member
	Frontend *Frontend // nil unless Options.Frontend is set
}

// Member is one cluster member and the child process that runs it.
type Member struct {
	// Placement holds the name and shard, and Locations the addresses and paths.
	Placement
	Locations
	ProxiedSMTP string // SMTP address that the frontend connects to; empty without a frontend
	Exe         string // binary to run on the next Start

	wrap        []string // see Options.Wrap
	clusterAddr string   // listen address for traffic between members
	process
}

// Start creates a cluster in o.Dir, or restarts the existing one, and waits
// until every member is ready. On failure, it stops any processes it started.
// Otherwise the caller must call Stop.
func Start(ctx context.Context, o Options) (*Boundary, error) {
	if o.Exe == "" {
		var err error
		if o.Exe, err = os.Executable(); err != nil {
			return nil, err
		}
	}
	o.StartTimeout = cmp.Or(o.StartTimeout, time.Minute)
	b := &Boundary{Options: o}
	ctx, cancel := context.WithTimeout(ctx, o.StartTimeout)
	defer cancel()
	if err := b.start(ctx); err != nil {
		b.Stop()
		return nil, err
	}
	return b, nil
}

// start writes the configuration files and starts all processes. A member
// without an identity has never joined a cluster, which means that setup is
// either new or was interrupted.
func (b *Boundary) start(ctx context.Context) error {
	if err := b.checkPorts(); err != nil {
		return err
	}

	err := b.writeMemberConfigs()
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
	if err == nil && b.Options.Frontend {
		err = b.startFrontend(ctx)
	}
	return err
}

// createBoundary bootstraps the cluster on the first member, adds the database
// and domain, and joins the remaining members. It skips steps that are already
// done, so it can resume an interrupted setup.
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
	// Only a leader with a quorum can grant a lease, so once the member has
	// one, the cluster can accept the changes below.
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

// Replace simulates replacing a failed server. It kills m, wipes its data, and
// rejoins it under the same name. The configuration and log files are kept.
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

// Join adds m to the cluster and starts it. tokenFlags are passed to "boundary
// token", and say which shard m joins, that it's a witness, or which member it
// replaces. m must be stopped, and at least one other member must be running.
func (b *Boundary) Join(ctx context.Context, m *Member, tokenFlags ...string) error {
	via, err := b.firstRunning()
	if err != nil {
		return err
	}
	// With "-o id", the command prints only the token.
	token, err := b.CLIOn(ctx, via, append([]string{"boundary", "token", "-o", "id"}, tokenFlags...)...)
	if err != nil {
		return err
	}
	if _, err := b.run(ctx, token, "boundary", "join", "--config", m.Config, via.clusterAddr); err != nil {
		return err
	}
	return m.Start()
}

func (b *Boundary) firstRunning() (*Member, error) {
	for _, m := range b.Members {
		if m.Running() {
			return m, nil
		}
	}
	return nil, errors.New("no member is running")
}

// initCommand returns the mailraft arguments that create the cluster on first.
func (b *Boundary) initCommand(first *Member) []string {
	args := []string{"boundary", "init", "--config", first.Config, "--name", "dev"}
	// By default, a new cluster doesn't accept mail until it has three voters,
	// and defers a message if too few members can store it. Relax both rules
	// for a smaller cluster.
	if len(b.Members) < 3 {
		args = append(args, "--set", fmt.Sprintf("min-voters=%d",
			len(b.Members)), "--set", "reject-message-on-shadow-failure=false")
	}
	for name, value := range b.Params {
		args = append(args, "--set", name+"="+value)
	}
	return args
}

// configure adds the database DB1 and the domain, which the cluster needs to
// accept and deliver mail. It skips whatever an earlier run has added.
func (b *Boundary) configure(ctx context.Context) error {
	if err := b.ensureDatabase(ctx); err != nil {
		return err
	}

	if out, err := b.CLI(ctx, "directory", "domain", "list", "-o", "id"); err != nil || out != "" {
		return err
	}
	_, err := b.CLI(ctx, "directory", "domain", "add", b.Domain, "--any-mailbox", "--database", "DB1")
	return err
}

// ensureDatabase adds DB1 and creates its Maildir directories, unless the
// cluster already has a database.
func (b *Boundary) ensureDatabase(ctx context.Context) error {
	if out, err := b.CLI(ctx, "database", "list", "-o", "id"); err != nil || out != "" {
		return err
	}

	copies := []string{"a"}
	if b.StandbyCopy {
		copies = append(copies, "b")
	}

	add := []string{"database", "add", "DB1"}
	for _, name := range copies {
		mailboxes := filepath.Join(b.Dir, "mail", "DB1", name)
		if err := os.MkdirAll(mailboxes, 0o700); err != nil {
			return err
		}
		// Maildir delivery creates a directory for each domain. Since there's
		// only one, make it a symlink to ".", which puts the mailboxes directly
		// in the copy's directory.
		if err := os.Symlink(".", filepath.Join(mailboxes, b.Domain)); err != nil && !errors.Is(err, fs.ErrExist) {
			return err
		}
		add = append(add, "--copy", name+"=maildir:"+mailboxes)
	}

	_, err := b.CLI(ctx, add...)
	return err
}

// CLI runs a mailraft command against the first running member and returns its
// trimmed output.
func (b *Boundary) CLI(ctx context.Context, args ...string) (string, error) {
	m, err := b.firstRunning()
	if err != nil {
		return "", err
	}
	return b.CLIOn(ctx, m, args...)
}

// CLIOn is like CLI, but runs the command against m.
func (b *Boundary) CLIOn(ctx context.Context, m *Member, args ...string) (string, error) {
	return b.run(ctx, "", append([]string{"--socket", m.Socket}, args...)...)
}

// run executes the mailraft binary with input as its stdin, and returns its output.
func (b *Boundary) run(ctx context.Context, input string, args ...string) (string, error) {
	out, err := program.Run(ctx, input, append([]string{b.Exe}, args...)...)
	if err != nil {
		return out, err
	}
	return strings.TrimSpace(out), nil
}

// Get fetches path from the first running member's admin API and decodes the
// response into doc.
func (b *Boundary) Get(ctx context.Context, path string, doc any) error {
	m, err := b.firstRunning()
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

// Status returns m's own status and its view of the cluster. It times out after
// three seconds, because a test may have frozen the process.
func (b *Boundary) Status(ctx context.Context, m *Member) (status api.Status, err error) {
	ctx, cancel := context.WithTimeout(ctx, 3*time.Second)
	defer cancel()
	err = m.get(ctx, "/v1/status", &status)
	return status, err
}

// Leader returns the first running member that claims to be the leader, or an
// error if none does.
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

// Ready waits until every running member is accepting mail or, for a witness,
// voting. It fails if ctx is done.
//
// It won't wait while a member that was started earlier is stopped, since that
// usually means a crash. So after stopping a member on purpose, Ready only
// succeeds if the others are already ready.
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

// waitFor polls f until it succeeds. It fails if ctx is done or a previously
// started member is no longer running. what names the awaited condition in
// error messages.
func (b *Boundary) waitFor(ctx context.Context, what string, f func() error) error {
	for {
		err := f()
		if err == nil {
			return nil
		}
		for _, m := range b.Members {
			// m.cmd is nil until the member is first started.
			if m.cmd != nil && !m.Running() {
				return fmt.Errorf("wait until %s: member %s has stopped; see %s", what, m.Name, m.LogFile())
			}
		}
		if !await.Sleep(ctx, 100*time.Millisecond) {
			return fmt.Errorf("wait until %s: %w (last error: %w)", what, ctx.Err(), err)
		}
	}
}

// Stop stops the frontend and all members, and waits for them to exit.
func (b *Boundary) Stop() {
	if b.Frontend != nil {
		b.Frontend.Stop()
	}
	for _, m := range b.Members {
		m.Stop()
	}
}

// Start starts the member's process if it isn't already running. It doesn't
// wait for the member to become ready.
func (m *Member) Start() error {
	return m.start(m.Name, m.LogFile(), append(slices.Clone(m.wrap), m.Exe, "serve", "--config", m.Config)...)
}

// Ready queries the server's /readyz endpoint once. It returns nil if the
// server is ready, or an error explaining why it isn't.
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

// LogFile returns the path of the file that receives the member's stdout and stderr.
func (m *Member) LogFile() string { return filepath.Join(m.Dir, "mailraft.log") }
