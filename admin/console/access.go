package console

import (
	"crypto/hmac"
	"crypto/rand"
	"crypto/sha256"
	"crypto/subtle"
	"encoding/hex"
	"fmt"
	"net"
	"net/http"
	"os"
	"strings"
	"sync"

	"mailraft/admin/api"
)

// access authenticates browsers. Anyone who can load a page acts with the
// privileges of the console's certificate, so listening on the loopback
// interface isn't enough. Other local users can connect to the port, and other
// websites can send requests to it through the administrator's browser. There
// are four defenses:
//
//   - The console prints a URL containing a single-use key, which the browser
//     exchanges for a session cookie.
//   - The cookie is scoped to a random path that only that browser knows.
//     Cookies aren't isolated by port, so it could otherwise leak to another
//     local user's server.
//   - The Host header must match the printed host and port, which prevents DNS
//     rebinding.
//   - To prevent cross-site request forgery (CSRF), a change must have our
//     Origin and a valid form token.
//
// Behind a reverse proxy, only the proxy can open the socket. It authenticates
// the user and must pass the username with every request. The CSRF checks still
// apply, because browsers attach the proxy's credentials to cross-site requests
// too. For the same reason, other sites may link to the console but can't load
// it as a subresource. Otherwise an image in an email could run a search as its
// reader, and a script could time the response to learn whether a subject
// exists.
type access struct {
	proxySecret string // secret for deriving form tokens; set only behind a proxy

	host       string // expected Host header, including the port
	pathPrefix string // random path prefix for all pages; empty behind a proxy
	// announce shows each new login URL to the administrator.
	announce func(address string)

	mu       sync.Mutex
	loginKey string          // guarded by mu; single-use key for the next browser
	sessions map[string]bool // guarded by mu; keyed by hashSession(cookie value)
}

const (
	cookieName  = "mailraft-console"
	enterPath   = "/enter/"
	maxSessions = 100           // total logins allowed; sessions never expire
	userHeader  = "Remote-User" // set by the proxy to the authenticated username
)

// randomText returns a lowercase string with at least 128 bits of randomness.
func randomText() string { return strings.ToLower(rand.Text()) }

// announceLoginURL generates a new single-use key and announces its login URL.
func (a *access) announceLoginURL() {
	key := randomText()
	a.mu.Lock()
	a.loginKey = key
	a.mu.Unlock()
	a.announce("http://" + a.host + enterPath + key)
}

// protect wraps h with the checks described on the access type.
func (a *access) protect(h http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		setSecurityHeaders(w.Header())

		if a.isBehindProxy() {
			a.serveProxied(w, r, h)
			return
		}

		if r.Host != a.host {
			deny(w, http.StatusMisdirectedRequest, "Use the URL printed by the console: http://%s", a.host)
			return
		}

		if r.URL.Path == "/favicon.ico" { // browsers request this automatically
			w.WriteHeader(http.StatusNoContent)
			return
		}

		if key, ok := strings.CutPrefix(r.URL.Path, enterPath); ok && r.Method == http.MethodGet {
			a.redeemKey(w, key)
			return
		}

		if a.sessionOf(r) == "" || !strings.HasPrefix(r.URL.Path, a.pathPrefix+"/") {
			deny(w, http.StatusForbidden,
				"This address is not part of a login. If you are logged in, go back to the console's tab, whose address is private. "+
					"Otherwise, or if the console was restarted, open the latest URL that it printed.")
			return
		}

		a.serveWithCSRFCheck(w, r, h, "http://"+a.host)
	})
}

func (a *access) isBehindProxy() bool { return a.proxySecret != "" }

// serveProxied passes a request to h as the user that the proxy authenticated.
// It rejects a request with more than one user header, since the client may
// have forged one of them.
func (a *access) serveProxied(w http.ResponseWriter, r *http.Request, h http.Handler) {
	users := r.Header.Values(userHeader)
	if len(users) != 1 || users[0] == "" {
		deny(w, http.StatusForbidden, "The reverse proxy must authenticate the user and pass the username in the %s header.", userHeader)
		return
	}
	fromOtherSite := strings.HasSuffix(r.Header.Get("Sec-Fetch-Site"), "-site") // "cross-site", or "same-site" for a sibling subdomain
	// The destination is "document" only for a top-level page, as when the user
	// follows a link, and not for an image, script or frame.
	if fromOtherSite && r.Header.Get("Sec-Fetch-Dest") != "document" {
		deny(w, http.StatusForbidden, "Other sites can only link to the console.")
		return
	}
	r = r.WithContext(api.WithUser(r.Context(), users[0]))
	a.serveWithCSRFCheck(w, r, h, "https://"+r.Host)
}

// serveWithCSRFCheck passes a request to h. Any method other than GET or HEAD
// must come from origin and carry a valid form token.
func (a *access) serveWithCSRFCheck(w http.ResponseWriter, r *http.Request, h http.Handler, origin string) {
	switch {
	case r.Method == http.MethodGet, r.Method == http.MethodHead:
		h.ServeHTTP(w, r)
	case r.Header.Get("Origin") != origin:
		deny(w, http.StatusForbidden, "No changes made: the request did not originate from %s.", origin)
	case !hmac.Equal([]byte(r.PostFormValue("token")), []byte(formToken(a.sessionOf(r)))):
		deny(w, http.StatusForbidden, "No changes made: invalid form token. Reload the page and try again.")
	default:
		h.ServeHTTP(w, r)
	}
}

// setSecurityHeaders restricts a page to the console's own resources, and
// prevents framing and caching.
func setSecurityHeaders(h http.Header) {
	h.Set("Content-Security-Policy", "default-src 'none'; script-src 'self'; style-src 'self'; connect-src 'self'; "+
		"img-src 'self' data:; base-uri 'none'; form-action 'self'; frame-ancestors 'none'")
	h.Set("Cross-Origin-Opener-Policy", "same-origin")
	h.Set("Cross-Origin-Resource-Policy", "same-origin")
	h.Set("Referrer-Policy", "same-origin") // with no-referrer, browsers wouldn't send a usable Origin
	h.Set("X-Content-Type-Options", "nosniff")
	h.Set("Cache-Control", "no-store")
}

func deny(w http.ResponseWriter, code int, format string, args ...any) {
	http.Error(w, fmt.Sprintf(format, args...), code)
}

// redeemKey exchanges a single-use key for a session cookie, then announces the
// next key. It responds with a meta refresh rather than an HTTP redirect,
// because browsers withhold a new SameSite cookie during a redirect chain that
// started on another site.
func (a *access) redeemKey(w http.ResponseWriter, key string) {
	a.mu.Lock()
	valid := subtle.ConstantTimeCompare([]byte(key), []byte(a.loginKey)) == 1
	isFull := len(a.sessions) >= maxSessions
	session := randomText()
	if valid && !isFull {
		a.loginKey = randomText() // invalidate the key before unlocking, so it can't be used twice
		a.sessions[hashSession(session)] = true
	}
	a.mu.Unlock()

	if len(key) != len(session) {
		deny(w, http.StatusForbidden, "This URL is incomplete or has extra characters. Copy exactly what the console printed.")
		return
	}
	if !valid {
		deny(w, http.StatusForbidden,
			"This URL has already been used. Open the latest URL printed by the console; each one works only once.")
		return
	}
	if isFull {
		deny(w, http.StatusForbidden, "The limit of %d logins has been reached. Restart the console to log in again.", maxSessions)
		return
	}

	home := a.pathPrefix + "/"
	http.SetCookie(w, &http.Cookie{Name: cookieName, Value: session, Path: home, HttpOnly: true, SameSite: http.SameSiteStrictMode})
	w.Header().Set("Content-Type", "text/html; charset=utf-8")
	fmt.Fprintf(w, `<!doctype html><meta http-equiv="refresh" content="0;url=%s"><title>mailraft</title><a href="%[1]s">Continue</a>`, home)

	a.announceLoginURL()
}

// sessionOf returns the secret that identifies r's session, from which form
// tokens are derived. That's the session cookie, or "" if r doesn't have a
// valid one. There are no cookies behind a proxy, so there it returns a
// per-user secret instead.
func (a *access) sessionOf(r *http.Request) string {
	if a.isBehindProxy() {
		return a.proxySecret + api.UserFromContext(r.Context())
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	for _, c := range r.CookiesNamed(cookieName) {
		if a.sessions[hashSession(c.Value)] {
			return c.Value
		}
	}
	return ""
}

// hashSession returns a session's key in access.sessions. Hashing keeps the
// timing of the map lookup from revealing anything about the cookie.
func hashSession(session string) string {
	sum := sha256.Sum256([]byte(session))
	return string(sum[:])
}

// formToken returns the CSRF token for a session's forms.
func formToken(session string) string {
	mac := hmac.New(sha256.New, []byte(session))
	mac.Write([]byte("form"))
	return hex.EncodeToString(mac.Sum(nil))
}

// Listen listens on a TCP port on the loopback interface. If port is 0, the
// system picks one.
func Listen(port int) (net.Listener, error) {
	return net.Listen("tcp", fmt.Sprint("127.0.0.1:", port))
}

// ListenForProxy listens on a Unix socket for use by a reverse proxy. Only the
// socket's owner and group can connect.
func ListenForProxy(path string) (net.Listener, error) {
	l, err := net.Listen("unix", path)
	if err != nil {
		return nil, err
	}
	if err := os.Chmod(path, 0o660); err != nil {
		l.Close()
		return nil, err
	}
	return l, nil
}
