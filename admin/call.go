package admin

import (
	"context"
	"errors"
	"net/http"
	"net/url"
	"slices"

	"mailraft/admin/api"
	"mailraft/admin/view"
	"mailraft/fsm/command"
	"mailraft/fsm/tables"
	"mailraft/internal/mail"
)

// call holds the state of one API request while it's being handled.
//
// A call has at most one open view (a snapshot of the replicated state), which
// is closed automatically when the handler returns. It should be closed earlier
// if the handler is about to block for a long time. propose does this itself.
type call struct {
	*Server
	w                  http.ResponseWriter
	r                  *http.Request
	ctx                context.Context
	query              url.Values
	req                *api.ChangeRequest // common fields of the request body; only set by actionRoute and changeRoute
	unreachableMembers []string           // members that didn't respond while a list was being collected; reported with the list

	view *tables.View // the open view, or nil
	asOf api.AsOf     // log index and time of the most recently opened view
	now  mail.Time    // cluster time of that view; same as asOf.Time
}

// serve adapts handle to an http.HandlerFunc. It creates a call for each
// request and, if handle returns an error, writes it as the response.
func (s *Server) serve(handle func(*call) error) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		c := &call{Server: s, w: w, r: r, ctx: r.Context(), query: r.URL.Query()}
		defer c.closeView()
		err := checkQuery(r)
		if err == nil {
			err = handle(c)
		}
		if err != nil {
			writeProblem(w, err)
		}
	}
}

// checkQuery rejects unknown or malformed query parameters in a POST request.
// Ignoring a misspelled filter would widen a change, and ignoring dry_run would
// commit it.
func checkQuery(r *http.Request) error {
	if r.Method != http.MethodPost || r.Pattern == "/" { // "/" rejects the request anyway
		return nil
	}
	q, err := url.ParseQuery(r.URL.RawQuery)
	if err != nil {
		return api.BadRequestf("invalid query: %v", err)
	}
	for name := range q {
		if !slices.Contains(postParameters[r.Pattern], name) {
			return api.BadRequestf("unknown query parameter %q; check its spelling, and put options such as dry_run in the body", name)
		}
	}
	return nil
}

func (c *call) isTrue(name string) bool { return c.query.Get(name) == "true" }

// openView opens a view of this member's state, closing any previous view. The
// state may lag behind the leader's, which is fine for read-only requests.
func (c *call) openView() {
	c.closeView()
	c.view = c.State.View()
	c.asOf = view.AsOf(c.view)
	c.now = c.asOf.Time
}

// openCaughtUpView is like openView, but first waits for this member to apply
// everything committed so far. Use it to plan changes. Without a quorum, or
// if the client turns out to have been removed, it returns an error and leaves
// no view open.
func (c *call) openCaughtUpView() error {
	c.closeView()
	if err := c.CatchUp(c.ctx); err != nil {
		c.Logger.Debug("cannot read the current state", "error", err)
		problem := noQuorum("this member cannot confirm that its state is current; no changes made")
		problem.Unchanged = true
		return problem
	}
	if err := c.recheckClient(); err != nil {
		return err
	}
	c.openView()
	return nil
}

func (c *call) closeView() {
	if c.view != nil {
		c.view.Close()
		c.view = nil
	}
}

// readView opens a view and calls read, leaving the view open afterward.
//
// A "not found" error may only mean that this member is behind the leader, so
// in that case readView catches up and tries again. This lets a client look up
// a message as soon as any member has accepted it. If catching up fails, the
// error has status 503 instead of 404.
func readView[T any](c *call, read responseFunc[T]) (T, error) {
	c.openView()
	found, err := read(c)
	problem, isProblem := errors.AsType[*api.Problem](err)
	if !isProblem || problem.Status != http.StatusNotFound {
		return found, err
	}

	catchUpErr := c.openCaughtUpView()
	if catchUpErr == nil {
		return read(c)
	}
	if p, ok := errors.AsType[*api.Problem](catchUpErr); ok && p.Status == http.StatusForbidden {
		return found, catchUpErr
	}
	return found, api.Problemf(http.StatusServiceUnavailable,
		"no quorum: as of this member's last known state (%s): %v", c.now, err)
}

// propose closes the view, commits a command and returns its result. A
// rejection by the state machine is returned as an error. items describes what
// the command changes, and is committed along with it as cluster events for the
// audit trail. c.req must be set.
func (c *call) propose(kind command.Kind, body any, items ...api.ChangeItem) (command.Result, error) {
	c.closeView()
	return c.proposeFor(c.ctx, c.req, kind, body, items)
}

// proposeFor is like call.propose, for a change that's attributed to req.
func (s *Server) proposeFor(ctx context.Context, req *api.ChangeRequest, kind command.Kind, body any,
	items []api.ChangeItem) (command.Result, error) {
	if record := newAuditRecord(*req, items); len(record.Changes) > 0 {
		body = command.Recorded{Command: body, Record: record}
	}
	result, err := s.Proposer.Propose(ctx, kind, body)
	if err == nil && result.Rejected != nil {
		err = problemFromReply(result.Rejected)
	}
	return result, err
}
