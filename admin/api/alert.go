package api

import "mailraft/internal/mail"

// Alert is a notification about the health of the boundary that a member has sent to the administrators, by mail or
// through a command. Members tell each other their last alert, so that the same problem is not reported twice.
type Alert struct {
	At       mail.Time `json:"at"`
	Problems []string  `json:"problems,omitempty"` // problems that it reported; empty: the boundary was healthy again
	Failover mail.Time `json:"failover,omitzero"`  // time of the last failover that this or any other alert has reported
	Outage   mail.Time `json:"outage,omitzero"`    // outages up to this time have been reported
}

// AlertMessage is the text of an alert.
type AlertMessage struct {
	Boundary string `json:"boundary"`
	Member   string `json:"member"` // name of the member that sends the alert
	Health   string `json:"health"`
	Subject  string `json:"subject"`
	Text     string `json:"text"`
}

// AlertTest is the reply of POST /v1/alerts/test.
type AlertTest struct {
	AlertMessage
	Results []AlertResult `json:"results"` // empty for a dry run
}

// AlertResult is the result of sending an alert to the alert-address, or of running the
// alert-command.
type AlertResult struct {
	To    string `json:"to"`              // the address, or "alert-command"
	Reply string `json:"reply,omitempty"` // of the mail server, or the beginning of the output of the command
	Error string `json:"error,omitempty"`
}
