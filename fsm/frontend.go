package fsm

import (
	"slices"
	"strings"

	"mailraft/fsm/command"
	"mailraft/fsm/tables"
	"mailraft/internal/mail"
	"mailraft/internal/mail/ops"
)

// Two kinds of hosts connect to the members without being members: front ends, which are SMTP proxies, and
// clients of the admin API. Both are called peers. The state has the serial numbers of the valid
// certificates of each peer, so that all members admit the same peers, and shut out a removed peer at
// once.

// changeFrontend applies FrontendChange: a peer joins, renews its certificate, reports which CA it trusts,
// or is removed.
func changeFrontend(t *tables.Tx, c command.FrontendChange) command.Answer {
	peer, known := t.Peer(c.Name)
	switch c.Op {
	case ops.Join:
		return joinFrontend(t, c, peer, known)
	case ops.Renew, ops.Trust, ops.Remove: // continues below
	default:
		return command.Refuse(501, "5.5.4", "unknown operation %q", c.Op)
	}
	switch {
	case !known && c.Stolen: // the thief may have enrolled another client, and removed this one
		stopInvitations(t)
		return command.Answer{Count: 1}
	case !known:
		return command.Refuse(550, "5.1.0", "there is no front end %q", c.Name)
	case c.Op == ops.Remove:
		removePeer(t, peer)
		if c.Stolen && peer.Role == tables.RoleClient { // the other roles cannot create tokens
			stopInvitations(t)
		}
		return command.Answer{Count: 1}
	case c.Op == ops.Renew && c.Serial == "",
		!peer.HasSerial(c.PreviousSerial): // the certificate that the peer has presented
		return command.Refuse(535, "5.7.8", "this certificate of front end %s is not valid any more", peer.Name)
	case c.Op == ops.Trust:
		peer.SigningCA, peer.TrustedCA = c.SigningCA, c.TrustedCA
	default: // ops.Renew; the presented certificate stays valid, because the answer with the new one may get lost
		peer.Serial, peer.PreviousSerial = c.Serial, c.PreviousSerial
		peer.Renewed = t.Now()
		if t.Settings().Boundary.Rotation != nil && !peer.IsClient() { // the certificate authority (CA) is being replaced
			peer.SigningCA, peer.TrustedCA = "", "" // unknown until the front end reports them with ops.Trust
		}
	}
	t.PutPeer(peer)
	return command.Answer{Count: 1}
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

// joinFrontend adds a peer that shows a token, the secret invitation of an administrator. A peer that did
// not get the answer can repeat the command with the same key without using up the token, until it has renewed its
// certificate or the token has expired. If known is true, peer is the existing row with this name.
func joinFrontend(t *tables.Tx, c command.FrontendChange, peer tables.Peer, known bool) command.Answer {
	token, ok := t.Token(c.Token)
	joinedWithToken := known && peer.Token == c.Token && peer.Key == c.Key && peer.Renewed == 0
	isRepeated := joinedWithToken && ok && t.Now() < token.Until
	switch {
	case c.Name == "" || c.Serial == "":
		return command.Refuse(501, "5.5.4", "a %s needs a name and a certificate", c.What())
	case strings.Contains(strings.ToLower(c.Name), tables.ForUser):
		return command.Refuse(501, "5.5.4", "a name cannot contain %q, because records name a user this way", tables.ForUser)
	case isRepeated: // accepted even if the token has no uses left
	case !ok || token.Uses < 1:
		return command.Refuse(535, "5.7.8",
			"the token is unknown or used up; create another with: mailraft boundary token --role %s", commandNoun(c.Client))
	case token.Until <= t.Now():
		return command.Refuse(535, "5.7.8",
			"the token has expired; create another with: mailraft boundary token --role %s", commandNoun(c.Client))
	case !c.Client && token.Role != tables.RoleFrontend, c.Client && !token.Role.IsClient():
		return command.Refuse(535, "5.7.8", "the token is for a %s, not for a %s", token.Role, c.What())
	case known:
		return command.Refuse(550, "5.5.0",
			"%s already exists; choose another name, or remove it first: %s",
			peer.Name, mail.ShellCommand("mailraft boundary", commandNoun(peer.IsClient()), "remove", peer.Name))
	case t.CountPeers() >= frontendsMax:
		return command.Refuse(452, "4.3.1", "there are %d front ends already, which is the maximum", frontendsMax)
	}
	if !isRepeated {
		token.Uses--
		t.PutToken(token)
		peer = tables.Peer{Joined: t.Now(), Key: c.Key, InvitedBy: token.By}
		if c.Client {
			peer.Role = token.Role
		}
		t.AddEvent(tables.BoundaryEvent{
			Kind:   tables.BoundaryClientJoined,
			Object: ops.Frontend,
			Name:   c.Name,
			To:     string(token.Role),
			By:     token.By,
		})
	}
	peer.Name, peer.Site = c.Name, c.Site
	peer.Token = c.Token
	peer.Serial, peer.PreviousSerial = c.Serial, ""
	peer.SigningCA, peer.TrustedCA = c.SigningCA, c.TrustedCA
	t.PutPeer(peer)
	return command.Answer{Count: 1}
}

// frontendsMax limits the number of front ends and API clients.
const frontendsMax = 1000

// commandNoun returns the word for a front end or an API client on the command line.
func commandNoun(client bool) string {
	if client {
		return "client"
	}
	return "frontend"
}
