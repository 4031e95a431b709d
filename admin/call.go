package admin

import (
	"context"
	"errors"
	"net/http"
	"net/url"

	"mailraft/admin/api"
	"mailraft/admin/view"
	"mailraft/fsm/command"
	"mailraft/fsm/tables"
	"mailraft/internal/mail"
)

// call is a request of the API while it is answered. It has at most one view of the state, which is closed at the
// latest when the call ends. A call closes the view earlier if it proposes a command, or is going to wait for long.
type call struct {
	*Server
	w      http.ResponseWriter
	r      *http.Request
	ctx    context.Context
	query  url.Values
	order  *api.Order // the common part of the body; only an orderRoute sets it
	silent []string   // names of the members that were asked for the items of a list, and did not reply

	v    *tables.View // nil unless a view is open
	asOf api.AsOf     // of the view that was opened last
	now  mail.Time    // the time in asOf
}

// serve returns an HTTP handler that makes a call of each request, and replies with the error of answer, if there is one.
func (s *Server) serve(answer func(*call) error) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		c := &call{Server: s, w: w, r: r, ctx: r.Context(), query: r.URL.Query()}
		defer c.closeView()
		if err := answer(c); err != nil {
			writeProblem(w, err)
		}
	}
}

// isTrue reports whether a query parameter is "true".
func (c *call) isTrue(name string) bool { return c.query.Get(name) == "true" }

// openView opens the state as it is, which is good enough for information. It closes the previous view.
func (c *call) openView() {
	c.closeView()
	c.v = c.State.View()
	c.asOf = view.AsOf(c.v)
	c.now = c.asOf.Time
}

// openCurrentView opens a state that includes everything that was committed before. Changes are planned from it.
func (c *call) openCurrentView() error {
	c.closeView()
	if err := c.CatchUp(c.ctx); err != nil {
		c.Logger.Debug("cannot read the current state", "error", err)
		return noQuorum("this member cannot confirm that its state is current; no changes made")
	}
	c.openView()
	return nil
}

func (c *call) closeView() {
	if c.v != nil {
		c.v.Close()
		c.v = nil
	}
}

// readView calls read with the state as it is, and leaves the view open. If read does not find an object, this member
// may only be behind the leader. readView then catches up and calls read again, so that a client finds a message as
// soon as any member has accepted it.
func readView[T any](c *call, read answerFunc[T]) (T, error) {
	c.openView()
	found, err := read(c)
	problem, isProblem := errors.AsType[*api.Problem](err)
	if !isProblem || problem.Status != http.StatusNotFound {
		return found, err
	}
	if c.openCurrentView() != nil {
		return found, api.Problemf(http.StatusServiceUnavailable,
			"no quorum: as of this member's last known state (%s): %v", c.now, err)
	}
	return read(c)
}

// propose closes the view, and returns the result of a command. If the state machine refuses the command, it returns an
// error. items are the objects that the command changes. They are committed with it, as events of the boundary.
func (c *call) propose(kind command.Kind, body any, items ...api.ChangeItem) (command.Answer, error) {
	c.closeView()
	if record := newRecord(*c.order, items); len(record.Changes) > 0 {
		body = command.Recorded{Command: body, Record: record}
	}
	a, err := c.Proposer.Propose(c.ctx, kind, body)
	if err == nil && a.Refused != nil {
		err = problemFromReply(a.Refused)
	}
	return a, err
}
