package api

import (
	"context"
	"errors"
	"net"
	"slices"
	"testing"
	"testing/synctest"
)

// Members that are down or unresponsive are skipped.
func TestClientUsesFirstResponsiveMember(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var tried []string
		dial := func(ctx context.Context, addr string) (net.Conn, error) {
			tried = append(tried, addr)
			switch addr {
			case "down":
				return nil, errors.New("connection refused")
			case "hangs":
				<-ctx.Done()
				return nil, ctx.Err()
			}
			here, there := net.Pipe()
			there.Close()
			return here, nil
		}
		conn, err := dialFirst(t.Context(), []string{"down", "hangs", "up", "spare"}, dial)
		if err != nil || !slices.Equal(tried, []string{"down", "hangs", "up"}) {
			t.Fatalf("tried %v: %v", tried, err)
		}
		conn.Close()
		if _, err := dialFirst(t.Context(), []string{"down", "down"}, dial); err == nil {
			t.Error("connected to a member that is down")
		}
	})
}

func TestInterruptedRequestDoesNotBlameTheMember(t *testing.T) {
	ctx, interrupt := context.WithCancel(t.Context())
	c := NewRemoteClient([]string{"m1"}, func(context.Context, string) (net.Conn, error) {
		here, there := net.Pipe()
		go func() {
			defer there.Close()
			there.Read(make([]byte, 1))
			interrupt()
		}()
		return here, nil
	})

	err := c.Post(ctx, "/v1/databases/DB1/activate", nil, ActivateRequest{}, new(any))
	if errors.Is(err, ErrUnreachable) {
		t.Errorf("got %v, want an error other than ErrUnreachable", err)
	}
	if !errors.Is(err, context.Canceled) {
		t.Errorf("got %v, want a cancelled request", err)
	}
}
