package admin

import (
	"crypto/sha256"
	"net/http"
	"net/url"
	"regexp"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/hashicorp/go-hclog"

	"mailraft/admin/api"
	"mailraft/internal/directory"
)

// This file implements the API's access log. Most responses can contain
// personal data, and if a client certificate is stolen, the administrator needs
// to know what the attacker read. Logging is done in the router so that new
// routes are covered automatically. The few routes that serve monitoring and
// mailbox server reports return no personal data and aren't logged.

const (
	// accessLogWindow is how long duplicate requests are left out of the log.
	// The console polls every few seconds and would otherwise flood it.
	accessLogWindow   = 10 * time.Minute
	maxRecentRequests = 1000 // capacity of recentRequests
)

// logAccess wraps rt's handler to log each request along with the
// administrator's name. Recent duplicates are skipped, except for downloads of
// a message or a backup. The entry is written regardless of the log level,
// since it's the only record of the request.
func (s *Server) logAccess(rt route) http.HandlerFunc {
	return s.serve(func(c *call) error {
		// Identify the administrator as we would for a change. If the client
		// has a certificate, setRequester replaces the name from the header
		// with the certificate's.
		requester := api.ChangeRequest{By: c.r.Header.Get(api.HeaderAdministrator)}
		setRequester(&requester, c.r)
		request := c.r.Method + " " + hideLogins(c.r.URL)
		// Only the routes that return something other than JSON have a media type.
		isDownload := rt.mediaType != ""
		if isDownload || s.logged.addIfNew(requester.By+"\n"+request) {
			level := max(hclog.Info, s.Logger.GetLevel())
			s.Logger.Log(level, "admin request", "by", requester.By, "request", request)
		}
		return rt.handler(c)
	})
}

// serverURL matches a path segment or query parameter that names a mail server.
var serverURL = regexp.MustCompile(`(?i)^(\w+=)?(relay/)?[ls]mtps?://`)

// hideLogins returns u's path and query, without any server address that has a login.
func hideLogins(u *url.URL) string {
	uri := u.RequestURI()
	for _, part := range slices.Concat(strings.Split(u.EscapedPath(), "/"), strings.Split(u.RawQuery, "&")) {
		if text, _ := url.PathUnescape(part); serverURL.MatchString(text) && directory.Addr(text).CheckNoLogin() != nil {
			uri = strings.Replace(uri, part, "...", 1)
		}
	}
	return uri
}

// recentRequests is a set of recently logged requests. It's cleared when it
// fills up or is older than accessLogWindow. The zero value is ready to use.
type recentRequests struct {
	mu        sync.Mutex
	clearedAt time.Time
	hashes    map[[sha256.Size]byte]bool
}

// addIfNew adds request to the set and reports whether it's new. It's safe for
// concurrent use.
func (l *recentRequests) addIfNew(request string) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	if time.Since(l.clearedAt) > accessLogWindow || len(l.hashes) >= maxRecentRequests {
		l.clearedAt, l.hashes = time.Now(), map[[sha256.Size]byte]bool{}
	}
	hash := sha256.Sum256([]byte(request))
	isNew := !l.hashes[hash]
	l.hashes[hash] = true
	return isNew
}
