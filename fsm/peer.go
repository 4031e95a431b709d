package fsm

import (
	"slices"
	"strings"

	"mailraft/fsm/command"
	"mailraft/fsm/tables"
	"mailraft/internal/mail"
	"mailraft/internal/mail/ops"
)

// Clients of the admin API connect to the members without being members, and are called peers. The state has the serial
// numbers of the valid certificates of each peer, so that all members admit the same peers, and shut out a removed peer at once.

// changePeer applies PeerChange: a peer joins, renews its certificate, or is removed.
func changePeer(t *tables.Tx, c command.PeerChange) command.Answer {
	peer, known := t.Peer(c.Name)
	switch c.Op {
	case ops.Join:
		return joinPeer(t, c, peer, known)
	case ops.Renew, ops.Remove: // continues below
	default:
		return command.Refuse(501, "5.5.4", "unknown operation %q", c.Op)
	}

	switch {
	case !known && c.Stolen: // the thief may have enrolled another client, and removed this one
		stopInvitations(t)
		return command.Changed
	case !known:
		return command.Refuse(550, "5.1.0", "client %q not found", c.Name)
	case c.Op == ops.Remove:
		removePeer(t, peer)
		if c.Stolen && peer.Role == tables.RoleClient { // the other roles cannot create tokens
			stopInvitations(t)
		}
		return command.Changed
	case c.Serial == "", !peer.HasSerial(c.PreviousSerial): // the certificate that the peer has presented
		return command.Refuse(535, "5.7.8", "this certificate for client %s is no longer valid", peer.Name)
	}

	// The presented certificate stays valid, because the answer with the new one may get lost.
	peer.Serial, peer.PreviousSerial = c.Serial, c.PreviousSerial
	peer.Renewed = t.Now()
	t.PutPeer(peer)
	return command.Changed
}

// removePeer deletes a peer, and the tokens that it has created.
func removePeer(t *tables.Tx, peer tables.Peer) {
	t.DeletePeer(peer)
	for _, k := range slices.Collect(t.Tokens()) {
		if tables.SameName(k.By, tables.ClientPrefix+peer.Name) {
			t.DeleteToken(k)
		}
	}
}

// stopInvitations deletes all tokens, and all API clients that can create tokens. A thief may have enrolled further clients
// under any name, and would enroll new ones faster than an operator can remove them one by one.
func stopInvitations(t *tables.Tx) {
	t.DeleteTokens()
	for _, peer := range slices.Collect(t.Peers()) {
		if peer.Role == tables.RoleClient {
			t.DeletePeer(peer)
		}
	}
}

// joinPeer adds a peer that shows a token, the secret invitation of an administrator. A peer that did
// not get the answer can repeat the command with the same key without using up the token, until it has renewed its
// certificate or the token has expired. If known is true, peer is the existing row with this name.
func joinPeer(t *tables.Tx, c command.PeerChange, peer tables.Peer, known bool) command.Answer {
	token, ok := t.Token(c.Token)
	joinedWithToken := known && peer.Token == c.Token && peer.Key == c.Key && peer.Renewed == 0
	isRepeated := joinedWithToken && ok && t.Now() < token.Until
	switch {
	case c.Name == "" || c.Serial == "":
		return command.Refuse(501, "5.5.4", "client name and certificate are required")
	case strings.Contains(strings.ToLower(c.Name), tables.ForUser):
		return command.Refuse(501, "5.5.4",
			"client names must not contain %q, which is reserved for identifying users in event records", tables.ForUser)
	case isRepeated: // accepted even if the token has no uses left
	case !ok || token.Uses < 1:
		return command.Refuse(535, "5.7.8",
			"the token is unknown or has already been used; create another with: mailraft boundary token --role client")
	case token.Until <= t.Now():
		return command.Refuse(535, "5.7.8",
			"the token has expired; create another with: mailraft boundary token --role client")
	case !token.Role.IsClient():
		return command.Refuse(535, "5.7.8", "the token is for a %s, not for a client", token.Role)
	case known:
		return command.Refuse(550, "5.5.0",
			"%s already exists; choose another name, or remove it first: %s",
			peer.Name, mail.ShellCommand("mailraft boundary client remove", peer.Name))
	case len(slices.Collect(t.Peers())) >= peersMax:
		return command.Refuse(452, "4.3.1", "the limit of %d clients has been reached", peersMax)
	}

	if !isRepeated {
		token.Uses--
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
	return command.Changed
}

// peersMax limits the number of API clients.
const peersMax = 1000
