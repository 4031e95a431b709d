package admin

import (
	"net/http"
	"strings"
	"time"

	"mailraft/admin/api"
	"mailraft/admin/status"
	"mailraft/fsm/tables"
)

// Clients checks the certificates of remote clients.
type Clients interface {
	// Role returns one of tables.ClientRoles, or an error that says why the client is rejected. It is called for
	// each request, so that removing a client also affects open connections.
	Role(*http.Request) (tables.Role, error)
	// Renew signs the client's key again. csr is the request in DER. The reply is a JSON document.
	Renew(r *http.Request, csr []byte) (any, error)
}

// Remote returns the handler for clients on other hosts, and is the access control of the API. The role in the
// client's certificate decides what the client may do: a mailbox server may only report about its copies, a
// monitor sees only numbers, a helpdesk looks after the mail of single users, a reader sees everything except the
// content of mail, and a client may do everything.
func (s *Server) Remote(clients Clients) http.Handler {
	handler := s.API()
	health := s.Health()
	reports := s.newReportHandler()
	helpdesk := s.newHelpdeskHandler(handler)
	renew := s.serve(func(c *call) error { return renewCertificate(c, clients) })

	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		role, err := clients.Role(r)
		w.Header().Set(api.HeaderRole, string(role))
		if role != tables.RoleClient {
			r = limitRequest(w, r)
		}

		switch {
		case err != nil:
			writeProblem(w, api.Forbiddenf("%v", err))
		case r.URL.Path == api.PathRenew && r.Method == http.MethodPost:
			renew(w, r)
		case role == tables.RoleMailbox:
			reports.ServeHTTP(w, r)
		case role == tables.RoleHelpdesk:
			helpdesk.ServeHTTP(w, r)
		case r.URL.Path == "/metrics" || r.URL.Path == "/readyz" || r.URL.Path == "/livez":
			health.ServeHTTP(w, r)
		case role == tables.RoleMonitor:
			s.serveMonitor(w, r, "this monitoring certificate allows only status, check and metrics; for a token with more access, run: "+
				"mailraft boundary token --role reader")
		case role != tables.RoleClient && !isReadOnly(r.Method, r.URL.Path):
			writeProblem(w, api.Forbiddenf("this certificate does not allow making changes or reading mail; for a token that does, run: "+
				"mailraft boundary token --role client"))
		default:
			handler.ServeHTTP(w, r)
		}
	})
}

// Limits of a request of a role that may not do everything. The cluster port limits the number of its connections.
const (
	limitedBodyMax   = 1 << 20 // bytes; the largest request is a report with a thousand failed and all healthy mailboxes
	limitedBodyTime  = 30 * time.Second
	limitedReplyTime = time.Hour // a reply keeps a view of the state open
)

// limitRequest returns a copy of a request that cannot hold much memory, or hold it for long.
func limitRequest(w http.ResponseWriter, r *http.Request) *http.Request {
	limited := *r // net/http needs its own body in the original
	limited.Body = http.MaxBytesReader(w, r.Body, limitedBodyMax)
	conn := http.NewResponseController(w)
	_ = conn.SetWriteDeadline(time.Now().Add(limitedReplyTime)) // fails only if the connection is closed

	// Without a body, a read deadline would end the whole request.
	if r.ContentLength != 0 {
		_ = conn.SetReadDeadline(time.Now().Add(limitedBodyTime))
	}
	return &limited
}

// newReportHandler returns the handler for mailbox servers. It knows only their two routes, so that no
// spelling of a path can reach another route.
func (s *Server) newReportHandler() http.Handler {
	mux := http.NewServeMux()
	mux.Handle(reportRoute.pattern, s.serve(reportRoute.handler))
	mux.Handle(rolesRoute.pattern, s.serve(rolesRoute.handler))
	mux.Handle("/", s.serve(func(*call) error {
		return api.Forbiddenf("this mailbox server certificate allows only database report; run other commands on a member")
	}))
	return mux
}

// Monitor returns the handler of the socket for local monitoring programs. It allows only requests for
// the status.
func (s *Server) Monitor() http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		s.serveMonitor(w, r, "you can only run status and check as this user; for other commands, use sudo")
	})
}

// serveMonitor replies to a request for the status, and answers every other request with the refusal.
func (s *Server) serveMonitor(w http.ResponseWriter, r *http.Request, refusal string) {
	if r.Method == http.MethodGet && r.URL.Path == "/v1/status" {
		writeReply(w, status.ForMonitor(s.Status(r.Context())))
		return
	}
	writeProblem(w, api.Forbiddenf("%s", refusal))
}

// renewCertificate gives a client a new certificate. Every role may ask for one.
func renewCertificate(c *call, clients Clients) error {
	var order struct {
		CSR []byte `json:"csr"`
	}
	if err := c.readOrder(&order); err != nil {
		return err
	}
	reply, err := clients.Renew(c.r, order.CSR)
	if err == nil {
		writeReply(c.w, reply)
	}
	return err
}

// isReadOnly reports whether clients with the role tables.RoleReader may send a request: it
// changes nothing, does not return the content of mail, and does not make a member read mailboxes.
func isReadOnly(method, path string) bool {
	return method == http.MethodGet && !strings.HasSuffix(path, "/content") && !strings.HasSuffix(path, "/verify")
}
