package webhook

import (
	"context"
	"encoding/base64"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"path"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"mailraft/deliver"
	"mailraft/internal/mail"
)

const event = `{"test": 2432232314}`

var (
	eventID = mail.NewID(1e12, 5, 0)
	secrets = [][]byte{[]byte("the new secret"), []byte("the old secret")}
)

func newTestTransport(t *testing.T, url string) *Transport {
	tr := NewTransport(func(name string) (Endpoint, error) {
		if name != "shop" || url == "" {
			return Endpoint{}, errors.New("not configured")
		}
		return Endpoint{URL: url, Secrets: secrets}, nil
	})
	tr.client.Transport.(*http.Transport).Proxy = nil
	t.Cleanup(tr.Close)
	return tr
}

func post(t *testing.T, tr *Transport) deliver.RecipientResult {
	return tr.Deliver(t.Context(), &deliver.Attempt{
		ID: eventID, Destination: deliver.Destination{Addr: "webhook:shop"}, Recipients: make([]deliver.Recipient, 1),
		BeginFinalStep: func() error { return nil },
		Open: func() (io.ReadSeekCloser, error) {
			return struct {
				io.ReadSeeker
				io.Closer
			}{strings.NewReader(event), io.NopCloser(nil)}, nil
		},
	})[0]
}

// This is the test vector that the Standard Webhooks libraries share.
func TestSignature(t *testing.T) {
	secret, _ := base64.StdEncoding.DecodeString("MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSw")
	got := sign([][]byte{secret}, "msg_p5jXN8AQM9LWM0D4loKWxJek", 1614265330, []byte(event))
	if want := "v1,g0hM9SsE+OTPJTGt/tmIKtSyZlE3uFJELVlNIOLJ1OE="; got != want {
		t.Errorf("got %s, want %s", got, want)
	}
}

func TestOnlySuccessFinishesAnEvent(t *testing.T) {
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		body, _ := io.ReadAll(r.Body)
		at, _ := strconv.ParseInt(r.Header.Get("Webhook-Timestamp"), 10, 64)
		signatures := sign(secrets[:1], eventID.String(), at, body) + " " + sign(secrets[1:], eventID.String(), at, body)
		_, password, _ := r.BasicAuth()
		h := r.Header
		got := fmt.Sprintln(r.Method, h["Content-Type"], h["Webhook-Id"], h["Webhook-Signature"], password, string(body))
		want := fmt.Sprintf("POST [application/json] [%s] [%s] hidden %s\n", eventID, signatures, event)
		if got != want || time.Since(time.Unix(at, 0)).Abs() > 5*time.Minute {
			t.Errorf("got request %s at %d, want %s", got, at, want)
		}

		status, _ := strconv.Atoi(path.Base(r.URL.Path))
		w.Header().Set("Location", "/hidden/200")
		w.WriteHeader(status)
		fmt.Fprint(w, r.Host, r.URL)
	}))
	defer server.Close()

	for want, statuses := range map[string][]int{
		"250 down=false": {200, 202, 204},
		"451 down=false": {500, 301, 302, 307, 308, 400, 401, 404, 410},
		"451 down=true":  {429, 502, 503, 504},
	} {
		for _, status := range statuses {
			res := post(t, newTestTransport(t, fmt.Sprintf("http://u:hidden@%s/hidden/%d?hidden", server.Listener.Addr(), status)))
			wantResult(t, res, want, strconv.Itoa(status))
		}
	}
}

// wantResult also checks that res, which is replicated, reveals nothing of the URL.
func wantResult(t *testing.T, res deliver.RecipientResult, want, text string) {
	t.Helper()
	all := res.Reply.String() + res.Remote
	revealsURL := strings.Contains(all, "hidden") || strings.Contains(all, "127.0.0.1")
	if fmt.Sprintf("%d down=%t", res.Reply.Code, res.Down) != want || !strings.Contains(all, text) || revealsURL {
		t.Errorf("got %+v, want %s with %q", res, want, text)
	}
}

func TestUnreachableEndpoint(t *testing.T) {
	secure := httptest.NewTLSServer(http.NotFoundHandler())
	defer secure.Close()
	plain := httptest.NewServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) { panic(http.ErrAbortHandler) }))
	defer plain.Close()
	for url, want := range map[string]string{
		"": "not configured", secure.URL + "/hidden": "certificate", plain.URL + "/hidden": "no valid HTTP response",
	} {
		wantResult(t, post(t, newTestTransport(t, url)), "451 down=true", want)
	}

	for want, dialErr := range map[string]error{
		"cannot be resolved":     &net.DNSError{Name: "hidden.test", IsNotFound: true},
		"connection refused":     &net.OpError{Addr: &net.UnixAddr{Name: "hidden"}, Err: syscall.ECONNREFUSED},
		"no response within 15s": nil,
	} {
		synctest.Test(t, func(t *testing.T) {
			client, silent := net.Pipe()
			defer silent.Close()
			tr := newTestTransport(t, "http://hidden:hidden@hidden.test/hidden")
			dial := func(context.Context, string, string) (net.Conn, error) { return client, dialErr }
			tr.client.Transport.(*http.Transport).DialContext = dial

			start := time.Now()
			wantResult(t, post(t, tr), "451 down=true", want)
			if took := time.Since(start); took > timeout {
				t.Errorf("%s: took %s", want, took)
			}
		})
	}
}
