package api

import "mailraft/internal/mail"

// These types are the top of the status. They are for an administrator who has no time to interpret numbers: what
// is wrong, whether mail is accepted, delivered and protected, and which command helps.

// Headline names the worst fault of the boundary in one sentence, or says that mail flows.
type Headline struct {
	Value string `json:"value"` // ok, warn, no or none
	Text  string `json:"text"`
}

// The values of answers, headlines and other judgements.
const (
	ValueOK   = "ok"
	ValueWarn = "warn" // it works, but needs attention
	ValueNo   = "no"   // it does not work
	ValueNone = "none" // it is not set up yet, or not known
)

// Action is a remedy. The most likely one comes first in a list, and a dangerous one last.
type Action struct {
	Label   string `json:"label"`            // what the command is for, such as "Restart m3"
	Host    string `json:"host,omitempty"`   // host on which it must be run; empty: any host with access to a member
	Command string `json:"command"`          // may have several lines
	Effect  string `json:"effect,omitempty"` // what follows from it
}

// Answers are the answers to the questions that matter to the users of the boundary. Only a site whose servers report
// has the first two.
type Answers struct {
	// Can users read their mail, and on which server?
	Readable StatusAnswer `json:"readable,omitzero"`
	// Would a failover work now?
	Failover StatusAnswer `json:"failover,omitzero"`
	// Do the members accept mail?
	Accepted StatusAnswer `json:"accepted"`
	// Is mail for the mailbox databases delivered?
	Delivered StatusAnswer `json:"delivered"`
	// May another disk fail without loss of mail?
	Protected StatusAnswer `json:"protected"`
}

// StatusAnswer is the answer to one of the questions of the status.
type StatusAnswer struct {
	Value string    `json:"value"`          // ok, warn, no or none
	Short string    `json:"short"`          // the answer in a few words, such as "Yes", "Yes, but" or "Not yet"
	Since mail.Time `json:"since,omitzero"` // since when it is the answer, if that is known
	Text  string    `json:"text"`           // the answer in one or two sentences
}

// NamedAnswer is an answer with the name of its question.
type NamedAnswer struct {
	Name     string
	Question string
	StatusAnswer
}

// List returns the answers in their order.
func (a *Answers) List() []NamedAnswer { return append(a.ListForSite(), a.ListForMail()...) }

// ListForSite returns the answers that only a site with reporting servers has, or none.
func (a *Answers) ListForSite() []NamedAnswer {
	if a.Readable.Value == "" {
		return nil
	}
	return []NamedAnswer{
		{Name: "readable", Question: "Can users read their mail?", StatusAnswer: a.Readable},
		{Name: "failover", Question: "Would a failover work now?", StatusAnswer: a.Failover},
	}
}

// ListForMail returns the answers that each boundary has.
func (a *Answers) ListForMail() []NamedAnswer {
	return []NamedAnswer{
		{Name: "accepted", Question: "Is mail accepted?", StatusAnswer: a.Accepted},
		{Name: "delivered", Question: "Is mail delivered?", StatusAnswer: a.Delivered},
		{Name: "protected", Question: "Is mail protected?", StatusAnswer: a.Protected},
	}
}
