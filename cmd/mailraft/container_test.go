package main

import (
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"syscall"
	"testing"
	"testing/synctest"
	"time"
)

func TestPauseWaitsForASignal(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, interrupt := context.WithCancel(t.Context())
		codes := make(chan int, 1)
		go func() { codes <- run(ctx, []string{"mailraft", "pause"}, nil, io.Discard, io.Discard) }()
		synctest.Wait()
		if len(codes) > 0 {
			t.Error("pause exited by itself")
		}

		interrupt()
		if code := <-codes; code != 0 {
			t.Errorf("exit code %d, want 0", code)
		}
	})
}

func TestProbe(t *testing.T) {
	web := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path != "/livez" {
			http.Error(w, "no quorum", http.StatusServiceUnavailable)
		}
	}))
	defer web.Close()

	for _, test := range []struct {
		urls   []string
		code   int
		errors []string
	}{
		{urls: []string{web.URL + "/livez", greetOnce(t, "220 ready")}},
		{urls: []string{web.URL + "/readyz", greetOnce(t, "421 busy"), web.URL + "/livez"}, code: 1, errors: []string{"no quorum", "busy"}},
		{urls: []string{"mx1:25"}, code: exitUsage, errors: []string{"smtp://"}},
	} {
		var errs strings.Builder
		if code := run(t.Context(), append([]string{"mailraft", "probe"}, test.urls...), nil, io.Discard, &errs); code != test.code {
			t.Errorf("%v: exit code %d, want %d: %s", test.urls, code, test.code, &errs)
		}
		for _, want := range test.errors {
			if !strings.Contains(errs.String(), want) {
				t.Errorf("%v: the error doesn't mention %q: %s", test.urls, want, &errs)
			}
		}
	}
}

func TestProbeObeysRetryAfter(t *testing.T) {
	for _, test := range []struct {
		name       string
		retryAfter string
		failures   int
		requests   int
		isReady    bool
	}{
		{name: "ready after a while", retryAfter: "1", failures: 60, requests: 61, isReady: true},
		{name: "never ready", retryAfter: "1", failures: 1000, requests: 181},
		{name: "lasting failure", failures: 1000, requests: 1},
	} {
		synctest.Test(t, func(t *testing.T) {
			requests := 0
			server := handlerTransport(func(w http.ResponseWriter, _ *http.Request) {
				if requests++; requests <= test.failures {
					w.Header().Set("Retry-After", test.retryAfter)
					w.WriteHeader(http.StatusServiceUnavailable)
				}
			})
			err := probeHTTP(t.Context(), &http.Client{Transport: server}, "http://member/configz", time.Now())
			if (err == nil) != test.isReady || requests != test.requests {
				t.Errorf("%s: got %v after %d requests, want %d", test.name, err, requests, test.requests)
			}
		})
	}
}

// After an upgrade, a pod's name may still resolve to its old address.
func TestProbeWaitsForAnUnreachableServer(t *testing.T) {
	for unreachableFor, isReady := range map[time.Duration]bool{time.Minute: true, 2 * time.Minute: false} {
		synctest.Test(t, func(t *testing.T) {
			server := lateTransport{reachableAt: time.Now().Add(unreachableFor)}
			err := probeHTTP(t.Context(), &http.Client{Transport: server}, "http://member/readyz", time.Now())
			if (err == nil) != isReady {
				t.Errorf("unreachable for %s: got %v", unreachableFor, err)
			}
		})
	}
}

// lateTransport can't connect at first, and then answers with 200.
type lateTransport struct{ reachableAt time.Time }

func (l lateTransport) RoundTrip(*http.Request) (*http.Response, error) {
	if time.Now().Before(l.reachableAt) {
		return nil, syscall.EHOSTUNREACH
	}
	return httptest.NewRecorder().Result(), nil
}

// handlerTransport answers requests without a network.
type handlerTransport http.HandlerFunc

func (h handlerTransport) RoundTrip(req *http.Request) (*http.Response, error) {
	w := httptest.NewRecorder()
	h(w, req)
	return w.Result(), nil
}

// greetOnce returns the URL of an SMTP server that only greets its first client.
func greetOnce(t *testing.T, greeting string) string {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { l.Close() })

	go func() {
		if conn, err := l.Accept(); err == nil {
			defer conn.Close()
			fmt.Fprintf(conn, "%s\r\n", greeting)
			_, _ = io.Copy(io.Discard, conn)
		}
	}()
	return "smtp://" + l.Addr().String()
}
