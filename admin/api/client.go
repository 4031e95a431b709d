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

// Client is how the command line and the console talk to the API. It sends requests to one member, through
// the Unix socket on that host, or with a certificate through the cluster port. An error reply is returned as a
// *Problem, and a missing reply as ErrUnreachable.
type Client struct {
	// Administrator is the name for the log of the member. The name in a certificate takes precedence.
	Administrator string

	http  http.Client
	path  string       // socket or addresses, for error texts
	local bool         // it uses the Unix socket
	role  atomic.Value // tables.Role from HeaderRole in the last reply
}

// HeaderRole is the reply header with the role of the client's certificate. Replies on the Unix socket do not have it.
const HeaderRole = "Mailraft-Role"

// HeaderAdministrator is the request header with Client.Administrator.
const HeaderAdministrator = "Mailraft-Administrator"

// HeaderUser is the request header that names the logged-in user of a client. Members record this name beside the
// client's name, and use it for nothing else.
const HeaderUser = "Mailraft-User"

type userKey struct{}

// WithUser returns a context in which a Client acts for a user.
func WithUser(ctx context.Context, name string) context.Context {
	return context.WithValue(ctx, userKey{}, name)
}

// UserOf returns the name that was given to WithUser, or "".
func UserOf(ctx context.Context) string {
	name, _ := ctx.Value(userKey{}).(string)
	return name
}

// IsLocal reports whether the client uses the Unix socket of a member.
func (c *Client) IsLocal() bool { return c.local }

// Role returns the role of the client's certificate. It is empty on the Unix socket, and before the first reply.
func (c *Client) Role() TokenRole {
	role, _ := c.role.Load().(tables.Role)
	return role
}

// NewClient returns a client of the member with the Unix socket at path.
func NewClient(path string) *Client {
	dial := func(ctx context.Context, _, _ string) (net.Conn, error) {
		return new(net.Dialer).DialContext(ctx, "unix", path)
	}
	return &Client{http: http.Client{Transport: &http.Transport{DialContext: dial}}, path: path, local: true}
}

// NewRemoteClient returns a client of the first member in addrs that answers. dial opens a TLS
// connection with a client certificate.
func NewRemoteClient(addrs []string, dial func(ctx context.Context, addr string) (net.Conn, error)) *Client {
	t := &http.Transport{
		DialContext:           func(ctx context.Context, _, _ string) (net.Conn, error) { return dialFirst(ctx, addrs, dial) },
		ExpectContinueTimeout: expectTime,
	}
	return &Client{http: http.Client{Transport: t}, path: strings.Join(addrs, ",")}
}

// nextMemberTime is how long a client waits for a member before it tries the next member.
const nextMemberTime = 2 * time.Second

// dialFirst connects to the first of several members that answers.
func dialFirst(ctx context.Context, addrs []string, dial func(ctx context.Context, addr string) (net.Conn, error)) (net.Conn, error) {
	var failed []error
	for i, addr := range addrs {
		attempt, cancel := ctx, context.CancelFunc(func() {})
		if i < len(addrs)-1 {
			attempt, cancel = context.WithTimeout(ctx, nextMemberTime)
		}
		conn, err := dial(attempt, addr)
		cancel()
		if err == nil {
			return conn, nil
		}
		failed = append(failed, err)
	}
	return nil, errors.Join(failed...)
}

// Close closes idle connections.
func (c *Client) Close() { c.http.CloseIdleConnections() }

// Get decodes the JSON reply to a GET request into v.
func (c *Client) Get(ctx context.Context, path string, q url.Values, v any) error {
	body, err := c.Open(ctx, path, q, "application/json")
	return decodeReply(body, err, v)
}

// Post sends body as JSON and decodes the reply into v.
func (c *Client) Post(ctx context.Context, path string, q url.Values, body, v any) error {
	b, err := json.Marshal(body)
	if err != nil {
		return fmt.Errorf("encode request: %w", err)
	}
	r, err := c.send(ctx, http.MethodPost, path, q, bytes.NewReader(b), "application/json")
	return decodeReply(r, err, v)
}

// Open returns the body of the reply to a GET request. The caller must close it.
func (c *Client) Open(ctx context.Context, path string, q url.Values, accept string) (io.ReadCloser, error) {
	return c.send(ctx, http.MethodGet, path, q, nil, accept)
}

// Save returns a backup as a stream. The caller must close it. With stale, the member saves
// its state even if it cannot find out whether that is the latest.
func (c *Client) Save(ctx context.Context, stale bool) (io.ReadCloser, error) {
	q := url.Values{"stale": {strconv.FormatBool(stale)}}
	return c.send(ctx, http.MethodPost, "/v1/snapshot", q, nil, TypeBackup)
}

// Upload sends body and decodes the JSON reply into v.
func (c *Client) Upload(ctx context.Context, path string, body io.Reader, v any) error {
	r, err := c.send(ctx, http.MethodPost, path, nil, body, "application/json")
	return decodeReply(r, err, v)
}

// Each reads a list one item at a time, and calls f for each item.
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

// ErrUnreachable is wrapped by the errors of a Client that gets no reply from its member.
var ErrUnreachable = errors.New("no member reachable")

// interruption is the error of a request that the caller has cancelled, for example because of Ctrl-C.
type interruption struct{ mayHaveChanged bool }

func (e interruption) Error() string {
	if e.mayHaveChanged {
		return "interrupted before the member replied, so the command may or may not have taken effect; see: mailraft boundary events"
	}
	return "interrupted"
}

func (interruption) Unwrap() error { return context.Canceled }

// expectTime limits how long a client waits for "100 Continue" before it sends the body.
const expectTime = 5 * time.Second

// decodeReply decodes and closes the body of a reply, unless the request has failed with err.
func decodeReply(body io.ReadCloser, err error, v any) error {
	if err != nil {
		return err
	}
	defer body.Close()
	if err := json.NewDecoder(body).Decode(v); err != nil {
		return fmt.Errorf("read response: %w", err)
	}
	return nil
}

// send sends a request, and returns the body of a successful reply. path must be escaped already.
func (c *Client) send(ctx context.Context, method, path string, q url.Values, body io.Reader, accept string) (io.ReadCloser, error) {
	plainPath, err := url.PathUnescape(path)
	if err != nil {
		return nil, fmt.Errorf("create request: %w", err)
	}

	u := url.URL{Scheme: "http", Host: "member", Path: plainPath, RawPath: path, RawQuery: q.Encode()}
	r, err := http.NewRequestWithContext(ctx, method, u.String(), body)
	if err != nil {
		return nil, fmt.Errorf("create request: %w", err)
	}

	r.Header.Set("Accept", accept)
	r.Header.Set(HeaderAdministrator, c.Administrator)
	r.Header.Set(HeaderUser, UserOf(ctx))
	if body != nil {
		// The body is sent only after the member has accepted the certificate. Otherwise
		// writing a large body fails on the closed connection, and the reason is not read.
		r.Header.Set("Expect", "100-continue")
	}

	answer, err := c.http.Do(r)
	if isCertificateRefused(err) {
		return nil, Forbiddenf(
			"%s rejected this certificate: it has expired, or this client is not enrolled or was removed; re-enroll with a token from: "+
				"mailraft boundary token --role client", c.path)
	}
	if err != nil && ctx.Err() == context.Canceled {
		return nil, interruption{mayHaveChanged: method != http.MethodGet}
	}
	if err != nil { // always a *url.Error, whose URL says nothing, because its host is "member"
		return nil, fmt.Errorf("%w: %s: %w", ErrUnreachable, c.path, errors.Unwrap(err))
	}

	c.role.Store(tables.Role(answer.Header.Get(HeaderRole)))
	if answer.StatusCode/100 == 2 {
		return answer.Body, nil
	}

	// The member describes a failure as a Problem in the body.
	defer answer.Body.Close()
	var e struct {
		Error *Problem `json:"error"`
	}
	if err := json.NewDecoder(answer.Body).Decode(&e); err != nil || e.Error == nil {
		return nil, Problemf(answer.StatusCode, "%s %s: %s", method, path, answer.Status)
	}
	return nil, e.Error
}

// isCertificateRefused reports whether the member ended the TLS handshake because of the
// client's certificate. With TLS 1.3 the client learns this only when it reads the answer
// to its request, as an alert whose name contains "certificate" (RFC 8446 section 6.2).
func isCertificateRefused(err error) bool {
	alert, ok := errors.AsType[*net.OpError](err)
	return ok && alert.Op == "remote error" && strings.Contains(alert.Err.Error(), "certificate")
}
