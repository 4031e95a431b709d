package pair

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/rpc"
	"net/url"
	"os"
	"strings"
	"time"

	"mailraft/internal/await"
	"mailraft/mailhost/doveadm"
	"mailraft/mailhost/dovecot"
	"mailraft/mailhost/link"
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
	files stateDir
	link  link.Config
}

// Order is a request on its way to the synchronization.
type Order struct {
	User   string
	Wanted request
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
func (c Control) ListMailboxes(ctx context.Context) ([]AffectedMailbox, []RemovedMailbox, error) {
	result, err := c.ask(ctx, noUser, listMailboxes)
	return result.Affected, result.Removed, err
}

// ListMessages returns the quarantined messages of a mailbox, and those that only its passive side has if it is suspended.
func (c Control) ListMessages(ctx context.Context, user string) ([]MissingMessage, error) {
	result, err := c.ask(ctx, user, listMissing)
	return result.Messages, err
}

// Recover gives a user the messages that ListMessages returns, except accepted ones, and ends a suspension. It returns their number.
func (c Control) Recover(ctx context.Context, user string) (int, error) {
	result, err := c.ask(ctx, user, recoverMissing)
	return result.Count, err
}

// Accept declares that the active server is right, and ends a suspension. The messages that Recover would give to the user stay hidden,
// and expire after 30 days. Accept returns their number.
func (c Control) Accept(ctx context.Context, user string) (int, error) {
	result, err := c.ask(ctx, user, acceptLoss)
	return result.Count, err
}

// RecoverAccepted undoes Accept, and returns the number of messages.
func (c Control) RecoverAccepted(ctx context.Context, user string) (int, error) {
	result, err := c.ask(ctx, user, recoverAccepted)
	return result.Count, err
}

// ask sends an order to the driver, and waits for the answer.
func (c Control) ask(ctx context.Context, user string, wanted request) (result Answer, err error) {
	other, err := c.findPeer()
	if err != nil {
		return result, err
	}

	order := Order{User: user, Wanted: wanted}
	if other.IsDriver {
		err = c.callPeer(ctx, other, "Execute", order, &result)
	} else {
		result, err = c.execute(ctx, order)
	}

	switch {
	case ctx.Err() != nil:
		return result, errors.New(`interrupted; "mailraft dovecot quarantine" lists the mail that still needs a decision`)
	case result.Failure != "":
		return result, fmt.Errorf("mailbox %s: %s", user, result.Failure)
	}
	return result, err
}

// execute carries out an order on the driver. Orders are idempotent, so it sends the order again after a restart of the service.
func (c Control) execute(ctx context.Context, o Order) (result Answer, err error) {
	if o.Wanted == listMailboxes {
		return c.readMailboxes()
	}
	if r := load[checkpoint](c.files, nameFile(o.User, checkpointSuffix)); !r.awaitsDecision() {
		return result, fmt.Errorf(`no mailbox %s is suspended or has quarantined mail; "mailraft dovecot quarantine" lists them`, o.User)
	}

	for reachedAt := time.Now(); time.Since(reachedAt) < restartTime && await.Sleep(ctx, 100*time.Millisecond); {
		var client *rpc.Client
		if client, err = rpc.Dial("unix", c.files.pathOf(socketFile)); err != nil {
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
	return result, fmt.Errorf("the synchronization does not run: %w; on both servers, run: systemctl restart mailraft-host", err)
}

// readMailboxes answers listMailboxes from the files of the driver.
func (c Control) readMailboxes() (result Answer, err error) {
	entries, err := os.ReadDir(string(c.files))
	for _, e := range entries {
		name, isCheckpoint := strings.CutSuffix(e.Name(), checkpointSuffix)
		user, _ := url.PathUnescape(name) // nameFile has made it
		if r := load[checkpoint](c.files, e.Name()); isCheckpoint && r.awaitsDecision() {
			m := AffectedMailbox{User: user, IsSuspended: r.isSuspended(), Quarantined: r.Quarantined, Accepted: r.Accepted}
			result.Affected = append(result.Affected, m)
		}
	}

	for _, r := range load[[]removal](c.files, removedFile) {
		result.Removed = append(result.Removed, r.RemovedMailbox)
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
func (p *Pair) serveOrders(ctx context.Context, dir stateDir) (net.Listener, error) {
	// A killed process leaves its socket behind. The directory keeps other users away from the new one.
	if err := errors.Join(dir.remove(socketFile), os.Chmod(string(dir), 0o700)); err != nil {
		return nil, err
	}
	listener, err := net.Listen("unix", dir.pathOf(socketFile))
	if err != nil {
		return nil, err
	}

	go func() {
		defer listener.Close()
		for conn, err := listener.Accept(); err == nil; conn, err = listener.Accept() {
			ctx, cancel := context.WithCancel(ctx)
			go link.ServeCalls(conn, ControlService, executor{ctx: ctx, execute: p.submitRequest}, cancel)
		}
	}()
	return listener, nil
}
