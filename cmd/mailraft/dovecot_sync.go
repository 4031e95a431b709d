package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"strings"
	"time"

	"mailraft/admin/api"
	"mailraft/internal/logbuffer"
	"mailraft/mailhost/doveadm"
	"mailraft/mailhost/doveadm/remote"
	"mailraft/mailhost/dovecot"
	"mailraft/mailhost/replication/scheduler"

	"github.com/urfave/cli/v2"
)

// dovecotSyncCommand returns "dovecot sync", which replicates mailboxes from
// the active Dovecot server to the passive one. Each server holds one copy of
// the mailbox database.
//
// Replication runs in rounds. After each round, the command tells the cluster
// the passive copy's data-through time. After a failover, the cluster only has
// to deliver newer mail again.
func dovecotSyncCommand() *cli.Command {
	help := "replicate mailboxes between two Dovecot servers, remove duplicates, and report progress to the cluster\n" +
		"\"host serve\" runs this on one of the two servers. " +
		"It keeps running if the cluster or the other server is unreachable.\n\n" +
		example("mailraft dovecot sync --peer mbx2.example.org:12345 --database DB1 --copy a --peer-copy b")
	return hide(newCommand("sync", help, noArguments.checkBefore(syncDovecot), append([]cli.Flag{
		stringFlag("peer", "`HOST:PORT` of doveadm on the other server, or - to run that server's commands from standard input"),
		stringFlag("database",
			"`NAME` of the database to report progress for; if omitted, nothing is reported and this server is treated as active"),
		stringFlag("copy", "`NAME` of the copy on this server"),
		stringFlag("peer-copy", "`NAME` of the copy on the other server"),
		durationFlag("interval", 4*time.Second, "`TIME` between the starts of consecutive sync rounds"),
		boolFlag("once", "check every mailbox with Dovecot once and exit; the exit code is 0 only if all syncs and reports succeed"),
		dovecotConfigFlag,
	}, connectionFlags()...)...))
}

// localDovecot returns this host's Dovecot server, as selected by --dovecot-config.
func localDovecot(c *cli.Context) doveadm.Server {
	return doveadm.Server{Config: c.String("dovecot-config")}
}

// printRound prints the number of mailboxes synced in a successful round.
// Otherwise, it returns an error listing the failures.
func printRound(c *cli.Context, r scheduler.Result) error {
	err := r.Err
	for _, f := range r.Failed {
		err = errors.Join(err, fmt.Errorf("mailbox %s: %s", f.Mailbox, f.Err))
	}
	if err == nil {
		fmt.Fprintf(c.App.Writer, "mailboxes synchronized: %d\n", r.Mailboxes)
	}
	return err
}

// syncDovecot implements "dovecot sync". It replicates until it's interrupted,
// or makes a single pass with --once. With "--peer -", it acts as the remote
// end instead.
func syncDovecot(c *cli.Context) error {
	peer := strings.TrimPrefix(c.String("peer"), "tcp:") // also accept doveadm sync's address syntax
	_, _, peerErr := net.SplitHostPort(peer)
	hasCopyNames := c.String("copy") != "" && c.String("peer-copy") != ""
	switch {
	case peer == "":
		return usageError("specify the other server with --peer HOST:PORT")
	case peer == "-":
		return servePeer(c)
	case peerErr != nil:
		return usageError("--peer: %w; expected HOST:PORT", peerErr)
	case c.String("database") != "" && !hasCopyNames:
		return usageError("--database requires --copy and --peer-copy")
	case c.Duration("interval") <= 0:
		return usageError("--interval must be greater than 0")
	}

	pair := &scheduler.Pair{
		Local:    localDovecot(c),
		Peer:     peer,
		Boundary: newRemoteBoundary(c),
		Logger:   newLogger("dovecot", "info", false /* asJSON */),
	}
	pair.PeerCopy = scheduler.CopyID{Database: c.String("database"), Copy: c.String("peer-copy")}
	if c.Bool("once") {
		r, err := pair.SynchronizeOnce(c.Context)
		// r lists the mailboxes that failed, whereas err is a problem with the
		// service or the cluster. Print r too, unless no mailbox was reached.
		if err != nil && r.Mailboxes == 0 {
			return err
		}
		return errors.Join(printRound(c, r), err)
	}

	// newClient writes its warnings to ErrWriter. Buffer them, so that a
	// stalled log reader can't block replication.
	c.App.ErrWriter = logbuffer.Stderr
	return pair.Run(c.Context, c.Duration("interval"))
}

// servePeer implements "--peer -", the remote end of replication. "host serve"
// starts it when the other server connects. It reads that server's commands
// from standard input, runs them on the local Dovecot, and writes the results
// to standard output.
func servePeer(c *cli.Context) error {
	server, err := dovecot.ResolveConfig(c.Context, localDovecot(c))
	if err != nil {
		return err
	}
	// Without --dovecot-config, doveadm can get its settings from the running
	// Dovecot, which is faster.
	server.UsesRunningConfig = localDovecot(c).Config == ""

	type stdio struct {
		io.Reader
		io.WriteCloser
	}
	plugins := dovecot.PluginMonitor{Server: server}
	return remote.Serve(c.Context, server, plugins.Check, stdio{Reader: os.Stdin, WriteCloser: os.Stdout})
}

// newRemoteBoundary returns the replication service's connection to the
// cluster. The service uses it to find out which server is active and to report
// progress.
func newRemoteBoundary(c *cli.Context) *scheduler.RemoteBoundary {
	return &scheduler.RemoteBoundary{
		Database:      c.String("database"),
		Copy:          c.String("copy"),
		PeerCopy:      c.String("peer-copy"),
		IsSingleRound: c.Bool("once"),
		NewClient: func(ctx context.Context) (*api.Client, error) {
			// newClient takes its deadline from the cli.Context, so give it a
			// copy that carries ctx.
			limited := *c
			limited.Context = ctx
			return newClient(&limited)
		},
	}
}
