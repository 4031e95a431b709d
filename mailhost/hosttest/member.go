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
	"mailraft/internal/directory"
	"mailraft/internal/system"
	"mailraft/member/config"
)

// Addresses of the other two hosts in the cluster.
const PeerAddr, WitnessAddr = "192.0.2.12", "192.0.2.13"

const (
	// packagedConfig is the member's configuration file before setup fills it in.
	packagedConfig = "name = \"\"\nhostname = \"\"\ndir = \"/var/lib/mailraft\"\n[cluster]\nlisten = \"\"\n" +
		"[smtp]\nlisten = \":25\"\n[http]\nlisten = \"127.0.0.1:8125\"\n"
	memberPIDCommand = "systemctl show --value --property=MainPID " + config.ServiceName
)

// Member is a stub for the admin API of the cluster member on a Host. It
// accepts every write request and logs it in the host's Changes.
type Member struct {
	Client *api.Client
	Status api.Status // tests may modify this between commands

	// The responses to GET /v1/next-hops, /v1/clients and /v1/members/former.
	NextHops []api.NextHop
	Clients  []api.ClientInfo
	Former   []api.FormerMember
	// Parameters is the response to GET /v1/parameters, whatever the query.
	Parameters []api.Parameter

	host      *Host
	isRunning bool
}

// InstallPackage simulates installing the mailraft package, and returns the
// host's member. The member responds with 503 until Start is called.
func (h *Host) InstallPackage() *Member {
	h.WriteFile(config.DefaultPath, packagedConfig)
	h.Must(os.MkdirAll(system.Path("/var/lib/mailraft"), 0o755))
	h.Outputs[memberPIDCommand] = "0\n"
	h.Outputs["systemctl show --property=User --value "+config.ServiceName] = "mailraft\n"
	h.Outputs["getent passwd"] += "mailraft:x:900:900::/var/lib/mailraft:\n"

	m := &Member{host: h}
	m.Status.Boundary.ID, m.Status.Member.Leader = "boundary", 1
	m.Status.Members = []api.MemberInfo{
		{ID: 1, Name: "host1", Address: net.JoinHostPort(Addr, "8025"), Reachability: api.Reachable},
		{ID: 2, Name: "host2", Address: net.JoinHostPort(PeerAddr, "8025"), Reachability: api.Reachable},
		{ID: 3, Name: "host3", Address: net.JoinHostPort(WitnessAddr, "8025"), Reachability: api.Reachable, Witness: true},
	}

	server := httptest.NewServer(http.HandlerFunc(m.serve))
	h.t.Cleanup(server.Close)
	connect := func(_ context.Context, addr string) (net.Conn, error) { return net.Dial("tcp", addr) }
	m.Client = api.NewRemoteClient([]string{server.Listener.Addr().String()}, connect)
	return m
}

// Start simulates creating the member. It fills in the configuration file and
// marks the member as running.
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
	m.isRunning, m.host.Outputs[memberPIDCommand] = true, "1\n"
}

// AddDatabase adds database DB1 to the cluster's status, with copy "a" on the
// peer and copy "b" on this host. active names the active copy.
func (m *Member) AddDatabase(active string) {
	m.Status.Databases = []api.Database{{Name: "DB1", Active: active, Copies: []api.DatabaseCopy{
		{Name: "a", Addr: directory.Addr("lmtp://" + net.JoinHostPort(PeerAddr, "24"))},
		{Name: "b", Addr: directory.Addr("lmtp://" + net.JoinHostPort(Addr, "24"))},
	}}}
}

func (m *Member) serve(w http.ResponseWriter, r *http.Request) {
	var resp any = struct{}{}
	switch {
	case !m.isRunning:
		w.WriteHeader(http.StatusServiceUnavailable)
	case r.Method != http.MethodGet:
		body, _ := io.ReadAll(r.Body) // an error would show up in the golden file
		m.host.Changes = append(m.host.Changes, r.Method+" "+r.URL.Path+" "+strings.TrimSpace(string(body)))
		if strings.HasSuffix(r.URL.Path, "/tokens") {
			resp = map[string]string{"token": "token", "address": net.JoinHostPort(Addr, "8025")}
		}
	case r.URL.Path == "/v1/status":
		resp = m.Status
	case r.URL.Path == "/v1/next-hops":
		resp = api.List[api.NextHop]{Items: m.NextHops}
	case r.URL.Path == "/v1/parameters":
		resp = api.List[api.Parameter]{Items: m.Parameters}
	case r.URL.Path == "/v1/clients":
		resp = api.List[api.ClientInfo]{Items: m.Clients}
	case r.URL.Path == "/v1/members/former":
		resp = api.List[api.FormerMember]{Items: m.Former}
	}
	if err := json.NewEncoder(w).Encode(resp); err != nil {
		m.host.t.Error(err)
	}
}
