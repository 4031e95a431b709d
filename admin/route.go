package admin

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"iter"
	"net/http"
	"net/url"
	"slices"

	"mailraft/admin/api"
	"mailraft/fsm/tables"
	"mailraft/internal/mail"
	"mailraft/internal/mail/ops"
)

// route is one kind of request. Besides its handler, it has what the OpenAPI document says about the request,
// so that the document is generated from the same table as the server. The functions below make routes from
// plain functions, and do what all requests have in common: opening the state, JSON, and errors.
type route struct {
	pattern string   // method and path, as http.ServeMux expects them
	ops     []ops.Op // values of {op} in the path
	summary string
	query   []string // names of query parameters
	order   any      // it shows the type of the request body; nil if there is none
	reply   any      // it shows the type of the reply; nil if that is not JSON
	media   string   // media type of a reply that is not JSON
	handler http.HandlerFunc
}

// withQuery returns the route with more query parameters. Only the OpenAPI document needs their names.
func (rt route) withQuery(names ...string) route {
	for _, name := range names {
		if !slices.Contains(rt.query, name) {
			rt.query = append(rt.query, name)
		}
	}
	return rt
}

// readFunc makes a reply, or the items of a list, from the replicated state v.
type readFunc[T any] func(r *http.Request, v *tables.View, as api.AsOf) (T, error)

// listRoute returns a route with a list as the reply. Items are sent as they are found, so that long
// lists need little memory.
func listRoute[T any](s *Server, pattern, summary string, find readFunc[iter.Seq[T]]) route {
	return searchRoute(s, pattern, summary, func(r *http.Request, v *tables.View, as api.AsOf) (iter.Seq[T], []string, error) {
		items, err := find(r, v, as)
		return items, nil, err
	})
}

// searchRoute returns a route like listRoute, for a list whose items come from several members. find also
// returns the names of the members that did not reply.
func searchRoute[T any](s *Server, pattern, summary string,
	find func(r *http.Request, v *tables.View, as api.AsOf) (items iter.Seq[T], silent []string, err error)) route {
	handler := func(w http.ResponseWriter, r *http.Request) {
		err := s.readView(r.Context(), func(v *tables.View, as api.AsOf) error {
			limit, err := api.ParseLimit(r.URL.Query())
			if err != nil {
				return err
			}
			items, silent, err := find(r, v, as)
			if err == nil {
				writeList(w, r, as, items, limit, silent)
			}
			return err
		})
		if err != nil {
			writeProblem(w, err)
		}
	}
	return route{pattern: pattern, summary: summary, query: []string{"limit"}, reply: api.List[T]{}, handler: handler}
}

// jsonRoute returns a route whose reply is the document or the error that answer returns.
func jsonRoute[T any](pattern, summary string, answer func(*http.Request) (T, error)) route {
	handler := func(w http.ResponseWriter, r *http.Request) {
		reply, err := answer(r)
		writeReply(w, reply, err)
	}
	return route{pattern: pattern, summary: summary, reply: *new(T), handler: handler}
}

// showRoute returns a route with one document from the state as the reply.
func showRoute[T any](s *Server, pattern, summary string, describe readFunc[T]) route {
	return jsonRoute(pattern, summary, func(r *http.Request) (reply T, err error) {
		err = s.readView(r.Context(), func(v *tables.View, as api.AsOf) (err error) {
			reply, err = describe(r, v, as)
			return err
		})
		return reply, err
	})
}

// orderRoute returns a route that carries out an order, which is the JSON body of a request for an action.
func orderRoute[T, R any, P orderPointer[T]](s *Server, pattern, summary string, execute func(r *http.Request, order T) (R, error)) route {
	handler := func(w http.ResponseWriter, r *http.Request) {
		var order T
		if err := readOrder(w, r, &order); err != nil {
			writeProblem(w, err)
			return
		}
		setRequester(P(&order).Common(), r)
		reply, err := execute(r, order)
		writeReply(w, reply, s.explainNoQuorum(r.Context(), err))
	}
	return route{pattern: pattern, summary: summary, order: *new(T), reply: *new(R), handler: handler}
}

// orderPointer is a pointer to a document that embeds api.Order.
type orderPointer[T any] interface {
	*T
	Common() *api.Order
}

// changeRoute returns a route that plans a change from the current state, and commits it. allowed are
// the values of {op} in the pattern.
func changeRoute[T any, P orderPointer[T]](s *Server, pattern, summary string, allowed []ops.Op,
	makePlan func(r *http.Request, v *tables.View, order T) (plan, error)) route {
	rt := orderRoute[T, api.Change, P](s, pattern, summary, func(r *http.Request, order T) (c api.Change, err error) {
		if op := pathOp(r); allowed != nil && !slices.Contains(allowed, op) {
			return c, api.NotFoundf("there is no operation %q here, only %s", op, ops.List(allowed))
		}
		v, as, err := s.openCurrentView(r.Context())
		if err != nil {
			return c, err
		}
		p, err := makePlan(r, v, order)
		v.Close() // before the commands are applied
		if err != nil {
			return c, err
		}
		return s.commitPlan(r, as, *P(&order).Common(), p)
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
func readOrder(w http.ResponseWriter, r *http.Request, into any) error {
	d := json.NewDecoder(http.MaxBytesReader(w, r.Body, bodyMax))
	d.DisallowUnknownFields()
	if err := d.Decode(into); err != nil && !errors.Is(err, io.EOF) {
		return api.BadRequestf("body: %v", err)
	}
	return nil
}

// pathOp returns the operation in the path of a request.
func pathOp(r *http.Request) ops.Op { return ops.Op(r.PathValue("op")) }

func isTrue(q url.Values, name string) bool { return q.Get(name) == "true" }

func writeReply(w http.ResponseWriter, doc any, err error) {
	if err != nil {
		writeProblem(w, err)
		return
	}
	w.Header().Set("Content-Type", "application/json")
	_ = mail.NewJSONEncoder(w).Encode(doc)
}

// writeList sends an api.List, or only its items if the client asks for lines. It writes the JSON by hand,
// so that the list need not be in memory. silent names the members that did not reply.
func writeList[T any](w http.ResponseWriter, r *http.Request, as api.AsOf, items iter.Seq[T], limit int, silent []string) {
	asLines := r.Header.Get("Accept") == api.TypeLines
	if asLines {
		w.Header().Set("Content-Type", api.TypeLines)
	} else {
		w.Header().Set("Content-Type", "application/json")
		fmt.Fprintf(w, `{"as_of_index":%d,"as_of_time":"%s","items":[`, as.Index, as.Time)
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
		writeItem(r, e, item)
	}
	if asLines {
		return
	}
	fmt.Fprintf(w, "]%s", more)
	if len(silent) > 0 {
		_, _ = io.WriteString(w, `,"unreachable_members":`)
		writeItem(r, e, silent)
	}
	_, _ = io.WriteString(w, "}\n")
}

// writeItem writes an item of a list. If that fails, it aborts the connection, so that the client
// does not take an incomplete list for a complete one.
func writeItem(r *http.Request, e *json.Encoder, item any) {
	if r.Context().Err() != nil || e.Encode(item) != nil {
		panic(http.ErrAbortHandler)
	}
}
