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
// through the cluster, because the witness has the CA key and could use them to
// take over both servers. Instead, everything is packed into an invitation,
// which the admin copies from one host to the other as a single token.

const invitationPrefix = "mailraft-host1."

// invitationLifetime is long enough to fix failed preflight checks on a new server.
var invitationLifetime = mail.DurationOf(24 * time.Hour)

// invitation is the content of a token printed by "host init" or "host
// replace". A witness's invitation never includes the secret.
type invitation struct {
	Token  string `json:"token,omitempty"` // cluster token; empty if the host is already a member
	Member string `json:"member"`          // HOST:PORT of the inviting member

	// These fields let the invited host catch mistakes before it changes anything.
	Boundary      string   `json:"boundary,omitempty"` // cluster ID
	Names         []string `json:"names,omitempty"`    // member names already in use
	Hostname      string   `json:"hostname,omitempty"` // the inviting server's FQDN
	Messages      int      `json:"messages,omitempty"` // inbox messages on the first server
	IsReplacement bool     `json:"is_replacement,omitempty"`

	Pairing  hostconfig.Pairing `json:"pairing,omitzero"`
	SMTPPort string             `json:"smtp_port,omitempty"`
	Database string             `json:"database,omitempty"`
	Servers  hostconfig.Servers `json:"servers,omitempty"` // the invited server comes first
	Postfix  postfix.Settings   `json:"postfix,omitempty"` // original settings, for Disconnect

	AddsOriginalTo bool `json:"original_to,omitempty"` // see hostconfig.Host
}

// invite returns an invitation with only the fields that every host needs,
// including the witness.
func (h *host) invite(token, member string) invitation {
	i := invitation{Token: token, Member: member, Boundary: h.status.Boundary.ID}
	i.Servers = hostconfig.Servers{h.saved.Servers.Peer(), h.saved.Servers.Self()}
	i.Pairing.Confirmations = h.saved.Pairing.Confirmations

	for _, m := range h.status.Members {
		if m.State != api.MemberRetired && hostOf(m.Address) != i.Servers.Self().Addr {
			i.Names = append(i.Names, m.Name)
		}
	}
	return i
}

// inviteServer returns the invitation for the other server in the saved
// pairing. It includes the secret.
func (h *host) inviteServer(token, member string) invitation {
	i := h.invite(token, member)
	i.SMTPPort, i.Database, i.Postfix = h.SMTPPort, h.saved.Database, h.saved.Postfix
	i.AddsOriginalTo = h.saved.AddsOriginalTo
	i.Hostname = h.member.Values.Hostname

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
