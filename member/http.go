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

// addListeners registers the admin API's listeners, which openPorts opens
// later:
//
//   - a Unix socket for the CLI
//   - an HTTP port for health checks and metrics
//   - on a witness, a second HTTP port that tells HAProxy which mailbox server
//     is active
//   - under systemd, a Unix socket for monitoring
//   - the cluster port, which members also use to talk to each other, for
//     remote clients with a certificate
func (m *Member) addListeners(s *admin.Server) {
	m.httpListeners = &admin.Listeners{Go: m.work.Go, Logger: m.log}
	m.httpListeners.AddSocket(m.cfg.Socket, s.API())
	m.httpListeners.AddHealth(m.cfg.HTTP.Listen, m.withProfiles(s.Health()))
	m.addWitnessListener(s.Active())
	if dir := os.Getenv("RUNTIME_DIRECTORY"); dir != "" { // created by systemd
		m.httpListeners.AddMonitor(filepath.Join(dir, filepath.Base(api.MonitorSocket)), s.Monitor())
	}
	clients := boundary.Clients{Peers: m.peers, Authority: m.authority}
	remote := admin.TrustedServer(s.Remote(clients), m.log.Named("API"))
	remote.ConnContext = boundary.ConnContext
	listen := func() (net.Listener, error) { return m.clusterPort.Listener(port.API), nil }
	m.httpListeners.Add("the API on the cluster port", remote, listen)
	m.onClose(func() { m.httpListeners.Close(httpShutdownTimeout) }) // let handlers finish before the state is closed
}

// httpShutdownTimeout is how long in-flight HTTP requests have to finish at shutdown.
const httpShutdownTimeout = 3 * time.Second

// withProfiles adds the pprof endpoints to h if they're enabled in the
// configuration. Profiles don't contain any mail, but generating them uses CPU
// time.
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
