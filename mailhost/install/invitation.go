package install

import (
	"encoding/base64"
	"encoding/json"
	"errors"
	"strings"
	"time"

	"mailraft/admin/api"
	"mailraft/internal/mail"
	"mailraft/mailhost/hostconfig"
	"mailraft/mailhost/postfix"
)

// To join, a host needs a cluster token. The second server also needs the
// pair's secret and the first server's address. Those two can't be passed
// through the cluster, because the witness has the CA key and so can read or
// alter anything in it. With the secret, a compromised witness could take over
// both servers. Instead, everything is packed into an invitation, which the
// admin copies from one host to the other as a single token.

const invitationPrefix = "mailraft-host1."

// invitationLifetime is long enough to fix failed preflight checks on a new server.
var invitationLifetime = mail.DurationOf(24 * time.Hour)

// invitation is the content of a token printed by "host init" or "host
// replace". The secret is in Pairing, and is never included in a witness's
// invitation.
type invitation struct {
	Token      string `json:"token,omitempty"` // cluster token; empty if the host is already a member
	MemberAddr string `json:"member"`          // HOST:PORT of the inviting member

	// These fields let the invited host catch mistakes before it changes anything.
	BoundaryID string   `json:"boundary,omitempty"` // cluster ID
	TakenNames []string `json:"names,omitempty"`    // member names already in use
	Hostname   string   `json:"hostname,omitempty"` // the inviting server's FQDN
	// InboxMessages counts the first server's inbox messages at "host init". The
	// second server shouldn't have more.
	InboxMessages int `json:"messages,omitempty"`
	// IsReplacement is set if the invitation is from "host replace".
	IsReplacement bool `json:"is_replacement,omitempty"`

	// These are the settings that the invited server adopts. A witness only
	// gets Servers and Pairing.Confirmations, the --confirm values given so
	// far.
	Pairing          hostconfig.Pairing `json:"pairing,omitzero"`
	SMTPPort         string             `json:"smtp_port,omitempty"`
	Database         string             `json:"database,omitempty"`
	Servers          hostconfig.Servers `json:"servers,omitempty"` // the new server (Self), then the inviting one (Peer)
	PostfixOriginals postfix.Settings   `json:"postfix,omitempty"` // main.cf values from before "host connect", for Disconnect

	AddsOriginalTo bool `json:"original_to,omitempty"` // Postfix originally added an X-Original-To header
}

// newInvitation returns an invitation with only the fields that every host
// needs, including the witness. token is the cluster token, and memberAddr is
// the local member's HOST:PORT.
func (h *host) newInvitation(token, memberAddr string) invitation {
	i := invitation{Token: token, MemberAddr: memberAddr, BoundaryID: h.status.Boundary.ID}
	// Each server lists itself first, so swap the order for the invited one.
	i.Servers = hostconfig.Servers{h.saved.Servers.Peer(), h.saved.Servers.Self()}
	i.Pairing.Confirmations = h.saved.Pairing.Confirmations

	// Leave out any member at the new server's address, so that a replacement
	// can reuse its predecessor's name.
	for _, m := range h.status.Members {
		if m.State != api.MemberRetired && hostOf(m.Address) != i.Servers.Self().Addr {
			i.TakenNames = append(i.TakenNames, m.Name)
		}
	}
	return i
}

// newServerInvitation is like newInvitation, but for the other server of the
// pair. It adds the settings that both servers share, including the secret.
func (h *host) newServerInvitation(token, memberAddr string) invitation {
	i := h.newInvitation(token, memberAddr)
	i.SMTPPort, i.Database, i.PostfixOriginals = h.SMTPPort, h.saved.Database, h.saved.PostfixOriginals
	i.AddsOriginalTo = h.saved.AddsOriginalTo
	i.Hostname = h.memberConfig.Values.Hostname

	// Convert our pairing to the other server's. Exactly one of us is the
	// driver. Only "host init" sets AddsDatabase, and only for its own server,
	// so without it we must be replacing a server.
	i.Pairing = *h.saved.Pairing
	i.IsReplacement = !i.Pairing.AddsDatabase
	i.Pairing.IsDriver, i.Pairing.AddsDatabase = !i.Pairing.IsDriver, false
	return i
}

// String encodes the invitation as a token. parseInvitation decodes it.
func (i invitation) String() string {
	text, _ := json.Marshal(i) // can't fail for these types
	return invitationPrefix + base64.RawURLEncoding.EncodeToString(text)
}

func parseInvitation(token string) (i invitation, err error) {
	encoded, isInvitation := strings.CutPrefix(token, invitationPrefix)
	if !isInvitation {
		return i, errors.New(`invalid token: must start with "` + invitationPrefix + `"; ` +
			`use the one printed by "mailraft host init" or "mailraft host replace"`)
	}

	text, err := base64.RawURLEncoding.DecodeString(encoded)
	if err == nil {
		err = json.Unmarshal(text, &i)
	}
	if err != nil || len(i.Servers) != 2 {
		return i, errors.New("the token is incomplete; paste the whole token on one line")
	}
	return i, nil
}
