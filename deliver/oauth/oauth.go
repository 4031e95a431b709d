// Package oauth obtains access tokens for logging in to a smart host, using the
// OAuth client credentials grant (RFC 6749 §4.4).
//
// Its errors end up in the Raft log, the status and bounces, so they never quote
// the authorization server's response.
package oauth

import (
	"context"
	"errors"
	"net/netip"
	"net/url"
	"sync"
	"time"

	"golang.org/x/oauth2"
)

const (
	requestTimeout = 20 * time.Second
	// minRequestInterval is how long a request's result is reused, even if it's
	// an error or a token that was rejected.
	minRequestInterval = 5 * time.Second
)

// Client identifies an application to an authorization server.
type Client struct {
	TokenURL   string // must pass CheckURL
	ID, Secret string
	Scope      string // space-separated; may be empty
}

// CheckURL returns an error unless it's safe to send a client secret to tokenURL.
func CheckURL(tokenURL string) error {
	u, err := url.Parse(tokenURL)
	if err != nil || u.Hostname() == "" || u.User != nil {
		return errors.New("must be a URL such as https://login.example.net/token, without a username or password")
	}
	ip, _ := netip.ParseAddr(u.Hostname())
	isLoopback := ip.IsLoopback() || u.Hostname() == "localhost"
	if u.Scheme == "https" || u.Scheme == "http" && isLoopback {
		return nil
	}
	return errors.New("must use https, unless the server is on a loopback address")
}

// Cache holds each client's token until it expires or is discarded. The zero
// value is ready to use, and it's safe for concurrent use.
type Cache struct {
	entries sync.Map // Client to *entry
}

// entry holds a client's latest token, and the outcome of its latest request.
type entry struct {
	lock        chan struct{} // guards the other fields; not a mutex, so that waiting can be canceled
	token       *oauth2.Token
	err         error
	received    time.Time
	isDiscarded bool
	style       oauth2.AuthStyle // how the server accepted the secret; zero until it has
}

// lock returns the client's entry and a function that unlocks it.
func (c *Cache) lock(ctx context.Context, client Client) (*entry, func(), error) {
	stored, _ := c.entries.LoadOrStore(client, &entry{lock: make(chan struct{}, 1)})
	e := stored.(*entry)
	select {
	case e.lock <- struct{}{}:
		return e, func() { <-e.lock }, nil
	case <-ctx.Done():
		return nil, nil, ctx.Err()
	}
}

// Token returns an access token for client, and requests one if necessary.
// Concurrent callers share a request. isNew reports whether we've only just
// asked the server, so that there's no point in replacing the token.
func (c *Cache) Token(ctx context.Context, client Client) (token string, isNew bool, err error) {
	e, unlock, err := c.lock(ctx, client)
	if err != nil {
		return "", false, err
	}
	defer unlock()

	if !e.token.Valid() || e.isDiscarded {
		if err := e.refresh(ctx, client); err != nil {
			return "", false, err
		}
	}
	return e.token.AccessToken, time.Since(e.received) < minRequestInterval, nil
}

// Refresh requests a token even if the cached one is valid. If that fails, the
// cached one remains in use.
func (c *Cache) Refresh(ctx context.Context, client Client) error {
	e, unlock, err := c.lock(ctx, client)
	if err != nil {
		return err
	}
	defer unlock()
	return e.refresh(ctx, client)
}

// refresh replaces e's token, subject to minRequestInterval. e must be locked.
func (e *entry) refresh(ctx context.Context, client Client) error {
	if time.Since(e.received) < minRequestInterval {
		return e.err
	}

	token, err := e.request(ctx, client)
	if ctx.Err() != nil {
		return ctx.Err() // not the server's fault, so don't pass it on to other callers
	}
	e.err, e.received = err, time.Now()
	if err == nil {
		e.token, e.isDiscarded = token, false
	}
	return err
}

// Discard makes Token replace token, as soon as minRequestInterval allows. It
// does nothing if the token has already been replaced.
func (c *Cache) Discard(ctx context.Context, client Client, token string) {
	e, unlock, err := c.lock(ctx, client)
	if err != nil {
		return
	}
	defer unlock()
	if e.token != nil && e.token.AccessToken == token {
		e.isDiscarded = true
	}
}
