package scheduler

import (
	"context"
	"fmt"
	"sync/atomic"

	"mailraft/mailhost/doveadm"
	"mailraft/mailhost/doveadm/mailbox"
	"mailraft/mailhost/doveadm/remote"
	"mailraft/mailhost/replication"
	"mailraft/mailhost/sshlink"
)

// side is one of the two servers.
type side = replication.Side

const local, peer = replication.Local, replication.Peer

// servers is the only way in which the service reaches the two servers. So tests can put a model in their place.
// It is safe for concurrent use.
type servers interface {
	replication.Servers
	// survey looks at the mailboxes and the disks of one side.
	survey(context.Context, side, doveadm.SurveyRequest) (doveadm.Survey, error)
	// checkPeer returns an error unless the peer answers. It must succeed once before the peer is used.
	checkPeer(context.Context) error
}

// reach returns one of the two servers.
func (p *Pair) reach(s side) mailbox.Server { return replication.Reach(p.servers, s) }

// dovecots implements servers with the Dovecot of this host, and the link to the other one.
type dovecots struct {
	local     doveadm.Server
	link      sshlink.Config
	surveyor  doveadm.Surveyor // of local
	peerAddr  string
	onConnect func(context.Context)
	peer      atomic.Pointer[remote.Peer]
}

func (d *dovecots) Execute(ctx context.Context, s side, c doveadm.Command) ([]byte, error) {
	switch {
	case s == peer:
		return d.peer.Load().Execute(ctx, c)
	case c.UsesTunnel:
		return d.peer.Load().SyncFrom(ctx, d.local, c)
	}
	return d.local.Execute(ctx, c)
}

func (d *dovecots) survey(ctx context.Context, s side, r doveadm.SurveyRequest) (doveadm.Survey, error) {
	if s == peer {
		return d.peer.Load().Survey(ctx, r)
	}
	return d.surveyor.Survey(r), nil
}

// checkPeer connects again if necessary.
func (d *dovecots) checkPeer(ctx context.Context) error {
	if ctx.Err() != nil {
		return ctx.Err()
	}
	if other := d.peer.Load(); other != nil && other.Check(ctx) == nil {
		return nil
	}

	d.disconnect()
	conn, err := d.link.Dial(ctx, d.peerAddr)
	if err != nil {
		return fmt.Errorf("the peer is not responding on the mailraft-host port (the one after %s): %w", d.peerAddr, err)
	}

	other := &remote.Peer{Conn: conn}
	if err := other.Check(ctx); err != nil {
		conn.Close()
		return fmt.Errorf("the peer is not responding to commands: %w", err)
	}
	d.peer.Store(other)
	d.onConnect(ctx)
	return nil
}

func (d *dovecots) disconnect() {
	if other := d.peer.Load(); other != nil {
		other.Close()
	}
}
