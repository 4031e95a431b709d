// Package webhook posts events to applications' HTTP endpoints, following Standard
// Webhooks (https://www.standardwebhooks.com). An event is a queued message whose
// content is the request's body.
//
// An event is never rejected for good, because it may be the only notice of a
// failure. Our replies are replicated, so they must not reveal any part of the
// URL, which often contains a token.
package webhook

import (
	"bytes"
	"context"
	"crypto/hmac"
	"crypto/sha256"
	"crypto/tls"
	"encoding/base64"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"mailraft/deliver"
	"mailraft/internal/mail"
)

const (
	timeout      = 15 * time.Second // for each request
	maxResponse  = 64 << 10         // bytes that we read in order to reuse a connection
	maxIdleConns = 20               // per endpoint; the deliverer's limit for a destination
)

// unavailable lists the statuses that pause all of a webhook's events. A 500 doesn't,
// because a bug in the handler may only affect one kind of event.
var unavailable = []int{http.StatusTooManyRequests, http.StatusBadGateway, http.StatusServiceUnavailable, http.StatusGatewayTimeout}

// Endpoint is where a webhook's events are posted.
type Endpoint struct {
	URL     string
	Secrets [][]byte // each adds a signature, so that they can be rotated
}

// Transport implements deliver.Transport for webhook:NAME addresses.
type Transport struct {
	lookup func(name string) (Endpoint, error)
	client *http.Client
}

// NewTransport returns a Transport that calls lookup before each request.
func NewTransport(lookup func(name string) (Endpoint, error)) *Transport {
	return &Transport{lookup: lookup, client: &http.Client{
		CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse },
		Transport:     &http.Transport{Proxy: http.ProxyFromEnvironment, MaxIdleConnsPerHost: maxIdleConns, IdleConnTimeout: time.Minute},
	}}
}

// Close closes the idle connections.
func (t *Transport) Close() { t.client.CloseIdleConnections() }

// Deliver implements deliver.Transport.
func (t *Transport) Deliver(ctx context.Context, a *deliver.Attempt) []deliver.RecipientResult {
	return slices.Repeat([]deliver.RecipientResult{t.post(ctx, a)}, len(a.Recipients))
}

func (t *Transport) post(ctx context.Context, a *deliver.Attempt) deliver.RecipientResult {
	endpoint, err := t.lookup(a.Destination.Addr.Target())
	if err != nil {
		return deliver.RecipientResult{Reply: *mail.Replyf(451, "4.3.5", "%v", err), Down: true}
	}
	body, err := readEvent(a)
	if err != nil {
		return deliver.RecipientResult{Reply: *mail.Replyf(451, "4.3.0", "cannot read the event: %v", err)}
	}
	if a.BeginFinalStep() != nil {
		return deliver.RecipientResult{}
	}

	status, err := t.send(ctx, endpoint, a.ID.String(), body)
	if err != nil {
		return deliver.RecipientResult{Reply: *mail.Replyf(451, "4.4.1", "cannot reach the webhook: %s", describeError(err)), Down: true}
	}

	result := deliver.RecipientResult{
		Reply:  *mail.Replyf(451, "4.3.0", "the webhook returned HTTP status %d", status),
		Remote: a.Destination.Addr.String(),
		Down:   slices.Contains(unavailable, status),
	}
	if status/100 == 2 {
		result.Reply.Code, result.Reply.Enhanced = 250, "2.0.0"
	}
	return result
}

func readEvent(a *deliver.Attempt) ([]byte, error) {
	content, err := a.Open()
	if err != nil {
		return nil, err
	}
	defer content.Close()
	return io.ReadAll(content)
}

// send makes one signed request, and returns the response's status code.
func (t *Transport) send(ctx context.Context, endpoint Endpoint, id string, body []byte) (status int, err error) {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	req, err := http.NewRequestWithContext(ctx, http.MethodPost, endpoint.URL, bytes.NewReader(body))
	if err != nil {
		return 0, err
	}

	now := time.Now().Unix()
	req.Header.Set("Content-Type", "application/json")
	req.Header.Set("User-Agent", "mailraft")
	req.Header.Set("Webhook-Id", id)
	req.Header.Set("Webhook-Timestamp", strconv.FormatInt(now, 10))
	req.Header.Set("Webhook-Signature", sign(endpoint.Secrets, id, now, body))
	req.Header["Idempotency-Key"] = nil // isn't sent, but lets net/http retry if an idle connection has been closed

	resp, err := t.client.Do(req)
	if err != nil {
		return 0, err
	}
	defer resp.Body.Close()
	_, _ = io.CopyN(io.Discard, resp.Body, maxResponse) // only the status matters
	return resp.StatusCode, nil
}

// sign returns the value of the Webhook-Signature header.
func sign(secrets [][]byte, id string, timestamp int64, body []byte) string {
	var signatures []string
	for _, secret := range secrets {
		mac := hmac.New(sha256.New, secret)
		fmt.Fprintf(mac, "%s.%d.%s", id, timestamp, body)
		signatures = append(signatures, "v1,"+base64.StdEncoding.EncodeToString(mac.Sum(nil)))
	}
	return strings.Join(signatures, " ")
}

// describeError explains why a request failed. The error's own text would include
// the URL, and so would those of the errors that it wraps.
func describeError(err error) string {
	if errno, ok := errors.AsType[syscall.Errno](err); ok {
		return errno.Error()
	}
	if _, ok := errors.AsType[*net.DNSError](err); ok {
		return "its hostname cannot be resolved"
	}
	if _, ok := errors.AsType[*tls.CertificateVerificationError](err); ok {
		return "its TLS certificate is not valid"
	}
	if errors.Is(err, context.DeadlineExceeded) {
		return "no response within " + mail.FormatDuration(timeout)
	}
	return "no valid HTTP response; check the URL's scheme and port"
}
