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

// access lets only the right browsers in, because the pages have the rights of the console's certificate. On the
// loopback interface, other users of the same computer can connect to the port, and other web pages can send
// requests to it with the administrator's browser.
//
//   - The console prints an address with a secret key. The key works once, and is exchanged for a cookie.
//   - Browsers send the cookies of a host to all its ports, so another user's server could receive them. The
//     cookie is therefore limited to a random path, which only the administrator's browser knows.
//   - A request must name the host and the port that the console has printed. So a web page cannot use its own
//     host name for our address (DNS rebinding).
//   - A change must come from our own page (Origin), and contain the token of its form.
//
// Behind a reverse proxy, the proxy does the login, and only the proxy can open the socket. A request must then name
// its user. The last rule still applies, because browsers add the login to the requests of other web pages, too.
// For the same reason, those pages may only link to the console. Otherwise an image in a mail could search in the name
// of its reader, and a script could tell from the time of the reply whether a subject exists.
type access struct {
	proxySecret string // makes the tokens of forms behind a proxy; empty on the loopback interface

	host     string // with port, as in the requests
	base     string // random path before all pages
	announce func(address string)

	mu       sync.Mutex
	key      string          // guarded by mu; lets the next browser in
	sessions map[string]bool // guarded by mu; the cookies
}

const (
	cookieName  = "mailraft-console"
	enterPath   = "/enter/"
	sessionsMax = 100           // browsers
	userHeader  = "Remote-User" // in which a proxy names the user
)

// randomText returns 128 random bits as text.
func randomText() string { return strings.ToLower(rand.Text()) }

// announceKey creates the key for the next browser, and prints its address.
func (a *access) announceKey() {
	key := randomText()
	a.mu.Lock()
	a.key = key
	a.mu.Unlock()
	a.announce("http://" + a.host + enterPath + key)
}

// protect returns a handler that passes only permitted requests to h.
func (a *access) protect(h http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		setSecurityHeaders(w.Header())

		if a.isBehindProxy() {
			a.serveProxy(w, r, h)
			return
		}

		if r.Host != a.host {
			refuse(w, http.StatusMisdirectedRequest, "Use the URL printed by the console: http://%s", a.host)
			return
		}

		if r.URL.Path == "/favicon.ico" { // browsers ask for it on their own
			w.WriteHeader(http.StatusNoContent)
			return
		}

		if key, ok := strings.CutPrefix(r.URL.Path, enterPath); ok && r.Method == http.MethodGet {
			a.enter(w, key)
			return
		}

		if a.sessionOf(r) == "" || !strings.HasPrefix(r.URL.Path, a.base+"/") {
			refuse(w, http.StatusForbidden,
				"Access denied. Open the latest URL printed by the console; each one works only once.")
			return
		}

		a.serveUnforged(w, r, h, "http://"+a.host)
	})
}

func (a *access) isBehindProxy() bool { return a.proxySecret != "" }

// serveProxy passes a request to h, in the name of the user that the proxy has logged in. A request with two names is
// refused, because the browser may have sent one of them.
func (a *access) serveProxy(w http.ResponseWriter, r *http.Request, h http.Handler) {
	users := r.Header.Values(userHeader)
	if len(users) != 1 || users[0] == "" {
		refuse(w, http.StatusForbidden, "The reverse proxy must authenticate the user and pass the username in the %s header.", userHeader)
		return
	}
	isFromOtherPage := strings.HasSuffix(r.Header.Get("Sec-Fetch-Site"), "-site") // cross-site or same-site
	if isFromOtherPage && r.Header.Get("Sec-Fetch-Dest") != "document" {
		refuse(w, http.StatusForbidden, "Other sites can only link to the console.")
		return
	}
	r = r.WithContext(api.WithUser(r.Context(), users[0]))
	a.serveUnforged(w, r, h, "https://"+r.Host)
}

// serveUnforged passes a request to h, unless it is a change that does not come from a form of the console.
func (a *access) serveUnforged(w http.ResponseWriter, r *http.Request, h http.Handler, origin string) {
	switch {
	case r.Method == http.MethodGet, r.Method == http.MethodHead:
		h.ServeHTTP(w, r)
	case r.Header.Get("Origin") != origin:
		refuse(w, http.StatusForbidden, "No changes made: the request did not originate from %s.", origin)
	case !hmac.Equal([]byte(r.PostFormValue("token")), []byte(formToken(a.sessionOf(r)))):
		refuse(w, http.StatusForbidden, "No changes made: invalid form token. Reload the page and try again.")
	default:
		h.ServeHTTP(w, r)
	}
}

// setSecurityHeaders allows a page to load only files of the console. Other sites cannot show the page in a
// frame, and browsers do not cache it.
func setSecurityHeaders(h http.Header) {
	h.Set("Content-Security-Policy", "default-src 'none'; script-src 'self'; style-src 'self'; connect-src 'self'; "+
		"img-src 'self' data:; base-uri 'none'; form-action 'self'; frame-ancestors 'none'")
	h.Set("Cross-Origin-Opener-Policy", "same-origin")
	h.Set("Cross-Origin-Resource-Policy", "same-origin")
	h.Set("Referrer-Policy", "same-origin") // without a referrer, browsers do not send Origin
	h.Set("X-Content-Type-Options", "nosniff")
	h.Set("Cache-Control", "no-store")
}

func refuse(w http.ResponseWriter, code int, format string, args ...any) {
	http.Error(w, fmt.Sprintf(format, args...), code)
}

// enter exchanges the key for a cookie. It replies with a page instead of a redirection, because browsers do not
// send a new SameSite cookie if the redirection began at a link on another site.
func (a *access) enter(w http.ResponseWriter, key string) {
	a.mu.Lock()
	valid := subtle.ConstantTimeCompare([]byte(key), []byte(a.key)) == 1 && len(a.sessions) < sessionsMax
	session := randomText()
	if valid {
		a.key = randomText() // under the same lock as the check, so that the key works only once
		a.sessions[hashSession(session)] = true
	}
	a.mu.Unlock()

	if !valid {
		refuse(w, http.StatusForbidden,
			"This URL has already been used. Open the latest URL printed by the console; each one works only once.")
		return
	}

	home := a.base + "/"
	http.SetCookie(w, &http.Cookie{Name: cookieName, Value: session, Path: home, HttpOnly: true, SameSite: http.SameSiteStrictMode})
	w.Header().Set("Content-Type", "text/html; charset=utf-8")
	fmt.Fprintf(w, `<!doctype html><meta http-equiv="refresh" content="0;url=%s"><title>mailraft</title><a href="%[1]s">Continue</a>`, home)

	a.announceKey()
}

// sessionOf returns the value of a valid cookie, or "". Behind a proxy, it returns a secret that differs for each user.
func (a *access) sessionOf(r *http.Request) string {
	if a.isBehindProxy() {
		return a.proxySecret + api.UserOf(r.Context())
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

// hashSession returns the hash under which a session is stored. The time of a lookup by hash reveals nothing about
// the cookie.
func hashSession(session string) string {
	sum := sha256.Sum256([]byte(session))
	return string(sum[:])
}

// formToken returns the token that all forms of a session contain.
func formToken(session string) string {
	mac := hmac.New(sha256.New, []byte(session))
	mac.Write([]byte("form"))
	return hex.EncodeToString(mac.Sum(nil))
}

// Listen opens a port on the loopback interface. Port 0 lets the system choose one.
func Listen(port int) (net.Listener, error) {
	return net.Listen("tcp", fmt.Sprint("127.0.0.1:", port))
}

// ListenForProxy opens a Unix socket to which only this user and its group can connect.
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
