package hosttest

import (
	"context"
	"encoding/json"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"strings"

	"mailraft/admin/api"
	"mailraft/internal/system"
	"mailraft/member/config"
)

// These are the addresses of the other hosts of the boundary.
const PeerAddr, WitnessAddr = "192.0.2.12", "192.0.2.13"

const (
	packagedConfig = "name = \"\"\nhostname = \"\"\ndir = \"/var/lib/mailraft\"\n[cluster]\nlisten = \"\"\n" +
		"[smtp]\nlisten = \":25\"\n[http]\nlisten = \"127.0.0.1:8125\"\n"
	askMemberPID = "systemctl show --value --property=MainPID " + config.ServiceName
)

// Member is a stub of the member on a Host. It accepts each order, and adds it to the Changes of the host.
type Member struct {
	Client *api.Client
	Status api.Status // a test changes it between two commands

	NextHops []api.NextHop

	host      *Host
	isRunning bool
}

// InstallPackage gives the host the package of mailraft. Its member answers after Start.
func (h *Host) InstallPackage() *Member {
	h.WriteFile(config.DefaultPath, packagedConfig)
	h.Must(os.MkdirAll(system.Path("/var/lib/mailraft"), 0o755))
	h.Answers[askMemberPID] = "0\n"
	h.Answers["systemctl show --property=User --value "+config.ServiceName] = "mailraft\n"
	h.Answers["getent passwd"] += "mailraft:x:900:900::/var/lib/mailraft:\n"

	m := &Member{host: h}
	m.Status.Boundary.ID, m.Status.Member.Leader = "boundary", 1
	m.Status.Members = []api.MemberInfo{
		{ID: 1, Name: "host1", Address: net.JoinHostPort(Addr, "8025"), Reach: api.ReachHeard},
		{ID: 2, Name: "host2", Address: net.JoinHostPort(PeerAddr, "8025"), Reach: api.ReachHeard},
		{ID: 3, Name: "host3", Address: net.JoinHostPort(WitnessAddr, "8025"), Reach: api.ReachHeard, Witness: true},
	}

	server := httptest.NewServer(http.HandlerFunc(m.serve))
	h.t.Cleanup(server.Close)
	connect := func(_ context.Context, addr string) (net.Conn, error) { return net.Dial("tcp", addr) }
	m.Client = api.NewRemoteClient([]string{server.Listener.Addr().String()}, connect)
	return m
}

// Start does to the host what the creation of a member does.
func (m *Member) Start(smtpListen string) {
	draft, err := config.LoadDraft(system.Path(config.DefaultPath))
	m.host.Must(err)
	values := map[string]string{
		"name": "host1", "hostname": "host1.example.org",
		"cluster.listen": net.JoinHostPort(Addr, "8025"), "smtp.listen": smtpListen,
	}
	for key, value := range values {
		m.host.Must(draft.Set(key, value))
	}

	m.host.WriteFile(config.DefaultPath, draft.Text())
	m.isRunning, m.host.Answers[askMemberPID] = true, "1\n"
}

// AddDatabase gives the boundary the database DB1, with the copy a on the peer, and b on this host.
func (m *Member) AddDatabase(active string) {
	m.Status.Databases = []api.Database{{Name: "DB1", Active: active, Copies: []api.DatabaseCopy{
		{Copy: api.Copy{Name: "a", Addr: "lmtp://" + net.JoinHostPort(PeerAddr, "24")}},
		{Copy: api.Copy{Name: "b", Addr: "lmtp://" + net.JoinHostPort(Addr, "24")}},
	}}}
}

func (m *Member) serve(w http.ResponseWriter, r *http.Request) {
	var reply any = struct{}{}
	switch {
	case !m.isRunning:
		w.WriteHeader(http.StatusServiceUnavailable)
	case r.Method != http.MethodGet:
		order, _ := io.ReadAll(r.Body) // the golden file shows a failure
		m.host.Changes = append(m.host.Changes, r.Method+" "+r.URL.Path+" "+strings.TrimSpace(string(order)))
		if strings.HasSuffix(r.URL.Path, "/tokens") {
			reply = map[string]string{"token": "token", "address": net.JoinHostPort(Addr, "8025")}
		}
	case r.URL.Path == "/v1/status":
		reply = m.Status
	case r.URL.Path == "/v1/next-hops":
		reply = api.List[api.NextHop]{Items: m.NextHops}
	}
	if err := json.NewEncoder(w).Encode(reply); err != nil {
		m.host.t.Error(err)
	}
}
