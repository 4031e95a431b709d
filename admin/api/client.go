package api

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/url"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	"mailraft/fsm/tables"
)

// Client is the API client used by the command line and the web console. It
// talks to one member, either over that member's Unix socket or, with a client
// certificate, over the port that members use to talk to each other.
//
// If the member returns an error, the methods return it as a [*Problem]. If
// there is no response, the error wraps [ErrUnreachable], unless the caller
// canceled the request or the member rejected the certificate. A Client is safe
// for concurrent use.
type Client struct {
	// Administrator is the name that the member logs requests under, unless the
	// client certificate provides one.
	Administrator string

	http   http.Client
	target string       // socket path or member addresses, for error messages
	local  bool         // connected over the Unix socket
	role   atomic.Value // tables.Role from the last response's HeaderRole
}

// HeaderRole is the response header that reports the client certificate's role,
// such as "reader" or "helpdesk", which determines the requests it may make. It
// isn't sent over the Unix socket.
const HeaderRole = "Mailraft-Role"

// HeaderAdministrator is the request header that carries [Client.Administrator].
const HeaderAdministrator = "Mailraft-Administrator"

// HeaderUser is the request header that identifies the logged-in user on whose
// behalf a client is acting. Members record it alongside the client's name, but
// don't use it for anything else.
const HeaderUser = "Mailraft-User"

type userKey struct{}

// WithUser returns a copy of ctx that makes a [Client] send name in [HeaderUser].
func WithUser(ctx context.Context, name string) context.Context {
	return context.WithValue(ctx, userKey{}, name)
}

// UserFromContext returns the name set by [WithUser], or "" if there isn't one.
func UserFromContext(ctx context.Context) string {
	name, _ := ctx.Value(userKey{}).(string)
	return name
}

// IsLocal reports whether the client connects over a member's Unix socket.
func (c *Client) IsLocal() bool { return c.local }

// Role returns the client certificate's role, as reported in the last response.
// It's empty before the first response and for Unix socket clients.
func (c *Client) Role() TokenRole {
	role, _ := c.role.Load().(tables.Role)
	return role
}

// NewClient returns a client that connects to the Unix socket at path.
func NewClient(path string) *Client {
	dial := func(ctx context.Context, _, _ string) (net.Conn, error) {
		return new(net.Dialer).DialContext(ctx, "unix", path)
	}
	return &Client{http: http.Client{Transport: &http.Transport{DialContext: dial}}, target: path, local: true}
}

// NewRemoteClient returns a client that connects to the first reachable member
// in addrs. The dial function must open a TLS connection using a client
// certificate.
func NewRemoteClient(addrs []string, dial func(ctx context.Context, addr string) (net.Conn, error)) *Client {
	t := &http.Transport{
		DialContext:           func(ctx context.Context, _, _ string) (net.Conn, error) { return dialFirst(ctx, addrs, dial) },
		ExpectContinueTimeout: expectContinueTimeout,
	}
	return &Client{http: http.Client{Transport: t}, target: strings.Join(addrs, ",")}
}

// memberDialTimeout is how long to wait for one member before trying the next.
const memberDialTimeout = 2 * time.Second

// dialFirst tries addrs in order and returns the first connection that
// succeeds. The last address isn't subject to memberDialTimeout.
func dialFirst(ctx context.Context, addrs []string, dial func(ctx context.Context, addr string) (net.Conn, error)) (net.Conn, error) {
	var errs []error
	for i, addr := range addrs {
		attempt, cancel := ctx, context.CancelFunc(func() {})
		if i < len(addrs)-1 {
			attempt, cancel = context.WithTimeout(ctx, memberDialTimeout)
		}
		conn, err := dial(attempt, addr)
		cancel()
		if err == nil {
			return conn, nil
		}
		errs = append(errs, err)
	}
	return nil, errors.Join(errs...)
}

// Close closes idle connections.
func (c *Client) Close() { c.http.CloseIdleConnections() }

// Get sends a GET request and decodes the JSON response into v.
func (c *Client) Get(ctx context.Context, path string, q url.Values, v any) error {
	body, err := c.Open(ctx, path, q, "application/json")
	return decodeResponse(body, err, v)
}

// Post sends body as JSON in a POST request and decodes the response into v.
func (c *Client) Post(ctx context.Context, path string, q url.Values, body, v any) error {
	b, err := json.Marshal(body)
	if err != nil {
		return fmt.Errorf("encode request: %w", err)
	}
	if len(b) > MaxBody {
		return BodyTooLarge(MaxBody)
	}
	r, err := c.send(ctx, http.MethodPost, path, q, bytes.NewReader(b), "application/json")
	return decodeResponse(r, err, v)
}

// Open sends a GET request for the media type accept and returns the response
// body. The caller must close it.
func (c *Client) Open(ctx context.Context, path string, q url.Values, accept string) (io.ReadCloser, error) {
	return c.send(ctx, http.MethodGet, path, q, nil, accept)
}

// Backup requests a backup and returns it as a stream, which the caller must
// close. If stale is set, the member backs up its state even if it can't
// confirm that the state is up to date.
func (c *Client) Backup(ctx context.Context, stale bool) (io.ReadCloser, error) {
	q := url.Values{"stale": {strconv.FormatBool(stale)}}
	return c.send(ctx, http.MethodPost, "/v1/snapshot", q, nil, TypeBackup)
}

// Upload sends body unmodified in a POST request and decodes the JSON response into v.
func (c *Client) Upload(ctx context.Context, path string, body io.Reader, v any) error {
	r, err := c.send(ctx, http.MethodPost, path, nil, body, "application/json")
	return decodeResponse(r, err, v)
}

// Each streams the list at path and calls f for each item. If f returns an
// error, Each stops and returns that error.
func Each[T any](ctx context.Context, c *Client, path string, q url.Values, f func(T) error) error {
	body, err := c.Open(ctx, path, q, TypeLines)
	if err != nil {
		return err
	}
	defer body.Close()

	d := json.NewDecoder(body)
	for {
		var item T
		switch err := d.Decode(&item); {
		case err == io.EOF:
			return nil
		case err != nil:
			return fmt.Errorf("read response: %w", err)
		}
		if err := f(item); err != nil {
			return err
		}
	}
}

// ErrUnreachable indicates that a [Client] got no response from any member.
// It's always wrapped, so test for it with [errors.Is].
var ErrUnreachable = errors.New("no member reachable")

// interruptedError is returned when the caller cancels a request, for example
// with Ctrl-C. It wraps context.Canceled.
type interruptedError struct{ mayHaveChanged bool }

func (e interruptedError) Error() string {
	if e.mayHaveChanged {
		return "interrupted before the member replied, so the command may or may not have taken effect; see: mailraft boundary events"
	}
	return "interrupted"
}

func (interruptedError) Unwrap() error { return context.Canceled }

// expectContinueTimeout is how long to wait for "100 Continue" before sending
// the request body anyway.
const expectContinueTimeout = 5 * time.Second

// decodeResponse decodes body as JSON into v and closes it. If err, the result
// of sending the request, is non-nil, it just returns err.
func decodeResponse(body io.ReadCloser, err error, v any) error {
	if err != nil {
		return err
	}
	defer body.Close()
	if err := json.NewDecoder(body).Decode(v); err != nil {
		return fmt.Errorf("read response: %w", err)
	}
	return nil
}

// send performs a request and returns the body of a 2xx response. The path must
// already be escaped.
func (c *Client) send(ctx context.Context, method, path string, q url.Values, body io.Reader, accept string) (io.ReadCloser, error) {
	plainPath, err := url.PathUnescape(path)
	if err != nil {
		return nil, fmt.Errorf("create request: %w", err)
	}

	// The host and scheme are placeholders. The transport's dial function
	// chooses the member and handles any TLS.
	u := url.URL{Scheme: "http", Host: "member", Path: plainPath, RawPath: path, RawQuery: q.Encode()}
	r, err := http.NewRequestWithContext(ctx, method, u.String(), body)
	if err != nil {
		return nil, fmt.Errorf("create request: %w", err)
	}

	r.Header.Set("Accept", accept)
	r.Header.Set(HeaderAdministrator, c.Administrator)
	r.Header.Set(HeaderUser, UserFromContext(ctx))
	if body != nil {
		// Hold back the body until the member has accepted our certificate.
		// Otherwise a large upload would fail with a write error on the closed
		// connection, and we'd never see the real reason.
		r.Header.Set("Expect", "100-continue")
	}

	resp, err := c.http.Do(r)
	if isCertificateRejected(err) {
		return nil, Forbiddenf(
			"%s rejected this certificate: it has expired, or this client is not enrolled or was removed; re-enroll with a token from: "+
				"mailraft boundary token --role client", c.target)
	}
	if err != nil && ctx.Err() == context.Canceled {
		return nil, interruptedError{mayHaveChanged: method != http.MethodGet}
	}
	if err != nil { // unwrap the *url.Error, since its URL only has the placeholder host
		return nil, fmt.Errorf("%w: %s: %w", ErrUnreachable, c.target, errors.Unwrap(err))
	}

	c.role.Store(tables.Role(resp.Header.Get(HeaderRole)))
	if resp.StatusCode/100 == 2 {
		return resp.Body, nil
	}

	// An error response should have a Problem in its body.
	defer resp.Body.Close()
	var e struct {
		Error *Problem `json:"error"`
	}
	if err := json.NewDecoder(resp.Body).Decode(&e); err != nil || e.Error == nil {
		return nil, Problemf(resp.StatusCode, "%s %s: %s", method, path, resp.Status)
	}
	return nil, e.Error
}

// isCertificateRejected reports whether err means that the member rejected our
// certificate. In TLS 1.3, the client doesn't find out until it reads the
// response and gets an alert instead. We look for the alerts with "certificate"
// in their name (RFC 8446, section 6.2).
func isCertificateRejected(err error) bool {
	alert, ok := errors.AsType[*net.OpError](err)
	return ok && alert.Op == "remote error" && strings.Contains(alert.Err.Error(), "certificate")
}
