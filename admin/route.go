package admin

import (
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

// route is one kind of request. Besides its handler, it has the types that the OpenAPI document shows, so that the
// document is generated from the same table as the server. The functions below make routes from plain functions, and
// do what all requests have in common: opening the state, JSON, and errors.
type route struct {
	pattern string            // method and path, as http.ServeMux expects them
	ops     []ops.Op          // values of {op} in the path
	order   any               // it shows the type of the request body; nil if there is none
	reply   any               // it shows the type of the reply; nil if that is not JSON
	media   string            // media type of a reply that is not JSON
	handler func(*call) error // if it returns an error, it must not have written a reply
}

// answerFunc makes a reply, or the items of a list.
type answerFunc[T any] func(*call) (T, error)

// listRoute returns a route with a list from the state as the reply. Items are sent as they are found, so that long
// lists need little memory.
func listRoute[T any](pattern string, find answerFunc[iter.Seq[T]]) route {
	handler := func(c *call) error {
		limit, err := api.ParseLimit(c.query)
		if err != nil {
			return err
		}
		items, err := readView(c, find)
		if err == nil {
			writeList(c, items, limit)
		}
		return err
	}
	return route{pattern: pattern, reply: api.List[T]{}, handler: handler}
}

// jsonRoute returns a route whose reply is the document or the error that answer returns.
func jsonRoute[T any](pattern string, answer answerFunc[T]) route {
	handler := func(c *call) error {
		reply, err := answer(c)
		c.closeView() // a slow client must not keep it open
		if err == nil {
			writeReply(c.w, reply)
		}
		return err
	}
	return route{pattern: pattern, reply: *new(T), handler: handler}
}

// showRoute returns a route with one document from the state as the reply.
func showRoute[T any](pattern string, describe answerFunc[T]) route {
	return jsonRoute(pattern, func(c *call) (T, error) { return readView(c, describe) })
}

// orderRoute returns a route that carries out an order, which is the JSON body of a request for an action.
func orderRoute[T, R any, P orderPointer[T]](pattern string, execute func(c *call, order T) (R, error)) route {
	rt := jsonRoute(pattern, func(c *call) (reply R, err error) {
		var order T
		if err := c.readOrder(&order); err != nil {
			return reply, err
		}
		c.order = P(&order).Common()
		setRequester(c.order, c.r)
		reply, err = execute(c, order)
		return reply, c.explainNoQuorum(err)
	})
	rt.order = *new(T)
	return rt
}

// orderPointer is a pointer to a document that embeds api.Order.
type orderPointer[T any] interface {
	*T
	Common() *api.Order
}

// changeRoute returns a route that plans a change from the current state, and commits it. allowed are
// the values of {op} in the pattern.
func changeRoute[T any, P orderPointer[T]](pattern string, makePlan func(p *plan, order T) error, allowed ...ops.Op) route {
	rt := orderRoute[T, api.Change, P](pattern, func(c *call, order T) (change api.Change, err error) {
		p := &plan{call: c, op: ops.Op(c.r.PathValue("op"))}
		if allowed != nil && !slices.Contains(allowed, p.op) {
			return change, api.NotFoundf("unknown operation %q; want one of %s", p.op, ops.List(allowed))
		}
		if err := c.openCurrentView(); err != nil {
			return change, err
		}
		if err := makePlan(p, order); err != nil {
			return change, err
		}
		return p.commit()
	})
	rt.ops = allowed
	return rt
}

// userNameMax limits the name in api.HeaderUser, in bytes.
const userNameMax = 100

// setRequester sets By to the name in the client's certificate, so that a remote client cannot act under
// another name. A client that serves several users can add the name of the user, which gives it no rights.
func setRequester(o *api.Order, r *http.Request) {
	if r.TLS != nil && len(r.TLS.PeerCertificates) > 0 {
		o.By = tables.ClientPrefix + r.TLS.PeerCertificates[0].Subject.CommonName
	}
	if user := r.Header.Get(api.HeaderUser); user != "" {
		o.By += tables.ForUser + mail.CleanText(user, userNameMax)
	}
}

// bodyMax limits the size of a request. The largest ones import a directory.
const bodyMax = 64 << 20

// readOrder decodes the body of a request. It rejects unknown fields, because they are probably
// misspelled, and ignoring them would change something else than was asked for.
func (c *call) readOrder(into any) error {
	d := json.NewDecoder(http.MaxBytesReader(c.w, c.r.Body, bodyMax))
	d.DisallowUnknownFields()
	if err := d.Decode(into); err != nil && !errors.Is(err, io.EOF) {
		return api.BadRequestf("body: %v", err)
	}
	return nil
}

func writeReply(w http.ResponseWriter, doc any) {
	w.Header().Set("Content-Type", "application/json")
	_ = mail.NewJSONEncoder(w).Encode(doc)
}

// writeList sends an api.List, or only its items if the client asks for lines. It writes the JSON by hand,
// so that the list need not be in memory.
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
	if len(c.silent) > 0 {
		_, _ = io.WriteString(w, `,"unreachable_members":`)
		c.writeItem(e, c.silent)
	}
	_, _ = io.WriteString(w, "}\n")
}

// writeItem writes an item of a list. If that fails, it aborts the connection, so that the client
// does not take an incomplete list for a complete one.
func (c *call) writeItem(e *json.Encoder, item any) {
	if c.ctx.Err() != nil || e.Encode(item) != nil {
		panic(http.ErrAbortHandler)
	}
}
