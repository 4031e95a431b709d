package scheduler

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"net/rpc"
	"os"
	"time"

	"mailraft/internal/await"
	"mailraft/internal/phrase"
	"mailraft/mailhost/doveadm"
	"mailraft/mailhost/dovecot"
	"mailraft/mailhost/replication"
	"mailraft/mailhost/sshlink"
	"mailraft/mailhost/statedir"
)

// This file routes an administrator's commands to the replication service.
//
// On the driver, a command reaches the service through a Unix socket that only
// root can open. On the peer, it's first forwarded over the SSH link to the
// driver's [Control.ServePeer]. Commands never pass through the cluster,
// because it may include a witness, which must not be able to read subjects or
// discard mail.

// ControlService is the RPC service name used by [Control], on both the SSH
// link and the Unix socket.
const ControlService = "Pair"

const (
	// socketFile is the name of the Unix socket in the service's state directory.
	socketFile = "orders"
	// restartTimeout is how long a command waits for the replication service if
	// it isn't running.
	restartTimeout = 30 * time.Second
)

// Control sends an administrator's commands to the replication service from
// either server of the pair. Methods that take a user block until that
// mailbox's next job has handled the request. Except for Reseed and DeleteKept,
// they return an error if the mailbox isn't suspended and has no quarantined,
// accepted or lost mail.
// An Answer can have Notes even if there's an error.
type Control struct {
	stateDir statedir.Dir
	link     sshlink.Config
}

// AdminRequest is the RPC request for an administrator's command.
type AdminRequest struct {
	User   string // if empty, list the affected mailboxes
	Action replication.Action
}

// AdminResponse is the RPC response to an [AdminRequest]. The embedded Answer
// is the result of a request for one user, including any failure to carry it
// out.
type AdminResponse struct {
	replication.Answer

	// These are set only if the request has no User.
	Affected []AffectedMailbox
	Removed  []replication.RemovedMailbox // oldest first
}

// OpenControl returns a Control for the pair that s belongs to. It fails if s
// isn't part of a pair or the caller can't read the pair's secret.
func OpenControl(ctx context.Context, s doveadm.Server) (Control, error) {
	layout, err := dovecot.ReadLayout(ctx, s)
	if err != nil {
		return Control{}, err
	}
	config, err := dovecot.ReadLink(ctx, layout.Server())
	return Control{stateDir: stateDirFor(layout), link: config}, err
}

// AffectedMailbox describes a mailbox that is suspended, has lost its mail on
// both servers, or has mail set aside where its user can't see it.
type AffectedMailbox struct {
	User        string
	IsSuspended bool
	Quarantined int // messages awaiting an administrator's decision
	Accepted    int // messages accepted as lost that haven't expired yet
	Lost        int // see [replication.Summary]
}

// ListMailboxes returns the affected mailboxes as of their last job, and the
// archived mailboxes of removed users.
func (c Control) ListMailboxes(ctx context.Context) ([]AffectedMailbox, []replication.RemovedMailbox, error) {
	result, err := c.send(ctx, AdminRequest{})
	return result.Affected, result.Removed, err
}

// ListRemoved returns the archived mailboxes of removed users, on either server
// of a pair. l is this server's layout.
func ListRemoved(ctx context.Context, l dovecot.Layout) ([]replication.RemovedMailbox, error) {
	if dir := stateDirFor(l); !statedir.Load[knownPeer](dir, peerFile).IsDriver {
		return replication.ListRemoved(dir), nil
	}

	c, err := OpenControl(ctx, l.Server())
	if err != nil {
		return nil, err
	}
	_, removed, err := c.ListMailboxes(ctx)
	return removed, err
}

// ListMessages returns user's quarantined messages and those accepted as lost.
// If the mailbox is suspended, it also returns the messages that exist only on
// the passive server.
func (c Control) ListMessages(ctx context.Context, user string) (replication.Answer, error) {
	result, err := c.send(ctx, AdminRequest{User: user, Action: replication.ListMissing})
	return result.Answer, err
}

// Recover restores the messages listed by [Control.ListMessages], except those
// accepted as lost, and lifts any suspension. The answer counts the messages
// restored.
func (c Control) Recover(ctx context.Context, user string) (replication.Answer, error) {
	result, err := c.send(ctx, AdminRequest{User: user, Action: replication.RecoverMissing})
	return result.Answer, err
}

// Accept declares the active server's mailbox correct and lifts any suspension.
// The messages that [Control.Recover] would have restored remain hidden and
// expire after 30 days. The answer counts those messages.
func (c Control) Accept(ctx context.Context, user string) (replication.Answer, error) {
	result, err := c.send(ctx, AdminRequest{User: user, Action: replication.AcceptLoss})
	return result.Answer, err
}

// RecoverAccepted undoes [Control.Accept]. The answer counts the messages restored.
func (c Control) RecoverAccepted(ctx context.Context, user string) (replication.Answer, error) {
	result, err := c.send(ctx, AdminRequest{User: user, Action: replication.RecoverAccepted})
	return result.Answer, err
}

// DeleteKept schedules the deletion of a removed user's archives that would
// otherwise be kept indefinitely. It doesn't need a job, or touch the mailbox of
// a new user with that name.
func (c Control) DeleteKept(ctx context.Context, user string) error {
	_, err := c.send(ctx, AdminRequest{User: user, Action: replication.DeleteKept})
	return err
}

// Reseed schedules user's passive mailbox to be archived and copied again. It
// works for any mailbox that has been replicated and isn't suspended, and
// doesn't wait for the copying.
func (c Control) Reseed(ctx context.Context, user string) error {
	_, err := c.send(ctx, AdminRequest{User: user, Action: replication.Reseed})
	return err
}

// send sends req to the driver, which may be this server, and waits for the
// response. It returns the response's Failure, if any, as an error.
func (c Control) send(ctx context.Context, req AdminRequest) (result AdminResponse, err error) {
	other, err := c.loadPeer()
	if err != nil {
		return result, err
	}

	if other.IsDriver {
		err = c.callPeer(ctx, other, "Execute", req, &result)
	} else {
		result, err = c.execute(ctx, req)
	}

	switch {
	case ctx.Err() != nil:
		return result, errors.New(`interrupted; run "mailraft dovecot quarantine" to see which mail still needs a decision`)
	case result.Failure != "":
		return result, fmt.Errorf("mailbox %s: %s", req.User, result.Failure)
	}
	return result, err
}

// execute handles req on the driver.
func (c Control) execute(ctx context.Context, req AdminRequest) (result AdminResponse, err error) {
	if req.User == "" {
		return c.readMailboxes()
	}
	if req.Action == replication.DeleteKept { // the name's current checkpoint has nothing to do with its archives
		return c.callService(ctx, req)
	}

	// Accepting a renamed account's loss makes it an alias, and repeating that
	// command must not write off the new name's mail.
	owner := replication.ReadSummary(c.stateDir, req.User).AliasOf
	if owner != "" && req.Action == replication.AcceptLoss {
		return result, fmt.Errorf("mailbox %s is replicated as %s and has no loss of its own; to see whether %[2]s is missing mail, run: %s",
			req.User, owner, phrase.ShellCommand("mailraft dovecot quarantine", owner))
	}

	req.User = cmp.Or(owner, req.User)
	switch s := replication.ReadSummary(c.stateDir, req.User); {
	case req.Action == replication.Reseed && (s.PushActivation == 0 || s.IsSuspended):
		return result, fmt.Errorf(`mailbox %s is not being replicated; check its name and "mailraft status"`, req.User)
	case req.Action != replication.Reseed && !s.AllowsAdminRequest():
		return result, fmt.Errorf("mailbox %s is not suspended and has no quarantined mail; "+
			`run "mailraft dovecot quarantine" to list affected mailboxes`, req.User)
	}
	return c.callService(ctx, req)
}

// callService passes req to the local service. If the service restarts in the
// meantime, it resends the request, which is safe because repeating it has no
// further effect.
func (c Control) callService(ctx context.Context, req AdminRequest) (result AdminResponse, err error) {
	// Retry until the service has been unreachable for restartTimeout. A call
	// only fails if it's cut short, possibly after a long wait, so the timeout
	// starts over after each one. Other failures come back in result.Failure.
	for reachedAt := time.Now(); time.Since(reachedAt) < restartTimeout && await.Sleep(ctx, 100*time.Millisecond); {
		var client *rpc.Client
		if client, err = rpc.Dial("unix", c.stateDir.Join(socketFile)); err != nil {
			continue
		}

		context.AfterFunc(ctx, func() { client.Close() })
		err = client.Call(ControlService+".Execute", req, &result)
		client.Close()
		if err == nil {
			return result, nil
		}
		reachedAt = time.Now()
	}
	return result, fmt.Errorf("the replication service is not running: %w; on both servers, run: systemctl restart mailraft-host", err)
}

// readMailboxes lists the affected mailboxes directly from the driver's state
// files, so it works even if the service isn't running.
func (c Control) readMailboxes() (AdminResponse, error) {
	result := AdminResponse{Removed: replication.ListRemoved(c.stateDir)}
	users, err := replication.ListUsers(c.stateDir)
	for _, user := range users {
		if s := replication.ReadSummary(c.stateDir, user); s.AllowsAdminRequest() {
			result.Affected = append(result.Affected, AffectedMailbox{
				User: user, IsSuspended: s.IsSuspended, Quarantined: s.Quarantined, Accepted: s.AcceptedLosses, Lost: s.Lost,
			})
		}
	}
	return result, err
}

// executor adapts a request handler for net/rpc, whose methods don't receive a context.
type executor struct {
	ctx     context.Context
	execute func(context.Context, AdminRequest) (AdminResponse, error)
}

// Execute is the RPC method.
func (e executor) Execute(req AdminRequest, result *AdminResponse) (err error) {
	*result, err = e.execute(e.ctx, req)
	return err
}

// serveControlSocket starts serving admin requests on a Unix socket in dir. The
// caller must hold the directory's lock, and is responsible for closing the
// listener.
func (p *Pair) serveControlSocket(ctx context.Context, dir statedir.Dir) (net.Listener, error) {
	// Remove any stale socket left by a killed process. The directory's
	// permissions are what keep other users from connecting.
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
			// ServeCalls calls cancel if the client disconnects, which
			// withdraws its request.
			ctx, cancel := context.WithCancel(ctx)
			go sshlink.ServeCalls(conn, ControlService, executor{ctx: ctx, execute: p.submitRequest}, cancel)
		}
	}()
	return listener, nil
}
