package link

import (
	"context"
	"errors"
	"strings"
	"testing"

	"mailraft/cluster/pki"
	"mailraft/internal/mail"
)

// muxCaller routes each call to the Mux registered for its address.
type muxCaller map[string]Mux

func (c muxCaller) Call(ctx context.Context, addr string, kind byte, body []byte) ([]byte, error) {
	if c[addr] == nil {
		return nil, ErrUnreachable
	}
	return c[addr].Serve(ctx, pki.Identity{Name: "caller"}, kind, body)
}

var repeatMethod = Method[int, string]{Kind: 7}

func newRepeater() Mux {
	mux := Mux{}
	repeatMethod.Handle(mux, func(_ context.Context, peer pki.Identity, n int) (string, error) {
		return strings.Repeat(peer.Name, n), nil
	})
	return mux
}

func TestCallAllSeparatesRepliesFromFailures(t *testing.T) {
	garbage := func(context.Context, pki.Identity, []byte) ([]byte, error) { return []byte("{"), nil }
	c := muxCaller{"good": newRepeater(), "broken": {repeatMethod.Kind: garbage}}
	replies, failures := repeatMethod.CallAll(t.Context(), c, map[mail.MemberID]string{1: "good", 2: "down", 3: "broken"}, 2)
	if len(replies) != 1 || replies[1] != "callercaller" {
		t.Errorf("replies: %v", replies)
	}
	if len(failures) != 2 || !errors.Is(failures[2], ErrUnreachable) || failures[3] == nil {
		t.Errorf("failures: %v", failures)
	}
}

func TestMuxRejectsMalformedAndUnknownRequests(t *testing.T) {
	for _, c := range []struct {
		kind byte
		body string
		code int
	}{{7, "", 501}, {7, `"1"`, 501}, {7, "1 2", 501}, {7, "\x00\xff", 501}, {8, "1", 502}} {
		_, err := newRepeater().Serve(t.Context(), pki.Identity{}, c.kind, []byte(c.body))
		if reply := (*mail.Reply)(nil); !errors.As(err, &reply) || int(reply.Code) != c.code {
			t.Errorf("kind %d with %q: %v, want %d", c.kind, c.body, err, c.code)
		}
	}
}

func TestAKindHasOneHandler(t *testing.T) {
	defer func() {
		if recover() == nil {
			t.Error("a second handler was accepted")
		}
	}()
	repeatMethod.Handle(newRepeater(), nil)
}
