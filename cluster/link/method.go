package link

import (
	"context"
	"encoding/json"
	"fmt"
	"sync"

	"mailraft/cluster/pki"
	"mailraft/internal/mail"
)

// Many packages send requests to other members over the same connections. This file keeps their
// requests apart and gives them types: a package declares a Method, calls it on one member, and
// registers its handler in the Mux of the other member.

// Caller sends a request to a member and returns the answer. It is a *Client, except in simulations.
type Caller interface {
	Call(ctx context.Context, addr string, kind byte, body []byte) ([]byte, error)
}

// Mux has the handler for each kind of request. It must not be changed while it serves.
type Mux map[byte]KindHandler

// KindHandler is a Handler for one kind of request.
type KindHandler func(ctx context.Context, peer pki.Identity, body []byte) ([]byte, error)

// Add registers the handler for a kind. It panics if the kind already has a handler, because
// several packages choose kinds.
func (mux Mux) Add(kind byte, h KindHandler) {
	if mux[kind] != nil {
		panic(fmt.Sprintf("link: duplicate handler for request kind %#x", kind))
	}
	mux[kind] = h
}

// Serve is a Handler that passes each request to the handler for its kind.
func (mux Mux) Serve(ctx context.Context, peer pki.Identity, kind byte, body []byte) ([]byte, error) {
	h := mux[kind]
	if h == nil {
		return nil, mail.Replyf(502, "5.5.1", "unknown request %d", kind)
	}
	return h(ctx, peer, body)
}

// Method is a kind of request, with the types of the request and the reply. Both are sent as JSON.
// Different versions of the program work together, so a kind must never get another meaning.
type Method[Request, Reply any] struct {
	Kind byte
}

// None is a request or a reply without content.
type None struct{}

// Handle lets f answer the requests. A malformed request is refused, and does not reach f.
func (m Method[Request, Reply]) Handle(mux Mux, f func(context.Context, pki.Identity, Request) (Reply, error)) {
	mux.Add(m.Kind, func(ctx context.Context, peer pki.Identity, body []byte) ([]byte, error) {
		var request Request
		if err := json.Unmarshal(body, &request); err != nil {
			return nil, mail.Replyf(501, "5.5.4", "malformed request")
		}
		reply, err := f(ctx, peer, request)
		if err != nil {
			return nil, err
		}
		return json.Marshal(reply)
	})
}

// Call sends a request to the member at addr, and returns its reply. Errors of the Caller are returned unchanged.
func (m Method[Request, Reply]) Call(ctx context.Context, c Caller, addr string, request Request) (Reply, error) {
	var reply, empty Reply
	body, err := json.Marshal(request)
	if err != nil {
		return empty, err
	}
	answer, err := c.Call(ctx, addr, m.Kind, body)
	if err != nil {
		return empty, err
	}
	if err := json.Unmarshal(answer, &reply); err != nil {
		return empty, fmt.Errorf("read response from %s: %w", addr, err)
	}
	return reply, nil
}

// CallAll sends a request to several members at once, and waits for all of them. Each member is either
// in replies or in failures.
func (m Method[Request, Reply]) CallAll(
	ctx context.Context, c Caller, addrs map[mail.MemberID]string, request Request,
) (replies map[mail.MemberID]Reply, failures map[mail.MemberID]error) {
	replies = map[mail.MemberID]Reply{}
	failures = map[mail.MemberID]error{}
	var mu sync.Mutex
	var calls sync.WaitGroup
	for id, addr := range addrs {
		calls.Go(func() {
			reply, err := m.Call(ctx, c, addr, request)
			mu.Lock()
			defer mu.Unlock()
			if err != nil {
				failures[id] = err
			} else {
				replies[id] = reply
			}
		})
	}
	calls.Wait()
	return replies, failures
}
