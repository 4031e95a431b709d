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

// A further host needs a token of the boundary, and a second server also the secret of the pair and the address of the first.
// The boundary must know neither, because its witness has the key of the CA, and could then take over both servers. So the
// administrator carries them from host to host, in one text. This file defines that text.

const invitationPrefix = "mailraft-host1."

// invitationLifetime leaves time to pass the preflight checks on a new server.
var invitationLifetime = mail.DurationOf(24 * time.Hour)

// invitation is the content of a token of "host init" or "host replace". A witness never gets the secret.
type invitation struct {
	Token  string `json:"token,omitempty"` // of the boundary; empty if the invited server is a member already
	Member string `json:"member"`          // HOST:PORT of the inviting member

	// These let the invited host notice a mistake before it changes anything.
	Boundary      string   `json:"boundary,omitempty"` // its ID
	Names         []string `json:"names,omitempty"`    // of the members that stay
	Hostname      string   `json:"hostname,omitempty"` // the inviting server's fully qualified name
	Messages      int      `json:"messages,omitempty"` // in the inboxes of the first server
	IsReplacement bool     `json:"is_replacement,omitempty"`

	Pairing  hostconfig.Pairing `json:"pairing,omitzero"`
	SMTPPort string             `json:"smtp_port,omitempty"`
	Database string             `json:"database,omitempty"`
	Servers  hostconfig.Servers `json:"servers,omitempty"` // the new one comes first
	Postfix  postfix.Settings   `json:"postfix,omitempty"` // as in hostconfig.Host, for the way back

	AddsOriginalTo bool `json:"original_to,omitempty"` // as in hostconfig.Host
}

// invite returns the part of an invitation that each host gets.
func (h *host) invite(token, member string) invitation {
	i := invitation{Token: token, Member: member, Boundary: h.status.Boundary.ID}
	i.Servers = hostconfig.Servers{h.saved.Servers.Peer(), h.saved.Servers.Self()}
	i.Pairing.Consents = h.saved.Pairing.Consents

	for _, m := range h.status.Members {
		if m.State != api.MemberRetired && hostOf(m.Address) != i.Servers.Self().Addr {
			i.Names = append(i.Names, m.Name)
		}
	}
	return i
}

// inviteServer returns the invitation for the other server of the saved pairing.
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

// String returns the token that the administrator carries.
func (i invitation) String() string {
	text, _ := json.Marshal(i) // numbers and strings cannot fail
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
