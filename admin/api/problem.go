package api

import (
	"fmt"
	"net/http"

	"mailraft/internal/mail/ops"
)

// Problem is an error reply of the API. It is also a Go error, so that it keeps its HTTP status on the way from a
// handler to the caller of a Client.
type Problem struct {
	Status   int    `json:"status"`                  // HTTP status
	Code     int    `json:"code,omitempty"`          // SMTP reply code, if a command was refused or not committed in time
	Enhanced string `json:"enhanced_code,omitempty"` // enhanced status code (RFC 3463) that belongs to it
	Text     string `json:"text"`
	// Objects has the problem of each object, if a change of the directory is refused because of
	// one or more objects.
	Objects []ObjectProblem `json:"objects,omitempty"`
	// Forceable means that the request is valid, and is carried out if it contains "force": true.
	Forceable bool `json:"forceable,omitempty"`
}

// ObjectProblem is the problem of one object in a request.
type ObjectProblem struct {
	Kind ops.Object `json:"kind"`
	Name string     `json:"name"`
	Text string     `json:"text"`
}

// Error returns the text, followed by the problem of each object. The problem of a single object is part of
// the text already.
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

// Problemf returns a problem with an HTTP status.
func Problemf(status int, format string, a ...any) *Problem {
	return &Problem{Status: status, Text: fmt.Sprintf(format, a...)}
}

// BadRequestf returns a problem for a request that cannot be understood.
func BadRequestf(format string, a ...any) *Problem {
	return Problemf(http.StatusBadRequest, format, a...)
}

// NotFoundf returns a problem for an object or operation that does not exist.
func NotFoundf(format string, a ...any) *Problem {
	return Problemf(http.StatusNotFound, format, a...)
}

// Conflictf returns a problem for a request that the present state does not allow.
func Conflictf(format string, a ...any) *Problem { return Problemf(http.StatusConflict, format, a...) }

// Forbiddenf returns a problem for a request that needs other rights, or the consent of an administrator.
func Forbiddenf(format string, a ...any) *Problem {
	return Problemf(http.StatusForbidden, format, a...)
}
