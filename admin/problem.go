package admin

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"strings"
	"time"

	"mailraft/admin/api"
	"mailraft/admin/view"
	"mailraft/internal/mail"
)

// This file turns errors into api.Problem, the error reply of the API, with an HTTP status that programs can
// act on and a text that tells an administrator what to do.

// problemFromReply returns the problem for a command that the state machine refused. The state machine
// refuses with SMTP replies, so the HTTP status is derived from their codes (RFC 3463).
func problemFromReply(r *mail.Reply) *api.Problem {
	status := http.StatusConflict
	switch {
	case r.Temporary():
		status = http.StatusServiceUnavailable
	case r.Code == 501: // invalid arguments
		status = http.StatusUnprocessableEntity
	case strings.HasPrefix(r.Enhanced, "5.1."): // addressing
		status = http.StatusNotFound
	case strings.HasPrefix(r.Enhanced, "5.7."): // security or policy
		status = http.StatusForbidden
	}
	return &api.Problem{Status: status, Code: r.Code, Enhanced: r.Enhanced, Text: r.Text}
}

// problemFromError returns the problem for any error. Unexpected errors are internal ones.
func problemFromError(err error) *api.Problem {
	var p *api.Problem
	var r *mail.Reply
	switch {
	case errors.As(err, &p):
		return p
	case errors.As(err, &r):
		return problemFromReply(r)
	case lacksQuorum(err):
		return noQuorum("the change timed out but may still be committed; check before retrying")
	default:
		return api.Problemf(http.StatusInternalServerError, "%v", err)
	}
}

// The SMTP codes that mark a problem as caused by a missing quorum.
const (
	noQuorumCode     = 421
	noQuorumEnhanced = "4.3.2"
)

func noQuorum(text string) *api.Problem {
	return &api.Problem{
		Status:   http.StatusServiceUnavailable,
		Code:     noQuorumCode,
		Enhanced: noQuorumEnhanced,
		Text:     "no quorum: " + text,
	}
}

func lacksQuorum(err error) bool {
	return errors.Is(err, ErrNoQuorum) || errors.Is(err, context.DeadlineExceeded)
}

// explainNoQuorum adds to an error about a missing quorum which members do not answer, since when, and
// what to do. It returns other errors unchanged.
func (c *call) explainNoQuorum(err error) error {
	if err == nil {
		return nil
	}
	p := *problemFromError(err)
	if p.Code != noQuorumCode || p.Enhanced != noQuorumEnhanced {
		return err
	}

	c.openView()
	var silent []string
	for _, m := range view.Members(c.v, c.Host.Reports(c.ctx)) {
		if m.UnreachableFor != 0 && m.State != api.MemberRetired {
			away := mail.FormatDuration(m.UnreachableFor.Std().Truncate(time.Second))
			silent = append(silent, fmt.Sprintf("%s has not responded for %s", m.Name, away))
		}
	}

	if len(silent) == 0 {
		p.Text += `; see "mailraft boundary members"`
		return &p
	}
	p.Text += "; " + strings.Join(silent, ", ")
	p.Text += `; start them, or if their disks are permanently lost, see "mailraft boundary recover --help"`
	return &p
}

// withoutQuorum returns a problem with the given text if err means that there is no quorum, and other
// errors unchanged.
func withoutQuorum(err error, text string) error {
	if lacksQuorum(err) {
		return noQuorum(text)
	}
	return err
}

func writeProblem(w http.ResponseWriter, err error) {
	p := problemFromError(err)
	w.Header().Set("Content-Type", "application/json")
	w.WriteHeader(p.Status)
	_ = json.NewEncoder(w).Encode(map[string]*api.Problem{"error": p})
}
