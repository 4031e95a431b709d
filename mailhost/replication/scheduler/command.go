package scheduler

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/rpc"
	"os"
	"time"

	"mailraft/internal/await"
	"mailraft/mailhost/doveadm"
	"mailraft/mailhost/dovecot"
	"mailraft/mailhost/replication"
	"mailraft/mailhost/sshlink"
	"mailraft/mailhost/statedir"
)

// This file is the side of the administrator's commands. They concern a mailbox that is suspended, which the service no longer
// copies because it is damaged, and quarantined mail, which has vanished from the active server and is kept in a hidden folder.
//
// On the driver, a command reaches the synchronization through a socket that only root can open. On the other server, it first
// crosses the link. No order passes through the boundary, because the witness must not read subjects or give up mail.

// ControlService is the name of these calls, on the link and on the socket.
const ControlService = "Pair"

const (
	socketFile = "orders"
	// restartTime is how long a command waits for a synchronization that does not run.
	restartTime = 30 * time.Second
)

// Control is the way from either server to the synchronization. Its methods about one user wait for the next round.
type Control struct {
	files statedir.Dir
	link  sshlink.Config
}

// Order is the wish of an administrator on its way to the synchronization.
type Order struct {
	User   string // empty: list the mailboxes that are affected
	Action replication.Action
}

// Answer is the result of an Order.
type Answer struct {
	replication.Answer

	// Only an order without a user sets these.
	Affected []AffectedMailbox
	Removed  []replication.RemovedMailbox // the oldest first
}

// OpenControl returns an error unless this server is one of a pair, and the caller can read its secret.
func OpenControl(ctx context.Context, s doveadm.Server) (Control, error) {
	layout, err := dovecot.ReadLayout(ctx, s)
	if err != nil {
		return Control{}, err
	}
	config, err := dovecot.ReadLink(ctx, layout.Server())
	return Control{files: findStateDir(layout), link: config}, err
}

// AffectedMailbox is a mailbox with mail that its user does not have.
type AffectedMailbox struct {
	User        string
	IsSuspended bool
	Quarantined int // messages that are kept until an administrator decides
	Accepted    int // messages whose loss was accepted, and that have not expired yet
}

// ListMailboxes returns the mailboxes that are suspended or have quarantined mail, as of their last round, and those of removed users.
func (c Control) ListMailboxes(ctx context.Context) ([]AffectedMailbox, []replication.RemovedMailbox, error) {
	result, err := c.ask(ctx, Order{})
	return result.Affected, result.Removed, err
}

// ListMessages returns the quarantined messages of a mailbox, and those that only its passive side has if it is suspended.
func (c Control) ListMessages(ctx context.Context, user string) ([]replication.MissingMessage, error) {
	result, err := c.ask(ctx, Order{User: user, Action: replication.ListMissing})
	return result.Messages, err
}

// Recover gives a user the messages that ListMessages returns, except accepted ones, and ends a suspension. It returns their number.
func (c Control) Recover(ctx context.Context, user string) (int, error) {
	result, err := c.ask(ctx, Order{User: user, Action: replication.RecoverMissing})
	return result.Count, err
}

// Accept declares that the active server is right, and ends a suspension. The messages that Recover would give to the user stay hidden,
// and expire after 30 days. Accept returns their number.
func (c Control) Accept(ctx context.Context, user string) (int, error) {
	result, err := c.ask(ctx, Order{User: user, Action: replication.AcceptLoss})
	return result.Count, err
}

// RecoverAccepted undoes Accept, and returns the number of messages.
func (c Control) RecoverAccepted(ctx context.Context, user string) (int, error) {
	result, err := c.ask(ctx, Order{User: user, Action: replication.RecoverAccepted})
	return result.Count, err
}

// ask sends an order to the driver, and waits for the answer.
func (c Control) ask(ctx context.Context, order Order) (result Answer, err error) {
	other, err := c.findPeer()
	if err != nil {
		return result, err
	}

	if other.IsDriver {
		err = c.callPeer(ctx, other, "Execute", order, &result)
	} else {
		result, err = c.execute(ctx, order)
	}

	switch {
	case ctx.Err() != nil:
		return result, errors.New(`interrupted; run "mailraft dovecot quarantine" to see which mail still needs a decision`)
	case result.Failure != "":
		return result, fmt.Errorf("mailbox %s: %s", order.User, result.Failure)
	}
	return result, err
}

// execute carries out an order on the driver. Orders are idempotent, so it sends the order again after a restart of the service.
func (c Control) execute(ctx context.Context, o Order) (result Answer, err error) {
	if o.User == "" {
		return c.readMailboxes()
	}
	if !replication.ReadSummary(c.files, o.User).AwaitsDecision() {
		return result, fmt.Errorf("mailbox %s is not suspended and has no quarantined mail; "+
			`run "mailraft dovecot quarantine" to list affected mailboxes`, o.User)
	}

	for reachedAt := time.Now(); time.Since(reachedAt) < restartTime && await.Sleep(ctx, 100*time.Millisecond); {
		var client *rpc.Client
		if client, err = rpc.Dial("unix", c.files.Join(socketFile)); err != nil {
			continue
		}

		context.AfterFunc(ctx, func() { client.Close() })
		err = client.Call(ControlService+".Execute", o, &result)
		client.Close()
		if err == nil {
			return result, nil
		}
		reachedAt = time.Now()
	}
	return result, fmt.Errorf("the replication service is not running: %w; on both servers, run: systemctl restart mailraft-host", err)
}

// readMailboxes answers an order without a user from the files of the driver.
func (c Control) readMailboxes() (Answer, error) {
	result := Answer{Removed: replication.ListRemoved(c.files)}
	users, err := replication.ListUsers(c.files)
	for _, user := range users {
		if s := replication.ReadSummary(c.files, user); s.AwaitsDecision() {
			m := AffectedMailbox{User: user, IsSuspended: s.IsSuspended, Quarantined: s.Quarantined, Accepted: s.Accepted}
			result.Affected = append(result.Affected, m)
		}
	}
	return result, err
}

// executor has the method that net/rpc calls for an order.
type executor struct {
	ctx     context.Context
	execute func(context.Context, Order) (Answer, error)
}

// Execute carries out an order.
func (e executor) Execute(o Order, result *Answer) (err error) {
	*result, err = e.execute(e.ctx, o)
	return err
}

// serveOrders opens the socket for commands. The caller has locked the directory, and closes the listener.
func (p *Pair) serveOrders(ctx context.Context, dir statedir.Dir) (net.Listener, error) {
	// A killed process leaves its socket behind. The directory keeps other users away from the new one.
	if err := errors.Join(dir.Remove(socketFile), os.Chmod(string(dir), 0o700)); err != nil {
		return nil, err
	}
	listener, err := net.Listen("unix", dir.Join(socketFile))
	if err != nil {
		return nil, err
	}

	go func() {
		defer listener.Close()
		for conn, err := listener.Accept(); err == nil; conn, err = listener.Accept() {
			ctx, cancel := context.WithCancel(ctx)
			go sshlink.ServeCalls(conn, ControlService, executor{ctx: ctx, execute: p.submitOrder}, cancel)
		}
	}()
	return listener, nil
}
