package mailhost

import (
	"encoding/base64"
	"encoding/json"
	"errors"
	"strings"
	"time"

	"mailraft/internal/mail"
	"mailraft/mailhost/postfix"
	"mailraft/member/boundary"
)

// A further host needs a token of the boundary, and a second server also the secret of the pair and the address of the first.
// The boundary must know neither, because its witness has the key of the CA, and could then take over both servers. So the
// administrator carries them from host to host, in one text. This file defines that text.

const invitationPrefix = "mailraft-host1."

// invitationLifetime leaves time to remove the obstacles on a new server.
var invitationLifetime = mail.DurationOf(24 * time.Hour)

// invitation is the content of a token of "host init" or "host replace". A witness gets only Token, Member and the consents.
type invitation struct {
	Token  string `json:"token,omitempty"` // of the boundary; empty if the invited server is a member already
	Member string `json:"member"`          // HOST:PORT of the inviting member

	Pairing  pairing          `json:"pairing,omitzero"`
	SMTPPort string           `json:"smtp_port,omitempty"`
	Database string           `json:"database,omitempty"`
	Servers  []mailboxServer  `json:"servers,omitempty"` // the invited one comes first
	Postfix  postfix.Settings `json:"postfix,omitempty"` // as in savedHost, for the way back
}

// inviteServer returns the invitation for the other server of the saved pairing.
func (h *host) inviteServer(token, member string) invitation {
	other := *h.saved.Pairing
	other.RunsService, other.AddsDatabase = !other.RunsService, false

	return invitation{
		Token:    token,
		Member:   member,
		Pairing:  other,
		SMTPPort: h.SMTPPort,
		Database: h.saved.Database,
		Servers:  []mailboxServer{h.saved.Servers[1], h.saved.Servers[0]},
		Postfix:  h.saved.Postfix,
	}
}

// String returns the token that the administrator carries.
func (i invitation) String() string {
	text, _ := json.Marshal(i) // numbers and strings cannot fail
	return invitationPrefix + base64.RawURLEncoding.EncodeToString(text)
}

func parseInvitation(token string) (i invitation, err error) {
	encoded, isInvitation := strings.CutPrefix(token, invitationPrefix)
	if !isInvitation {
		return i, errors.New(`the token must begin with "` + invitationPrefix + `"; ` +
			`take it from "mailraft host init" or "mailraft host replace"`)
	}

	text, err := base64.RawURLEncoding.DecodeString(encoded)
	if err == nil {
		err = json.Unmarshal(text, &i)
	}
	isComplete := len(i.Servers) == 2 || boundary.IsWitnessToken(i.Token)
	if err != nil || !isComplete {
		return i, errors.New("the token is incomplete; paste all of it, as one line")
	}
	return i, nil
}
