package member

import (
	"net"
	"net/http"
	"net/http/pprof"
	"os"
	"path/filepath"
	"time"

	"mailraft/admin"
	"mailraft/admin/api"
	"mailraft/cluster/port"
	"mailraft/member/boundary"
)

// addListeners prepares the ways to reach the admin API: a Unix socket for the command line, an HTTP port for
// health checks and metrics, a socket for monitoring, and the cluster port for remote clients with a
// certificate. openPorts opens them.
func (m *Member) addListeners(s *admin.Server) {
	m.listeners = &admin.Listeners{Go: m.work.Go, Logger: m.log}
	m.listeners.AddSocket(m.cfg.Socket, s.API())
	m.listeners.AddHealth(m.cfg.HTTP.Listen, m.withProfiles(s.Health()))
	m.addWitnessListener(s.Active())
	if dir := os.Getenv("RUNTIME_DIRECTORY"); dir != "" { // systemd has created it for the service
		m.listeners.AddMonitor(filepath.Join(dir, filepath.Base(api.MonitorSocket)), s.Monitor())
	}
	clients := boundary.Clients{Peers: m.peers, Authority: m.authority}
	remote := admin.TrustedServer(s.Remote(clients), m.log.Named("API"))
	remote.ConnContext = boundary.ConnContext
	listen := func() (net.Listener, error) { return m.port.Listener(port.API), nil }
	m.listeners.Add("the API on the cluster port", remote, listen)
	m.onClose(func() { m.listeners.Close(handlersTime) }) // waits for handlers, because the state is closed soon
}

// handlersTime is how long running requests may take when the member stops.
const handlersTime = 3 * time.Second

// withProfiles adds Go's profiles if the configuration enables them. They contain no
// mail, but creating them takes processor time.
func (m *Member) withProfiles(h http.Handler) http.Handler {
	if !m.cfg.HTTP.Pprof {
		return h
	}
	mux := http.NewServeMux()
	mux.Handle("/", h)
	mux.HandleFunc("/debug/pprof/", pprof.Index)
	mux.HandleFunc("/debug/pprof/profile", pprof.Profile)
	mux.HandleFunc("/debug/pprof/trace", pprof.Trace)
	return mux
}
