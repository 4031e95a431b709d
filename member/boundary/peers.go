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
	"mailraft/internal/phrase"
)

// ErrFormerMember indicates that a member was removed from the cluster or replaced.
var ErrFormerMember = errors.New("is no longer a member of this cluster")

// Peers decides which members and API clients may connect to this member.
//
// A valid certificate isn't enough. Certificates remain valid after their
// owners are removed, and an attacker with a member's disk could sign one with
// any name. The replicated state must also list the peer, with the same key as
// its certificate.
type Peers struct {
	State *fsm.FSM
	// CheckMember returns an error if it isn't safe to exchange message content
	// or RPCs with the given member, even though it's authenticated. Package
	// peering provides it.
	CheckMember func(mail.MemberID) error
}

// Allow returns an error if peer isn't allowed to use the given protocol (Raft,
// the admin API, message content or RPCs) on the cluster port. It's called
// during every handshake, for both incoming and outgoing connections.
//
// A member that isn't in the state can still open Raft connections, which
// package peering vets instead. This lets a removed member find out why it's
// being rejected. It also lets in a leader that we don't know yet, because it
// joined while we were down.
func (p *Peers) Allow(peer pki.Identity, protocol string) error {
	// The TLS handshake has already limited clients to the admin API.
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
	// The cluster ID is empty on a new member, which doesn't know the others yet.
	hasState := settings.Boundary.Boundary != ""
	if row == nil && hasState {
		return fmt.Errorf("%s (%s) is not currently a member of this cluster", peer.Name, peer.Member)
	}
	if protocol == port.API {
		return nil
	}

	// Content and RPC connections have to pass further checks. For example, the
	// peer's history must not have diverged from ours.
	return p.CheckMember(peer.Member)
}

// checkFormer returns an error wrapping ErrFormerMember if peer was removed or
// replaced.
func (p *Peers) checkFormer(peer pki.Identity) error {
	v := p.State.View()
	defer v.Close()
	former, isFormer := v.FormerMember(peer.Member)
	if !isFormer {
		return nil
	}
	command := "mailraft boundary token"
	if former.Cause != tables.CauseRemoved { // replaced or lost, so its name is still in use
		command = phrase.ShellCommand(command+" --replace", former.Name)
	}
	return fmt.Errorf("%s (%s) was %s and %w; rejoin with a token from: %s", former.Name, former.ID, former.Cause, ErrFormerMember, command)
}

// isRemoved reports whether peer's access has been revoked, so that its open
// connections should be closed.
func (p *Peers) isRemoved(peer pki.Identity) bool {
	if peer.Role == pki.RoleMember {
		return p.checkFormer(peer) != nil
	}
	return p.Allow(peer, port.API) != nil
}

// DropRemoved closes connections to members and clients as soon as this member
// applies their removal. Allow handles any attempts to reconnect. DropRemoved
// runs until ctx is done.
func (p *Peers) DropRemoved(ctx context.Context, conns *port.Port) {
	const minScanInterval = 100 * time.Millisecond
	for await.Sleep(ctx, minScanInterval) {
		changed := p.State.Changed()
		removed := map[pki.Identity]bool{}
		conns.Drop(func(peer pki.Identity) bool {
			if _, known := removed[peer]; !known {
				removed[peer] = p.isRemoved(peer)
			}
			return removed[peer]
		})
		select {
		case <-changed:
		case <-ctx.Done():
			return
		}
	}
}

// ClientRole returns an API client's role, which is one of tables.ClientRoles.
// It returns an error if the client's certificate is unknown or the client has
// been removed.
func (p *Peers) ClientRole(peer pki.Identity) (tables.Role, error) {
	v := p.State.View()
	defer v.Close()
	// In the replicated state, "peer" means only an API client.
	client, ok := v.Peer(peer.Name)
	if !ok || client.Key != peer.Key || !client.HasSerial(peer.Serial) {
		return "", fmt.Errorf("client %s is not enrolled or was removed; "+
			"enroll it again with a token from: mailraft boundary token --role client", peer.Name)
	}
	return client.Role, nil
}
