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
// the active Dovecot server to the passive one. After each round, it reports
// the passive copy's data-through time to the cluster, so that a failover only
// has to resubmit newer mail.
func dovecotSyncCommand() *cli.Command {
	help := "replicate mailboxes between two Dovecot servers, remove duplicates, and report progress to the cluster\n" +
		"\"host serve\" runs this on one of the two servers. " +
		"It keeps running if the cluster or the other server is unreachable.\n\n" +
		example("mailraft dovecot sync --peer mbx2.example.org:12345 --database DB1 --copy a --peer-copy b")
	return hide(newCommand("sync", help, noArguments.guard(syncDovecot), append([]cli.Flag{
		stringFlag("peer", "`HOST:PORT` of doveadm on the other server, or - to run that server's commands from standard input"),
		stringFlag("database",
			"`NAME` of the database to report progress for; if omitted, nothing is reported and this server is treated as active"),
		stringFlag("copy", "`NAME` of the copy on this server"),
		stringFlag("peer-copy", "`NAME` of the copy on the other server"),
		&cli.DurationFlag{Name: "interval", Value: 4 * time.Second, Usage: "`TIME` between the starts of consecutive sync rounds"},
		boolFlag("once", "check every mailbox with Dovecot once and exit; the exit code is 0 only if all syncs and reports succeed"),
		dovecotConfigFlag,
	}, connectionFlags()...)...))
}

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

	service := &scheduler.Pair{Local: localDovecot(c), Peer: peer, Boundary: remoteBoundary(c), Logger: newLogger("dovecot", "info", false)}
	service.PeerCopy = scheduler.CopyID{Database: c.String("database"), Copy: c.String("peer-copy")}
	if c.Bool("once") {
		r, err := service.SynchronizeOnce(c.Context)
		if err != nil && r.Mailboxes == 0 {
			return err
		}
		return errors.Join(printRound(c, r), err)
	}

	c.App.ErrWriter = logbuffer.Stderr // so that newClient's warnings can't block replication
	return service.Run(c.Context, c.Duration("interval"))
}

// servePeer implements "--peer -", the remote end of replication. It serves the
// other server's commands over standard input and output.
func servePeer(c *cli.Context) error {
	server, err := dovecot.ResolveConfig(c.Context, localDovecot(c))
	if err != nil {
		return err
	}
	server.UsesRunningConfig = localDovecot(c).Config == ""

	type stdio struct {
		io.Reader
		io.WriteCloser
	}
	return remote.Serve(c.Context, server, stdio{Reader: os.Stdin, WriteCloser: os.Stdout})
}

func remoteBoundary(c *cli.Context) *scheduler.RemoteBoundary {
	return &scheduler.RemoteBoundary{
		Database:      c.String("database"),
		Copy:          c.String("copy"),
		PeerCopy:      c.String("peer-copy"),
		IsSingleRound: c.Bool("once"),
		NewClient: func(ctx context.Context) (*api.Client, error) {
			limited := *c
			limited.Context = ctx
			return newClient(&limited)
		},
	}
}
