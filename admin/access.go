package admin

import (
	"crypto/sha256"
	"net/http"
	"sync"
	"time"

	"github.com/hashicorp/go-hclog"

	"mailraft/admin/api"
)

// Most replies of the API can contain personal data. After the theft of a certificate, the operator must be able to
// tell which data the thief has read. So the router logs the requests, and a new route cannot forget it. The few routes
// for monitors and for the reports of mailbox servers return no personal data, and are not logged.

const (
	// repeatPause is how long an equal request is not logged again, because the console repeats its requests every few seconds.
	repeatPause   = 10 * time.Minute
	rememberedMax = 1000 // requests
)

// logAccess returns the handler of a route, which first logs the request with the name of the administrator. The line
// is written at every log level, because it is the only record of the request. Each download of mail is logged.
func (s *Server) logAccess(rt route) http.HandlerFunc {
	return s.serve(func(c *call) error {
		o := api.Order{By: c.r.Header.Get(api.HeaderAdministrator)}
		setRequester(&o, c.r)
		request := c.r.Method + " " + c.r.URL.RequestURI()
		isDownload := rt.media != ""
		if isDownload || s.logged.add(o.By+"\n"+request) {
			level := max(hclog.Info, s.Logger.GetLevel())
			s.Logger.Log(level, "admin request", "by", o.By, "request", request)
		}
		return rt.handler(c)
	})
}

// recentRequests remembers requests for at most repeatPause.
type recentRequests struct {
	mu     sync.Mutex
	since  time.Time // hashes was last emptied at this time
	hashes map[[sha256.Size]byte]bool
}

// add remembers a request, and reports whether it is new.
func (l *recentRequests) add(request string) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	if time.Since(l.since) > repeatPause || len(l.hashes) >= rememberedMax {
		l.since, l.hashes = time.Now(), map[[sha256.Size]byte]bool{}
	}
	hash := sha256.Sum256([]byte(request))
	isNew := !l.hashes[hash]
	l.hashes[hash] = true
	return isNew
}
