package oauth

import (
	"context"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"time"

	"golang.org/x/oauth2"
	"golang.org/x/oauth2/clientcredentials"
)

// This file requests a token, and explains why a request failed.

// httpClient doesn't follow redirects, which could send the secret to another
// server or over plain HTTP.
var httpClient = &http.Client{
	CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse },
	Transport: &http.Transport{
		Proxy:                  http.ProxyFromEnvironment,
		OnProxyConnectResponse: checkProxyResponse,
		DisableKeepAlives:      true,
		// Some firewalls drop a ClientHello with a post-quantum key share.
		TLSClientConfig: &tls.Config{CurvePreferences: []tls.CurveID{tls.X25519, tls.CurveP256, tls.CurveP384, tls.CurveP521}},
	},
}

// proxyError is the HTTP status with which a proxy refused to connect us.
type proxyError int

func (e proxyError) Error() string {
	return fmt.Sprintf("the proxy refused the connection (HTTP status %d); check HTTPS_PROXY", int(e))
}

func checkProxyResponse(_ context.Context, _ *url.URL, _ *http.Request, resp *http.Response) error {
	if resp.StatusCode != http.StatusOK {
		return proxyError(resp.StatusCode)
	}
	return nil
}

// request asks for a new token. e must be locked.
//
// Some servers only accept the secret in the header, and others only in the body,
// so we try both until one has worked. Package oauth2 can do that too, but it
// returns the second error even if the first is the real cause.
func (e *entry) request(ctx context.Context, c Client) (*oauth2.Token, error) {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	config := clientcredentials.Config{TokenURL: c.TokenURL, ClientID: c.ID, ClientSecret: c.Secret, Scopes: strings.Fields(c.Scope)}
	styles := []oauth2.AuthStyle{oauth2.AuthStyleInHeader, oauth2.AuthStyleInParams}
	if e.style != oauth2.AuthStyleAutoDetect {
		styles = []oauth2.AuthStyle{e.style}
	}

	var errs []error
	for _, config.AuthStyle = range styles {
		token, err := config.Token(context.WithValue(ctx, oauth2.HTTPClient, httpClient))
		if err == nil {
			if token.Expiry.IsZero() { // expires_in is optional (RFC 6749 §5.1)
				token.Expiry = time.Now().Add(time.Hour)
			}
			e.style = config.AuthStyle
			return token, nil
		}
		errs = append(errs, err)
	}

	cause := slices.MaxFunc(errs, func(a, b error) int { return specificity(a) - specificity(b) })
	failure := fmt.Errorf("cannot get a token from token-url: %s", describeFailure(cause))
	if asRejection(cause) != nil {
		return nil, RejectionError{failure}
	}
	return nil, failure
}

// RejectionError means that the authorization server refused the request
// (RFC 6749 §5.2), as opposed to being unavailable.
type RejectionError struct{ error }

// asRejection returns the response in err if it's a refusal, and nil otherwise.
func asRejection(err error) *oauth2.RetrieveError {
	r, ok := errors.AsType[*oauth2.RetrieveError](err)
	if ok && (r.Response.StatusCode == http.StatusBadRequest || r.Response.StatusCode == http.StatusUnauthorized) {
		return r
	}
	return nil
}

// specificity ranks err lower the more likely it is to mean only that the secret
// was in the wrong place.
func specificity(err error) int {
	r := asRejection(err)
	switch {
	case r == nil || entraCode(r) != 0:
		return 2
	case r.ErrorCode == "" || r.ErrorCode == "invalid_request":
		return 0
	case r.ErrorCode == "invalid_client":
		return 1
	}
	return 2
}

// errorCodes lists the codes that we repeat: those of RFC 6749 §5.2 and
// §4.1.2.1, and Microsoft's code for an unknown scope.
var errorCodes = []string{
	"invalid_request", "invalid_client", "invalid_grant", "unauthorized_client", "unsupported_grant_type", "invalid_scope",
	"access_denied", "server_error", "temporarily_unavailable", "invalid_resource",
}

// entraHints explains the most common results of entraCode. For the others, see
// https://learn.microsoft.com/entra/identity-platform/reference-error-codes.
var entraHints = map[uint32]string{
	7000222: ": the client secret has expired; put a new one in client-secret-file",
	7000215: ": the client secret is wrong; check that client-secret-file has its value rather than its ID",
	700016:  ": the application is unknown; check client-id and the tenant in token-url",
}

// entraCode returns Microsoft Entra's number for the error in r, or 0.
func entraCode(r *oauth2.RetrieveError) uint32 {
	var body struct {
		Codes []uint32 `json:"error_codes"`
	}
	if json.Unmarshal(r.Body, &body) != nil || len(body.Codes) == 0 {
		return 0
	}
	return body.Codes[0]
}

// describeFailure explains err without any text from the response, which could
// echo the secret or contain a token. Even net/http's errors can quote it.
func describeFailure(err error) string {
	if r, ok := errors.AsType[*oauth2.RetrieveError](err); ok {
		return describeResponse(r)
	}
	if proxyErr, ok := errors.AsType[proxyError](err); ok {
		return proxyErr.Error()
	}
	if networkErr, ok := errors.AsType[*net.OpError](err); ok {
		return networkErr.Error()
	}
	if certErr, ok := errors.AsType[*tls.CertificateVerificationError](err); ok {
		return certErr.Error()
	}
	if errors.Is(err, context.DeadlineExceeded) {
		return "timed out"
	}
	if errors.As(err, new(*url.Error)) {
		return "the connection was closed, or the response is not a valid HTTP response"
	}
	return "the response is not a valid OAuth token response"
}

func describeResponse(r *oauth2.RetrieveError) string {
	status := r.Response.StatusCode
	text := fmt.Sprintf("HTTP status %d", status)
	switch {
	case status >= http.StatusInternalServerError || status == http.StatusTooManyRequests:
		text = "the server is unavailable (" + text + ")"
	case slices.Contains(errorCodes, r.ErrorCode):
		text = r.ErrorCode + " (" + text + ")"
	}
	if code := entraCode(r); code != 0 {
		text += fmt.Sprintf(", AADSTS%d%s", code, entraHints[code])
	}
	return text
}
