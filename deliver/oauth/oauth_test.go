package oauth

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"net/url"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
)

const secret = "the_client_secret"

// serve replaces the network with handler, so that a test can use virtual time.
func serve(t *testing.T, handler http.HandlerFunc) Client {
	useTransport(t, handlerTransport{handler})
	return Client{TokenURL: "https://login.test/token", ID: "app", Secret: secret, Scope: "a b"}
}

func useTransport(t *testing.T, transport http.RoundTripper) {
	original := httpClient.Transport
	httpClient.Transport = transport
	t.Cleanup(func() { httpClient.Transport = original })
}

type handlerTransport struct{ http.Handler }

func (h handlerTransport) RoundTrip(r *http.Request) (*http.Response, error) {
	w := httptest.NewRecorder()
	w.Header().Set("Content-Type", "application/json")
	h.ServeHTTP(w, r)
	return w.Result(), r.Context().Err()
}

func TestTokenIsCached(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var requests atomic.Int32
		client := serve(t, func(w http.ResponseWriter, r *http.Request) {
			if id, _, _ := r.BasicAuth(); id != "app" || r.FormValue("grant_type") != "client_credentials" || r.FormValue("scope") != "a b" {
				t.Errorf("got request %v from %q", r.Form, id)
			}
			time.Sleep(time.Second)
			fmt.Fprintf(w, `{"access_token": "t%d", "expires_in": 3600}`, requests.Add(1))
		})
		var cache Cache
		expect := func(when, want string) {
			var wg sync.WaitGroup
			for range 10 {
				wg.Go(func() {
					if got, _, err := cache.Token(t.Context(), client); got != want {
						t.Errorf("%s: got %q, %v; want %q", when, got, err, want)
					}
				})
			}
			wg.Wait()
		}

		expect("at first", "t1")
		time.Sleep(59 * time.Minute)
		expect("before it expires", "t1")
		time.Sleep(time.Minute)
		expect("after it expires", "t2")
		cache.Discard(t.Context(), client, "t2")
		expect("after discarding a new token", "t2")
		time.Sleep(minRequestInterval)
		expect("after the interval", "t3")
		cache.Discard(t.Context(), client, "t2")
		time.Sleep(minRequestInterval)
		expect("after discarding a replaced token", "t3")
		client.Secret = "another"
		expect("with a new secret", "t4")
	})
}

func TestRefreshOnlyReplacesTokenOnSuccess(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		status, issued := http.StatusOK, 0
		client := serve(t, func(w http.ResponseWriter, _ *http.Request) {
			if w.WriteHeader(status); status == http.StatusOK {
				issued++
				fmt.Fprintf(w, `{"access_token": "t%d", "expires_in": 3600}`, issued)
			}
		})
		var cache Cache
		for _, step := range []struct {
			status      int
			isRejection bool
			want        string
		}{{200, false, "t1"}, {503, false, "t1"}, {429, false, "t1"}, {400, true, "t1"}, {401, true, "t1"}, {200, false, "t2"}} {
			status = step.status
			err := cache.Refresh(t.Context(), client)
			if (err == nil) != (status == http.StatusOK) || errors.As(err, new(RejectionError)) != step.isRejection {
				t.Errorf("status %d: Refresh = %#v", status, err)
			}
			if got, _, err := cache.Token(t.Context(), client); got != step.want {
				t.Errorf("status %d: got %q, %v; want %q", status, got, err, step.want)
			}
			time.Sleep(minRequestInterval)
		}
	})
}

func TestHangingServer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var requests atomic.Int32
		client := serve(t, func(_ http.ResponseWriter, r *http.Request) {
			requests.Add(1)
			<-r.Context().Done()
		})
		var cache Cache
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		if _, _, err := cache.Token(ctx, client); err == nil {
			t.Error("a canceled request succeeded")
		}

		var counts []int32
		for range 2 {
			if _, _, err := cache.Token(t.Context(), client); err == nil || !strings.Contains(err.Error(), "timed out") {
				t.Errorf("got %v, want a timeout", err)
			}
			counts = append(counts, requests.Swap(0))
		}
		if counts[0] == 0 || counts[1] != 0 {
			t.Errorf("got %v requests, want the failure to be cached", counts)
		}
	})
}

func TestErrorsDoNotQuoteTheResponse(t *testing.T) {
	var redirected atomic.Bool
	thief := httptest.NewServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) { redirected.Store(true) }))
	defer thief.Close()

	const json = "\r\nContent-Type: application/json\r\n\r\n"
	for response, want := range map[string]string{
		"HTTP/1.0 401 SECRET" + json + `{"error": "invalid_client", "error_description": "SECRET"}`: "invalid_client (HTTP status 401)",

		"HTTP/1.0 400 x" + json + `{"error": "SECRET"}`:         "HTTP status 400",
		"HTTP/1.0 400 x" + json + `{"error_codes": ["SECRET"]}`: "HTTP status 400",
		"HTTP/1.0 500 x\r\n\r\nSECRET":                          "HTTP status 500",
		"HTTP/1.0 307 x\r\nLocation: " + thief.URL + "\r\n\r\n": "HTTP status 307",
		"HTTP/1.0 200 x" + json + `{"expires_in": "SECRET"}`:    "not a valid",
		"SECRET\r\n\r\n": "not a valid",
	} {
		server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			_, _ = io.Copy(io.Discard, r.Body)
			conn, _, _ := http.NewResponseController(w).Hijack()
			defer conn.Close()
			fmt.Fprint(conn, strings.ReplaceAll(response, "SECRET", secret))
		}))
		_, _, err := new(Cache).Token(t.Context(), Client{TokenURL: server.URL, ID: "app", Secret: secret})
		if err == nil || !strings.Contains(err.Error(), want) || strings.Contains(err.Error(), secret) {
			t.Errorf("%q: got %v, want %q", response, err, want)
		}
		server.Close()
	}
	if redirected.Load() {
		t.Error("a redirect was followed")
	}
}

func TestErrorsNameTheCause(t *testing.T) {
	const (
		wrongSecret = `401 {"error": "invalid_client"}`
		wrongPlace  = `400 {"error": "invalid_request"}`
		wrongScope  = `400 {"error": "invalid_scope"}`
		expired     = `401 {"error": "invalid_client", "error_codes": [7000222]}`
		outage      = `503 {"error": "invalid_client"}`
	)
	for _, c := range []struct {
		inHeader, inBody string // the response, depending on where the secret is
		want             string
		isRejection      bool
	}{
		{expired, expired, "the client secret has expired", true},
		{expired, wrongSecret, "AADSTS7000222", true},
		{`400 {"error_codes": [90002]}`, wrongSecret, "AADSTS90002", true},
		{outage, wrongSecret, "unavailable (HTTP status 503)", false},
		{wrongSecret, outage, "unavailable (HTTP status 503)", false},
		{"429 ", wrongSecret, "unavailable (HTTP status 429)", false},
		{wrongScope, wrongSecret, "invalid_scope", true},
		{wrongSecret, wrongScope, "invalid_scope", true},
		{wrongSecret, wrongPlace, "invalid_client", true},
		{wrongPlace, wrongSecret, "invalid_client", true},
	} {
		client := serve(t, func(w http.ResponseWriter, r *http.Request) {
			response := c.inBody
			if _, _, ok := r.BasicAuth(); ok {
				response = c.inHeader
			}
			status, _ := strconv.Atoi(response[:3])
			w.WriteHeader(status)
			fmt.Fprint(w, response[4:])
		})
		_, _, err := new(Cache).Token(t.Context(), client)
		if err == nil || !strings.Contains(err.Error(), c.want) || errors.As(err, new(RejectionError)) != c.isRejection {
			t.Errorf("%s, then %s: got %#v, want %q", c.inHeader, c.inBody, err, c.want)
		}
	}
}

func TestPlaceOfSecretIsRemembered(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		refused := 0
		client := serve(t, func(w http.ResponseWriter, r *http.Request) {
			if r.FormValue("client_secret") != secret {
				refused++
				w.WriteHeader(http.StatusUnauthorized)
			}
			fmt.Fprint(w, `{"access_token": "t"}`)
		})
		var cache Cache
		for range 3 {
			if err := cache.Refresh(t.Context(), client); err != nil || refused != 1 {
				t.Errorf("got %v after %d refused requests, want 1", err, refused)
			}
			time.Sleep(minRequestInterval)
		}
	})
}

func TestProxyRefusal(t *testing.T) {
	proxy := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { http.Error(w, secret, http.StatusForbidden) }))
	defer proxy.Close()
	transport := httpClient.Transport.(*http.Transport).Clone()
	transport.Proxy = func(*http.Request) (*url.URL, error) { return url.Parse(proxy.URL) }
	useTransport(t, transport)

	_, _, err := new(Cache).Token(t.Context(), Client{TokenURL: "https://login.test/token", ID: "app", Secret: secret})
	if err == nil || !strings.Contains(err.Error(), "proxy refused the connection (HTTP status 403)") || errors.As(err, new(RejectionError)) {
		t.Errorf("got %#v, want the proxy to be blamed", err)
	}
}

func TestCheckURL(t *testing.T) {
	for url, isValid := range map[string]bool{
		"https://login.test/token":    true,
		"http://127.0.0.1:8080/token": true,
		"http://[::1]/token":          true,
		"http://localhost/token":      true,
		"http://login.test/token":     false,
		"http://127.0.0.1.test/token": false,
		"https://a:b@login.test/":     false,
		"login.test/token":            false,
	} {
		if err := CheckURL(url); (err == nil) != isValid {
			t.Errorf("%s: got %v", url, err)
		}
	}
}
