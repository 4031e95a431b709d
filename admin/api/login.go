package api

import "mailraft/internal/directory"

// LoginTest is the response to POST /v1/next-hops/{name}/test.
type LoginTest struct {
	NextHop directory.Addr `json:"next_hop"`
	Results []LoginResult  `json:"results"` // one for each member; empty for a dry run
}

// LoginResult is the outcome of one member's attempt to log in to a next hop.
type LoginResult struct {
	Member  string `json:"member"`
	Session string `json:"session,omitempty"` // describes the login and encryption, if it succeeded
	Error   string `json:"error,omitempty"`
}
