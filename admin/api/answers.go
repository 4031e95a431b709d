package api

import "mailraft/internal/mail"

// This file defines the plain-language summary at the top of the status. It
// tells an administrator at a glance what's wrong, whether mail is being
// accepted, delivered and protected, and which command to run next.

// Headline is a single sentence that describes the cluster's most serious
// problem, or confirms that mail is flowing.
type Headline struct {
	Value string `json:"value"` // ok, warn, no or none
	Text  string `json:"text"`
}

// Values for the Value field of Headline, StatusAnswer and Condition.
const (
	ValueOK   = "ok"
	ValueWarn = "warn" // working, but needs attention
	ValueNo   = "no"   // not working
	ValueNone = "none" // unknown, or not set up yet
)

// Action is a command suggested as a fix for a problem. Actions are listed with
// the most likely fix first and any dangerous ones last.
type Action struct {
	Label   string `json:"label"`            // purpose of the command, such as "Restart m3"
	Host    string `json:"host,omitempty"`   // host to run it on; omitted if any host with access to a member will do
	Command string `json:"command"`          // may span multiple lines
	Effect  string `json:"effect,omitempty"` // consequences of running the command
}

// Answers summarizes the cluster's health as a set of yes-or-no questions. The
// readable and failover answers are about the mail servers that users connect
// to, and are only present if those servers send health reports.
type Answers struct {
	// Can users read their mail, and on which server?
	Readable StatusAnswer `json:"readable,omitzero"`
	// Would a failover work right now?
	Failover StatusAnswer `json:"failover,omitzero"`
	// Are the members accepting mail?
	Accepted StatusAnswer `json:"accepted"`
	// Is mail being delivered to the mailbox databases?
	Delivered StatusAnswer `json:"delivered"`
	// Could another disk fail without losing mail?
	Protected StatusAnswer `json:"protected"`
}

// StatusAnswer is the answer to one of the questions in the status summary.
type StatusAnswer struct {
	Value string    `json:"value"`          // ok, warn, no or none
	Short string    `json:"short"`          // brief answer, such as "Yes", "Yes, but" or "Not yet"
	Since mail.Time `json:"since,omitzero"` // when the answer last changed, if known
	Text  string    `json:"text"`           // explanation in one or two sentences
}

// NamedAnswer pairs an answer with its question and the question's short name.
type NamedAnswer struct {
	Name     string
	Question string
	StatusAnswer
}

// List returns all the answers in display order.
func (a *Answers) List() []NamedAnswer { return append(a.ListForSite(), a.ListForMail()...) }

// ListForSite returns the answers about the site's mail servers (readable and
// failover), or nil if those servers don't send health reports.
func (a *Answers) ListForSite() []NamedAnswer {
	if a.Readable.Value == "" {
		return nil
	}
	return []NamedAnswer{
		{Name: "readable", Question: "Can users read their mail?", StatusAnswer: a.Readable},
		{Name: "failover", Question: "Would a failover work now?", StatusAnswer: a.Failover},
	}
}

// ListForMail returns the answers about mail passing through the cluster
// (accepted, delivered and protected), which are always present.
func (a *Answers) ListForMail() []NamedAnswer {
	return []NamedAnswer{
		{Name: "accepted", Question: "Is mail accepted?", StatusAnswer: a.Accepted},
		{Name: "delivered", Question: "Is mail delivered?", StatusAnswer: a.Delivered},
		{Name: "protected", Question: "Is mail protected?", StatusAnswer: a.Protected},
	}
}
