package boundary

import (
	"context"
	"errors"
	"fmt"
	"time"

	"mailraft/cluster/pki"
	"mailraft/cluster/port"
	"mailraft/fsm"
	"mailraft/fsm/tables"
	"mailraft/internal/await"
	"mailraft/internal/mail"
)

// ErrFormer reports a member that was removed from the boundary or replaced.
var ErrFormer = errors.New("is no longer a member of this cluster")

// Peers decides which members and API clients may connect to this member. A valid certificate is not
// enough, because it stays valid after its owner was removed. And the thief of a member's disk can sign
// certificates with any name. So the replicated state must list the owner, with the key of the certificate.
type Peers struct {
	State *fsm.FSM
	// Accept returns an error if this member must not exchange content or requests with another one; see package peering.
	Accept func(mail.MemberID) error
}

// Allow returns an error if the other side of a connection on the cluster port must not use a
// protocol. The port calls it in every handshake, whichever side opened the connection.
//
// Members that the state does not list can still open Raft connections, where package peering decides. A removed
// member learns there why it is refused. An unknown member may be a leader that has joined while this one was away.
func (p *Peers) Allow(peer pki.Identity, protocol string) error {
	if peer.Role == pki.RoleClient {
		_, err := p.ClientRole(peer)
		return err
	}

	settings := p.State.Settings()
	row := settings.Member(peer.Member)
	if row != nil && row.Key != peer.Key {
		return fmt.Errorf("certificate does not match the key that %s joined with", row.Name)
	}
	if protocol == port.Raft {
		return nil
	}

	if err := p.checkFormer(peer); err != nil {
		return err
	}
	hasState := settings.Boundary.Boundary != "" // a new member knows no other member yet
	if row == nil && hasState {
		return fmt.Errorf("%s (%s) is not currently a member of this cluster", peer.Name, peer.Member)
	}
	if protocol == port.API {
		return nil
	}

	// For content and requests, Accept must agree too, which refuses for example a member whose history differs from ours.
	return p.Accept(peer.Member)
}

// checkFormer returns ErrFormer if a member was removed or replaced.
func (p *Peers) checkFormer(peer pki.Identity) error {
	v := p.State.View()
	defer v.Close()
	f, isFormer := v.Former(peer.Member)
	if !isFormer {
		return nil
	}
	command := "mailraft boundary token"
	if f.Cause != tables.CauseRemoved { // the name is not free
		command = mail.ShellCommand(command+" --replace", f.Name)
	}
	return fmt.Errorf("%s (%s) was %s and %w; rejoin with a token from: %s", f.Name, f.ID, f.Cause, ErrFormer, command)
}

// isRemoved reports whether a peer must lose its open connections.
func (p *Peers) isRemoved(peer pki.Identity) bool {
	if peer.Role == pki.RoleMember {
		return p.checkFormer(peer) != nil
	}
	return p.Allow(peer, port.API) != nil
}

// DropRemoved closes the connections of members and clients that
// were removed, as soon as this member has applied their removal. From then on
// Allow refuses their handshakes.
func (p *Peers) DropRemoved(ctx context.Context, conns *port.Port) {
	const interval = 100 * time.Millisecond
	for await.Sleep(ctx, interval) {
		changed := p.State.Changed()
		refused := map[pki.Identity]bool{} // a peer may have many connections
		conns.Drop(func(peer pki.Identity) bool {
			if _, known := refused[peer]; !known {
				refused[peer] = p.isRemoved(peer)
			}
			return refused[peer]
		})
		select {
		case <-changed:
		case <-ctx.Done():
			return
		}
	}
}

// ClientRole returns the role of an API client, one of tables.ClientRoles. It returns an error if
// the boundary does not know the client's certificate, or has removed the client.
func (p *Peers) ClientRole(peer pki.Identity) (tables.Role, error) {
	v := p.State.View()
	defer v.Close()
	f, ok := v.Peer(peer.Name)
	if !ok || f.Key != peer.Key || !f.HasSerial(peer.Serial) {
		return "", fmt.Errorf("client %s is not enrolled or was removed; "+
			"enroll it again with a token from: mailraft boundary token --role client", peer.Name)
	}
	return f.Role, nil
}
