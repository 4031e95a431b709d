package api

import "mailraft/internal/mail"

// Alert records a cluster health notification that a member sent to the
// administrators, by email or by running a command. Members share their latest
// alert with each other to avoid reporting the same problem twice.
type Alert struct {
	At mail.Time `json:"at"`
	// keys of the problems reported, as in the status, plus "degraded" and
	// "critical" for the overall health; empty if the cluster had recovered
	Problems []string  `json:"problems,omitempty"`
	Failover mail.Time `json:"failover,omitzero"` // time of the latest failover reported by any alert
	// Time of the latest alert about a loss of quorum. Outages up to then have
	// been reported.
	Outage mail.Time `json:"outage,omitzero"`
}

// AlertMessage is the content of an alert.
type AlertMessage struct {
	// cluster name
	Boundary string `json:"boundary"`
	Member   string `json:"member"` // name of the sending member
	// healthy, degraded or critical
	Health  string `json:"health"`
	Subject string `json:"subject"`
	Text    string `json:"text"`
}

// AlertTest is the response to POST /v1/alerts/test.
type AlertTest struct {
	AlertMessage
	Results []AlertResult `json:"results"` // empty for a dry run
}

// AlertResult is the outcome of sending an alert, either by emailing the
// address in the alert-address parameter or by running the command in
// alert-command.
type AlertResult struct {
	To    string `json:"to"`              // the email address, or "alert-command"
	Reply string `json:"reply,omitempty"` // the mail server's reply, or the start of the command's output
	Error string `json:"error,omitempty"`
}
