// Package protocol defines the requests that a front end (an SMTP proxy that stores no mail)
// sends to a member (a server of the cluster, which is also called the boundary). With them the
// front end chooses a member, keeps its certificate valid, and recovers from a lost reply. The
// mail itself is handed over by SMTP (package smtpd/handover).
//
// The package checks no rights, because the cluster port accepts these requests only from a client
// with the certificate of a front end.
package protocol

import (
	"mailraft/cluster/enroll"
	"mailraft/cluster/link"
	"mailraft/internal/mail"
)

// Requests of a front end to a member. Members and front ends of different versions work
// together, so fields may be added, but not removed or changed.
var (
	// StateMethod is called regularly, to choose a member.
	StateMethod = link.Method[Frontend, State]{Kind: 0x40}
	// RenewMethod returns a new certificate for the front end.
	RenewMethod = link.Method[enroll.RenewRequest, enroll.Renewal]{Kind: 0x42}
	// FateMethod returns whether a message was accepted.
	FateMethod = link.Method[FateRequest, Fate]{Kind: 0x43}
	// TrustMethod reports the CAs that the front end trusts.
	TrustMethod = link.Method[enroll.Trust, link.None]{Kind: 0x44}
	// RejectedMethod reports mail that the front end has rejected itself.
	RejectedMethod = link.Method[Rejections, link.None]{Kind: 0x45}
)

// Frontend describes a front end to a member.
type Frontend struct {
	Problems []string `json:"problems,omitempty"` // shortages, and listeners that do not work
}

// State describes a member and its boundary.
type State struct {
	Member  string      `json:"member"`
	Site    string      `json:"site"`
	Version string      `json:"version"`
	Refusal *mail.Reply `json:"refusal,omitempty"` // why the member accepts no mail; nil if it does
	Full    bool        `json:"full,omitempty"`    // the queue or the disk is nearly full, so other members are preferred
	Open    int         `json:"open"`              // transactions in progress
	SizeMax int64       `json:"size_max"`          // largest message, in bytes
	Members []string    `json:"members"`           // addresses of the cluster ports of all members
	// CAs are the pins (hashes) of the trusted certificate authorities. The first CA signs new
	// certificates.
	CAs []string `json:"cas"`
	// Behind means that the boundary is replacing its CA and waits for this front end. The
	// front end must renew its certificate, and then confirm the new CA with TrustMethod.
	Behind bool `json:"behind,omitempty"`
}

// FateRequest asks whether a message was accepted, if the reply to it was lost. The
// request itself makes the result final: a message that was not accepted before can no
// longer be accepted afterwards, so the front end may let the client send it again.
type FateRequest struct {
	Submission mail.ContentID `json:"submission"`
}

// Fate is the final result of a submission. Exactly one field is set.
type Fate struct {
	ID      mail.ID     `json:"id,omitzero"`       // queue ID of the accepted message
	Refusal *mail.Reply `json:"refusal,omitempty"` // the message was not accepted
}

// Rejections is mail that a front end has rejected without asking a member. The member records it for
// message tracking.
type Rejections struct {
	Items []Rejection `json:"items"`
}

// RejectionsMax limits the items of Rejections. With long addresses, each needs up to 6 KB.
const RejectionsMax = 100

// Rejection is an attempt to send mail, or several equal ones. Empty fields are unknown.
type Rejection struct {
	Client    string `json:"client,omitempty"` // IP address as in mail.Trace; empty for too many clients to name them
	User      string `json:"user,omitempty"`
	Session   string `json:"session,omitempty"` // ID of the last SMTP session in the log of the front end
	Sender    string `json:"sender,omitempty"`
	Recipient string `json:"recipient,omitempty"`
	Reply     string `json:"reply"`
	Attempts  int    `json:"attempts"`
}
