package fsm

import (
	"slices"
	"strings"

	"mailraft/fsm/command"
	"mailraft/fsm/tables"
	"mailraft/internal/mail/ops"
	"mailraft/internal/phrase"
)

// The state stores the serial numbers of each peer's (API client's) valid
// certificates, so all members admit the same peers and a removal takes effect
// immediately.

// changePeer applies PeerChange, which enrolls a peer, renews its certificate
// or removes it.
func changePeer(t *tables.Tx, c command.PeerChange) command.Result {
	peer, known := t.Peer(c.Name)
	switch c.Op {
	case ops.Join:
		return joinPeer(t, c, peer, known)
	case ops.Renew, ops.Remove: // handled below
	default:
		return command.Reject(501, "5.5.4", "unknown operation %q", c.Op)
	}

	switch {
	// Only removals set Compromised, which reports a stolen key. The attacker
	// may have enrolled another client and removed this one, so act on the
	// report even though the name is unknown.
	case !known && c.Compromised:
		revokeEnrollment(t)
		return command.ChangedOne
	case !known:
		return command.Reject(550, "5.1.0", "client %q not found", c.Name)
	case c.Op == ops.Remove:
		removePeer(t, peer)
		// Client roles other than RoleClient, such as RoleReader, can't create
		// tokens.
		if c.Compromised && peer.Role == tables.RoleClient {
			revokeEnrollment(t)
		}
		return command.ChangedOne
	case c.Serial == "", !peer.HasSerial(c.PreviousSerial): // renewing requires a valid current certificate
		return command.Reject(535, "5.7.8", "this certificate for client %s is no longer valid", peer.Name)
	}

	// This is a renewal. Keep the certificate that the peer presented
	// (c.PreviousSerial) valid, in case the response carrying the new one is
	// lost. Leave SigningCA alone: when a CA rotation finishes, every peer that
	// joined under the old CA is removed, whether or not it has renewed.
	peer.Serial, peer.PreviousSerial = c.Serial, c.PreviousSerial
	peer.Renewed = t.Now()
	t.PutPeer(peer)
	return command.ChangedOne
}

// removePeer deletes a peer and any tokens it created. A token's By never has a
// username after the client's name, because addToken rejects such commands.
func removePeer(t *tables.Tx, peer tables.Peer) {
	t.DeletePeer(peer)
	for _, k := range slices.Collect(t.Tokens()) {
		if tables.SameName(k.By, tables.ClientPrefix+peer.Name) {
			t.DeleteToken(k)
		}
	}
}

// revokeEnrollment deletes all tokens, and all API clients that can create
// tokens. An attacker may have enrolled more clients under any name, and could
// add new ones faster than an administrator could remove them individually.
func revokeEnrollment(t *tables.Tx) {
	t.DeleteTokens()
	for _, peer := range slices.Collect(t.Peers()) {
		if peer.Role == tables.RoleClient {
			t.DeletePeer(peer)
		}
	}
}

// joinPeer enrolls a peer that presents a valid join token, whose hash is
// c.Token. If known is set, peer is the existing row with the same name.
//
// A peer that didn't get a response can retry with the same public key (c.Key),
// without consuming another use of the token, until it renews its certificate
// or the token expires.
func joinPeer(t *tables.Tx, c command.PeerChange, peer tables.Peer, known bool) command.Result {
	token, ok := t.Token(c.Token)
	joinedWithToken := known && peer.Token == c.Token && peer.Key == c.Key && peer.Renewed == 0
	isRetry := joinedWithToken && ok && t.Now() < token.Expires
	switch {
	case c.Name == "" || c.Serial == "":
		return command.Reject(501, "5.5.4", "client name and certificate are required")
	case strings.Contains(strings.ToLower(c.Name), tables.UserSeparator):
		return command.Reject(501, "5.5.4",
			"client names must not contain %q, which is reserved for identifying users in event records", tables.UserSeparator)
	case isRetry: // allowed even if the token has no uses left
	case !ok || token.UsesLeft < 1:
		return command.Reject(535, "5.7.8",
			"the token is unknown or has already been used; create another with: mailraft boundary token --role client")
	case token.Expires <= t.Now():
		return command.Reject(535, "5.7.8",
			"the token has expired; create another with: mailraft boundary token --role client")
	case !token.Role.IsClient():
		return command.Reject(535, "5.7.8", "the token is for a %s, not for a client", token.Role)
	case known:
		return command.Reject(550, "5.5.0",
			"%s already exists; choose another name, or remove it first: %s",
			peer.Name, phrase.ShellCommand("mailraft boundary client remove", peer.Name))
	case len(slices.Collect(t.Peers())) >= maxPeers:
		return command.Reject(452, "4.3.1", "the limit of %d clients has been reached", maxPeers)
	}

	if !isRetry {
		token.UsesLeft--
		t.PutToken(token)
		peer = tables.Peer{Joined: t.Now(), Key: c.Key, InvitedBy: token.By, Role: token.Role}
		t.AddEvent(tables.BoundaryEvent{
			Kind:   tables.BoundaryClientJoined,
			Object: ops.Client,
			Name:   c.Name,
			To:     string(token.Role),
			By:     token.By,
		})
	}

	peer.Name = c.Name
	peer.Token = c.Token
	peer.Serial, peer.PreviousSerial = c.Serial, ""
	peer.SigningCA = c.SigningCA
	t.PutPeer(peer)
	return command.ChangedOne
}

const maxPeers = 1000
