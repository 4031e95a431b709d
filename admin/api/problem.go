package api

import (
	"fmt"
	"net/http"

	"mailraft/internal/mail/ops"
)

// Problem describes why an API request failed.
type Problem struct {
	Status int `json:"status"` // HTTP status code
	// SMTP reply code, if the cluster rejected the change or didn't commit it in time
	Code     int    `json:"code,omitempty"`
	Enhanced string `json:"enhanced_code,omitempty"` // the corresponding enhanced status code (RFC 3463)
	Text     string `json:"text"`
	// If a change to the directory was rejected because of specific objects,
	// such as mailboxes or domains, the problem with each one.
	Objects []ObjectProblem `json:"objects,omitempty"`
	// Whether the request is valid and would be carried out with "force": true.
	Forceable bool `json:"forceable,omitempty"`
	// Whether another request changed the same objects first. Read them again,
	// and repeat the request.
	Outdated bool `json:"outdated,omitempty"`
	// Whether nothing was changed, although the status is 5xx.
	Unchanged bool `json:"unchanged,omitempty"`
}

// ObjectProblem describes what's wrong with one object in a request.
type ObjectProblem struct {
	Kind ops.Object `json:"kind"`
	Name string     `json:"name"`
	Text string     `json:"text"`
}

// Error implements the error interface, which lets a Problem keep its HTTP
// status all the way from a handler to the caller of a [Client]. It returns
// p.Text followed by a line for each object. If there's only one object, p.Text
// already covers it.
func (p *Problem) Error() string {
	text := p.Text
	if len(p.Objects) == 1 {
		return text
	}
	for _, o := range p.Objects {
		text += "\n  " + o.Text
	}
	return text
}

// Problemf returns a Problem with the given HTTP status and formatted text.
func Problemf(status int, format string, a ...any) *Problem {
	return &Problem{Status: status, Text: fmt.Sprintf(format, a...)}
}

// BadRequestf returns a 400 Problem, for a malformed request.
func BadRequestf(format string, a ...any) *Problem {
	return Problemf(http.StatusBadRequest, format, a...)
}

// NotFoundf returns a 404 Problem, for an object or operation that doesn't exist.
func NotFoundf(format string, a ...any) *Problem {
	return Problemf(http.StatusNotFound, format, a...)
}

// Conflictf returns a 409 Problem, for a request that conflicts with the current state.
func Conflictf(format string, a ...any) *Problem { return Problemf(http.StatusConflict, format, a...) }

// Invalidf returns a 422 Problem, for a well-formed request with an invalid value.
func Invalidf(format string, a ...any) *Problem {
	return Problemf(http.StatusUnprocessableEntity, format, a...)
}

// Unavailablef returns a 503 Problem, for a request that may succeed if it's repeated.
func Unavailablef(format string, a ...any) *Problem {
	return Problemf(http.StatusServiceUnavailable, format, a...)
}

// Forbiddenf returns a 403 Problem, for a request that needs more privileges or
// an administrator's confirmation.
func Forbiddenf(format string, a ...any) *Problem {
	return Problemf(http.StatusForbidden, format, a...)
}
