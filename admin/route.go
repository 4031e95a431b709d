package admin

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"iter"
	"net/http"
	"slices"

	"mailraft/admin/api"
	"mailraft/fsm/tables"
	"mailraft/internal/mail"
	"mailraft/internal/mail/ops"
)

// route is an API endpoint. Besides the handler, it records the request and
// response types, so that the server and the OpenAPI document can be built from
// the same table.
//
// The constructors in this file turn plain functions into routes. They take
// care of JSON encoding, error handling, and opening a view for the function to
// read. A view that's left open is closed when the request ends.
type route struct {
	pattern   string            // method and path, in http.ServeMux syntax
	ops       []ops.Op          // allowed values of {op} in the path
	request   any               // zero value of the request body's type; nil if there is no body
	response  any               // zero value of the response's type; nil if it isn't JSON
	mediaType string            // media type of a non-JSON response
	handler   func(*call) error // must not both write a response and return an error
}

// responseFunc computes a response or, for a list route, its items.
type responseFunc[T any] func(*call) (T, error)

// listRoute returns a route that responds with a list read from the state.
// Items are streamed, so long lists use little memory, but the view stays open
// until the last one has been written. As in showRoute, list may be called
// twice.
func listRoute[T any](pattern string, list responseFunc[iter.Seq[T]]) route {
	handler := func(c *call) error {
		limit, err := api.ParseLimit(c.query)
		if err != nil {
			return err
		}
		items, err := readView(c, list)
		if err == nil {
			writeList(c, items, limit)
		}
		return err
	}
	return route{pattern: pattern, response: api.List[T]{}, handler: handler}
}

// jsonRoute returns a route that responds with respond's result as JSON. Unlike
// showRoute, it doesn't open a view.
func jsonRoute[T any](pattern string, respond responseFunc[T]) route {
	handler := func(c *call) error {
		resp, err := respond(c)
		c.closeView() // don't let a slow client hold the view open
		if err == nil {
			writeJSON(c.w, resp)
		}
		return err
	}
	return route{pattern: pattern, response: *new(T), handler: handler}
}

// showRoute returns a route that opens a view and responds with a single
// document read from it. If describe returns "not found", readView catches up
// with the leader and calls it again.
func showRoute[T any](pattern string, describe responseFunc[T]) route {
	return jsonRoute(pattern, func(c *call) (T, error) { return readView(c, describe) })
}

// actionRoute returns a route that decodes a JSON request body of type T,
// passes it to execute, and responds with the result. c.req holds the fields
// that all requests share, including the requester's name.
func actionRoute[T, R any, P requestPointer[T]](pattern string, execute func(c *call, req T) (R, error)) route {
	rt := jsonRoute(pattern, func(c *call) (resp R, err error) {
		var req T
		if err := c.decodeBody(&req); err != nil {
			return resp, err
		}
		c.req = P(&req).Common()
		setRequester(c.req, c.r)
		resp, err = execute(c, req)
		return resp, c.explainNoQuorum(err)
	})
	rt.request = *new(T)
	return rt
}

// requestPointer is the constraint for a pointer to a request body that embeds
// api.ChangeRequest. It lets actionRoute declare a T and still call Common,
// which has a pointer receiver, to get the fields that all requests share.
type requestPointer[T any] interface {
	*T
	Common() *api.ChangeRequest
}

// maxPlanAttempts is how many times a change is planned if other requests keep
// changing the same objects before it's committed.
const maxPlanAttempts = 3

// changeRoute returns a route that calls makePlan on an up-to-date view of the
// state and then commits the plan. allowedOps lists the valid values of {op} in
// pattern, and is omitted if pattern has no {op}.
func changeRoute[T any, P requestPointer[T]](pattern string, makePlan func(p *plan, req T) error, allowedOps ...ops.Op) route {
	rt := actionRoute[T, api.Change, P](pattern, func(c *call, req T) (change api.Change, err error) {
		op := ops.Op(c.r.PathValue("op"))
		if allowedOps != nil && !slices.Contains(allowedOps, op) {
			return change, api.NotFoundf("unknown operation %q; want one of %s", op, ops.List(allowedOps))
		}

		for range maxPlanAttempts {
			p := &plan{call: c, op: op}
			if err := c.openCaughtUpView(); err != nil {
				return change, err
			}
			if err := makePlan(p, req); err != nil {
				return change, err
			}

			change, err = p.commit()
			isUntouched := change.Index == 0
			if err == nil || !problemFromError(err).Outdated || !isUntouched {
				break
			}
		}
		return change, err
	})
	rt.ops = allowedOps
	return rt
}

// maxUserName is the maximum length in bytes of the name in api.HeaderUser.
const maxUserName = 100

// setRequester sets req.By, the name that the audit trail records for a change.
// A client certificate's name overwrites the one in the request, so that a
// remote client can't impersonate someone else. Without a certificate, we keep
// the name that the client gave. A client that acts for several users can
// append a username with api.HeaderUser, which grants no rights.
func setRequester(req *api.ChangeRequest, r *http.Request) {
	if r.TLS != nil && len(r.TLS.PeerCertificates) > 0 {
		req.By = tables.ClientPrefix + r.TLS.PeerCertificates[0].Subject.CommonName
	}
	req.By += userSuffix(r)
}

// userSuffix returns what setRequester appends for api.HeaderUser, or "" if the
// request doesn't name a user.
func userSuffix(r *http.Request) string {
	if user := r.Header.Get(api.HeaderUser); user != "" {
		return tables.UserSeparator + mail.CleanText(user, maxUserName)
	}
	return ""
}

// decodeBody decodes the JSON request body, which may be empty.
func (c *call) decodeBody(into any) error {
	if c.r.ContentLength > api.MaxBody {
		return api.BodyTooLarge(api.MaxBody)
	}
	body, err := io.ReadAll(http.MaxBytesReader(c.w, c.r.Body, api.MaxBody))
	if tooLarge, ok := errors.AsType[*http.MaxBytesError](err); ok {
		return api.BodyTooLarge(tooLarge.Limit) // limitRequest may have set a lower one
	}

	if err == nil && len(bytes.TrimSpace(body)) > 0 {
		err = api.Decode(body, into)
	}
	if err != nil {
		return api.BadRequestf("body: %v", err)
	}
	return nil
}

func writeJSON(w http.ResponseWriter, doc any) {
	w.Header().Set("Content-Type", "application/json")
	_ = mail.NewJSONEncoder(w).Encode(doc)
}

// writeList streams up to limit items, which may be api.NoLimit, as an
// api.List. It writes the envelope by hand to avoid holding the whole list in
// memory. If the client asks for api.TypeLines, it writes one item per line
// with no envelope, so the client isn't told if the list was truncated or some
// members didn't respond.
func writeList[T any](c *call, items iter.Seq[T], limit int) {
	w := c.w
	asLines := c.r.Header.Get("Accept") == api.TypeLines
	if asLines {
		w.Header().Set("Content-Type", api.TypeLines)
	} else {
		w.Header().Set("Content-Type", "application/json")
		fmt.Fprintf(w, `{"as_of_index":%d,"as_of_time":"%s","items":[`, c.asOf.Index, c.now)
	}

	e := mail.NewJSONEncoder(w)
	n, more := 0, ""
	for item := range items {
		if n == limit {
			more = `,"more":true`
			break
		}
		if n++; n > 1 && !asLines {
			_, _ = io.WriteString(w, ",")
		}
		c.writeItem(e, item)
	}

	if asLines {
		return
	}
	fmt.Fprintf(w, "]%s", more)
	if len(c.unreachableMembers) > 0 {
		_, _ = io.WriteString(w, `,"unreachable_members":`)
		c.writeItem(e, c.unreachableMembers)
	}
	_, _ = io.WriteString(w, "}\n")
}

// writeItem encodes one list item. On failure, it aborts the connection so that
// the client can't mistake a truncated list for a complete one.
func (c *call) writeItem(e *json.Encoder, item any) {
	if c.ctx.Err() != nil || e.Encode(item) != nil {
		panic(http.ErrAbortHandler)
	}
}
