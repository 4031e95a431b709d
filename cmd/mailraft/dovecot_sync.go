package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"strings"
	"time"

	"mailraft/admin/api"
	"mailraft/internal/logbuffer"
	"mailraft/internal/mail"
	"mailraft/resubmit/dovecot"

	"github.com/urfave/cli/v2"
)

var dovecotPeerFlag = stringFlag("peer", "`HOST:PORT` of doveadm on the other server")

// dovecotSyncCommand replicates the mailboxes between two Dovecot servers, in rounds. After each round it reports to the
// boundary up to which time both servers are complete, so that a failover sends only newer mail again.
func dovecotSyncCommand() *cli.Command {
	return &cli.Command{
		Name:   "sync",
		Hidden: true,
		Usage:  "keep two Dovecot servers synchronized, put twins away, and report to the boundary",
		Description: "Run it as root on one of the two servers. It continues if the boundary or the other server is unreachable.\n\n" +
			example("mailraft dovecot sync --peer mbx2.example.org:12345 --database DB1 --copy a --peer-copy b"),
		Flags: append([]cli.Flag{
			dovecotPeerFlag,
			stringFlag("database", "`NAME` of the database to report about; default: no reports"),
			stringFlag("copy", "`NAME` of the copy on this server"),
			stringFlag("peer-copy", "`NAME` of the copy on the other server"),
			&cli.DurationFlag{Name: "every", Value: time.Minute, Usage: "`TIME` from the start of one round to the next"},
			boolFlag("once", "end after one round; the exit code is 0 only if all mailboxes and the reports have succeeded"),
			dovecotConfigFlag,
		}, connectionFlags()...),
		Action: syncDovecot,
	}
}

// dovecotTwinsCommand removes twins from the users' folders. Twins are two deliveries of one message: the failed server had
// stored it, a failover sent it to the other server again, and replication then brings both together.
func dovecotTwinsCommand() *cli.Command {
	return &cli.Command{
		Name:  "twins",
		Usage: "put away the second delivery of a message, for servers with a replication of their own",
		Description: "Twins go to the folder Expunged. Run it with --peer when a server has returned, before the replication starts: " +
			"afterwards it cannot tell whether a user has seen both twins, and keeps more of them. " +
			"Without --peer, run it on the active server.\n\n" +
			example("mailraft dovecot twins --peer mbx2.example.org:12345"),
		Flags:  []cli.Flag{dovecotPeerFlag, dovecotConfigFlag},
		Action: putTwinsAway,
	}
}

func newDovecotPair(c *cli.Context) (*dovecot.Pair, error) {
	peer := strings.TrimPrefix(c.String("peer"), "tcp:") // as doveadm sync wants it
	if _, _, err := net.SplitHostPort(peer); err != nil && peer != "" {
		return nil, usageError("--peer: %w; want HOST:PORT", err)
	}
	local := dovecot.Server{Config: c.String("dovecot-config")}
	pair := &dovecot.Pair{Local: local, Peer: peer, Logger: newLogger("dovecot", "info", false)}
	return pair, noArguments.check(c)
}

func putTwinsAway(c *cli.Context) error {
	pair, err := newDovecotPair(c)
	if err != nil {
		return err
	}
	return printRound(c, "checked", pair.PutTwinsAway(c.Context))
}

// printRound prints the number of mailboxes, or returns an error that names those that have failed.
func printRound(c *cli.Context, verb string, r dovecot.Result) error {
	err := r.Err
	for _, f := range r.Failed {
		err = errors.Join(err, fmt.Errorf("mailbox %s: %s", f.Mailbox, f.Err))
	}
	if err == nil {
		fmt.Fprintf(c.App.Writer, "mailboxes %s: %d\n", verb, r.Mailboxes)
	}
	return err
}

func syncDovecot(c *cli.Context) error {
	pair, err := newDovecotPair(c)
	namesCopies := c.String("copy") != "" && c.String("peer-copy") != ""
	switch {
	case err != nil:
		return err
	case pair.Peer == "":
		return usageError("name the other server with --peer HOST:PORT")
	case c.String("database") != "" && !namesCopies:
		return usageError("--database requires --copy and --peer-copy")
	case c.Duration("every") <= 0:
		return usageError("--every must be more than 0")
	case c.Bool("once"):
		r := pair.Synchronize(c.Context)
		return errors.Join(printRound(c, "synchronized", r), reportRound(c, r))
	}
	c.App.ErrWriter = logbuffer.Stderr // newClient prints warnings
	pair.Patience = 30 * time.Second
	defer pair.Wait()
	for next := time.Tick(c.Duration("every")); ; {
		began := time.Now()
		r := pair.Synchronize(c.Context)
		if c.Context.Err() != nil {
			return nil
		}
		failed := listFailures(r)
		for _, f := range failed {
			pair.Logger.Warn("synchronization failed, will retry", "mailbox", f.Mailbox, "error", f.Error)
		}
		took := time.Since(began).Round(time.Millisecond)
		pair.Logger.Info("round ended", "mailboxes", r.Mailboxes, "failures", len(failed), "took", took)
		if err := reportRound(c, r); err != nil {
			pair.Logger.Warn("report to the boundary failed, will retry", "error", err)
		}
		select {
		case <-next:
		case <-c.Context.Done():
			return nil
		}
	}
}

// reportRound reports the result of a round for both directions, because this server does not know which copy is active.
// It creates a new client each time, because newClient renews the certificate.
func reportRound(c *cli.Context, r dovecot.Result) error {
	if c.String("database") == "" {
		return nil
	}
	limited := *c
	ctx, cancel := context.WithTimeout(c.Context, 30*time.Second)
	defer cancel()
	limited.Context = ctx
	client, err := newClient(&limited)
	if err != nil {
		return err
	}
	defer client.Close()
	failed := listFailures(r)
	report := api.CopyReport{Failed: failed[:min(len(failed), 1000)]} // limits the size of the request
	if !r.Through.IsZero() {
		report.DataThrough = api.MomentAt(mail.At(r.Through))
	}
	route := apiPath("databases", c.String("database"), "report")
	for filled, source := range map[string]string{"copy": "peer-copy", "peer-copy": "copy"} {
		report.Copy, report.From = c.String(filled), c.String(source)
		err = cmp.Or(client.Post(ctx, route, nil, report, new(api.Change)), err)
	}
	return err
}

// listFailures returns the mailboxes that have failed, or one entry for a round that has failed.
func listFailures(r dovecot.Result) (failed []api.FailedMailbox) {
	if r.Err != nil {
		r.Failed = []dovecot.Failure{{Mailbox: api.AllMailboxes, Err: r.Err}}
	}
	for _, f := range r.Failed {
		failed = append(failed, api.FailedMailbox{Mailbox: f.Mailbox, Error: fmt.Sprintf("%.300s", f.Err)})
	}
	return failed
}
