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

// side identifies one of the two servers: local, where this service runs, or
// its peer.
type side = replication.Side

const local, peer = replication.Local, replication.Peer

// servers provides all access to the two Dovecot servers, so that tests can
// substitute a model. Implementations must be safe for concurrent use.
type servers interface {
	replication.Servers
	// survey fingerprints one server's mailboxes and checks its disks.
	survey(context.Context, side, doveadm.SurveyRequest) (doveadm.Survey, error)
	// checkPeer returns an error if the peer isn't responding. It must succeed
	// once before any other use of the peer.
	checkPeer(context.Context) error
}

// server returns a handle for running commands on side s.
func (p *Pair) server(s side) mailbox.Server { return replication.ServerFor(p.servers, s) }

// dovecots implements servers using the local Dovecot and an SSH link to the peer.
type dovecots struct {
	local    doveadm.Server
	link     sshlink.Config
	surveyor doveadm.Surveyor // surveys the local server
	// peerAddr is the address of the peer's doveadm listener. The SSH link uses
	// the next port number.
	peerAddr string
	// onConnect is called after each new connection to the peer.
	onConnect func(context.Context)
	peer      atomic.Pointer[remote.Peer]
}

// Execute runs a doveadm command on side s. A "doveadm sync" (UsesTunnel) needs
// a port forwarded to the other server even when it runs locally.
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

func (d *dovecots) checkPeerPlugins(ctx context.Context) (doveadm.PluginReport, error) {
	return d.peer.Load().CheckPlugins(ctx)
}

// checkPeer reconnects if the connection is missing or broken.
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

// disconnect closes the connection to the peer. It leaves d.peer set, so that
// later calls fail with an error instead of dereferencing nil.
func (d *dovecots) disconnect() {
	if other := d.peer.Load(); other != nil {
		other.Close()
	}
}
