package link

import (
	"context"
	"encoding/json"
	"fmt"
	"sync"

	"mailraft/cluster/pki"
	"mailraft/internal/mail"
)

// This file adds typed RPCs on top of the byte-oriented Client and Handler.
// Many packages share the same connections, so each RPC is identified by a
// one-byte kind. A package declares a Method, registers its handler in the
// server's Mux, and invokes it with Method.Call.

// A Caller sends a request to the member at addr and returns the response. It's
// implemented by [Client], and replaced in simulations.
type Caller interface {
	Call(ctx context.Context, addr string, kind byte, body []byte) ([]byte, error)
}

// Mux routes requests to handlers by kind. It must not be modified while it's
// serving requests.
type Mux map[byte]KindHandler

// A KindHandler is like a [Handler], but for a single kind of request.
type KindHandler func(ctx context.Context, peer pki.Identity, body []byte) ([]byte, error)

// Add registers h as the handler for kind. It panics if kind is already
// registered, which catches collisions between packages.
func (mux Mux) Add(kind byte, h KindHandler) {
	if mux[kind] != nil {
		panic(fmt.Sprintf("link: duplicate handler for request kind %#x", kind))
	}
	mux[kind] = h
}

// Serve is a [Handler] that dispatches each request by kind. It rejects unknown
// kinds with an SMTP-style 502 reply.
func (mux Mux) Serve(ctx context.Context, peer pki.Identity, kind byte, body []byte) ([]byte, error) {
	h := mux[kind]
	if h == nil {
		return nil, mail.Replyf(502, "5.5.1", "unknown request %d", kind)
	}
	return h(ctx, peer, body)
}

// Method describes an RPC with JSON-encoded request and response types.
//
// Members running different releases talk to each other, so a Kind must never
// be reused for another purpose.
type Method[Request, Response any] struct {
	Kind byte
}

// None is an empty request or response.
type None struct{}

// Handle registers f in mux as the handler for m. Malformed requests are
// rejected with a 501 reply without calling f.
func (m Method[Request, Response]) Handle(mux Mux, f func(context.Context, pki.Identity, Request) (Response, error)) {
	mux.Add(m.Kind, func(ctx context.Context, peer pki.Identity, body []byte) ([]byte, error) {
		var request Request
		if err := json.Unmarshal(body, &request); err != nil {
			return nil, mail.Replyf(501, "5.5.4", "malformed request")
		}
		resp, err := f(ctx, peer, request)
		if err != nil {
			return nil, err
		}
		return json.Marshal(resp)
	})
}

// Call invokes m on the member at addr and returns the response. Errors from c
// are returned unchanged.
func (m Method[Request, Response]) Call(ctx context.Context, c Caller, addr string, request Request) (Response, error) {
	var resp, empty Response
	body, err := json.Marshal(request)
	if err != nil {
		return empty, err
	}
	respBody, err := c.Call(ctx, addr, m.Kind, body)
	if err != nil {
		return empty, err
	}
	if err := json.Unmarshal(respBody, &resp); err != nil {
		return empty, fmt.Errorf("read response from %s: %w", addr, err)
	}
	return resp, nil
}

// CallAll invokes m concurrently on every member in addrs and waits for all
// calls to finish. Each member appears in exactly one of the returned maps.
func (m Method[Request, Response]) CallAll(
	ctx context.Context, c Caller, addrs map[mail.MemberID]string, request Request,
) (responses map[mail.MemberID]Response, failures map[mail.MemberID]error) {
	responses = map[mail.MemberID]Response{}
	failures = map[mail.MemberID]error{}
	var mu sync.Mutex
	var calls sync.WaitGroup
	for id, addr := range addrs {
		calls.Go(func() {
			resp, err := m.Call(ctx, c, addr, request)
			mu.Lock()
			defer mu.Unlock()
			if err != nil {
				failures[id] = err
			} else {
				responses[id] = resp
			}
		})
	}
	calls.Wait()
	return responses, failures
}
