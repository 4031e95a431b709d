package remote

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"net"
	"testing"
	"testing/synctest"
	"time"
)

func TestSilentServer(t *testing.T) {
	for step, c := range map[string]struct {
		want   string
		within time.Duration
	}{
		"connect":       {"451d", greetingTimeout},
		"MAIL":          {"451d", mailTimeout},
		"RCPT a@x.test": {"451", rcptTimeout}, // the server replies for the control recipient
		"DATA":          {"451d", dataTimeout},
		"DOT":           {"451u", finalTimeout},
	} {
		t.Run(step, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				tr := pipeTransport(&fakeServer{script: script{step: staySilent}})
				defer tr.Close()
				begin := time.Now()
				wantResults(t, tr.Deliver(context.Background(), newAttempt("smtp://mx.example:24", "a@x.test")), c.want)
				if took := time.Since(begin); took != c.within {
					t.Errorf("timed out after %v, want %v", took, c.within)
				}
			})
		})
	}
}

func TestServerStopsReadingMessage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var server net.Conn
		tr := &Transport{Host: "m", Dial: func(context.Context, string, string) (net.Conn, error) {
			var client net.Conn
			client, server = net.Pipe()
			go func() {
				b := make([]byte, 4096)
				for _, reply := range []string{"220 hi", "250 hi", "250 ok", "250 ok", "354 go"} {
					fmt.Fprintf(server, "%s\r\n", reply)
					if reply != "354 go" {
						server.Read(b)
					}
				}
			}()
			return pipe{client}, nil
		}}
		a := newAttempt("smtp://mx.example", "a@x.test")
		a.Open = func() (io.ReadSeekCloser, error) {
			return readSeekNopCloser{bytes.NewReader(bytes.Repeat([]byte("x\r\n"), 1<<20))}, nil
		}
		begin := time.Now()
		wantResults(t, tr.Deliver(context.Background(), a), "451")
		if took := time.Since(begin); took != writeTimeout {
			t.Errorf("timed out after %v, want %v", took, writeTimeout)
		}
		tr.Close()
		server.Close()
	})
}

func TestDeliveryStopsWhenContextIsDone(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		tr := pipeTransport(&fakeServer{script: script{"MAIL": staySilent}})
		defer tr.Close()
		ctx, cancel := context.WithTimeout(context.Background(), time.Second)
		defer cancel()
		begin := time.Now()
		wantResults(t, tr.Deliver(ctx, newAttempt("smtp://mx.example", "a@x.test")), "451d")
		if took := time.Since(begin); took != time.Second {
			t.Errorf("timed out after %v", took)
		}
	})
}
