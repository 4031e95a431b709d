package member

import (
	"cmp"
	"fmt"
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
	"mailraft/member/datadir"
	"mailraft/member/settingsfile"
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
	m.httpListeners.AddHealth(m.cfg.HTTP.Listen, m.healthHandler(s))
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

// healthHandler adds /configz to s's health checks, and the pprof endpoints if
// they're enabled in the configuration. Profiles don't contain any mail, but
// generating them uses CPU time.
func (m *Member) healthHandler(s *admin.Server) http.Handler {
	mux := http.NewServeMux()
	mux.Handle("/", s.Health())
	mux.HandleFunc("GET /configz", m.serveConfigCheck)
	if m.cfg.HTTP.Pprof {
		mux.HandleFunc("/debug/pprof/", pprof.Index)
		mux.HandleFunc("/debug/pprof/profile", pprof.Profile)
		mux.HandleFunc("/debug/pprof/trace", pprof.Trace)
	}
	return mux
}

// serveConfigCheck responds with 503 if the configuration file was rejected or names
// an unusable secret, or the settings file isn't in force. If waiting may help, it sets
// Retry-After. The port is unauthenticated, so it leaves the details to the status.
//
// Kubernetes takes a while to update the settings file, so a client can pass the
// SHA-256 digest that it expects in the "settings" parameter.
func (m *Member) serveConfigCheck(w http.ResponseWriter, req *http.Request) {
	v := m.fsm.View()
	inForce := v.SettingsFile().Digest()
	v.Close()
	own := settingsfile.Digest(m.cfg.SettingsFile)
	expected := cmp.Or(req.URL.Query().Get("settings"), own)

	var problem string
	switch {
	case datadir.CheckConfigFile(&m.cfg, m.id).Kind != "" || m.checkReload() != nil:
		problem = "the configuration file was rejected"
	case m.cfg.Deliver.Check() != nil:
		problem = "a password, key or secret for delivery cannot be used"
	case own == expected && m.checkSettingsFile() != nil:
		problem = "the settings file was rejected"
	case own != expected || m.cfg.SettingsFile != "" && own != inForce:
		problem = "the settings file has not been applied"
		w.Header().Set("Retry-After", "1")
	default:
		fmt.Fprintln(w, "ok")
		return
	}
	http.Error(w, problem+"; for the reason, run: mailraft status", http.StatusServiceUnavailable)
}
