package admission

import (
	"bytes"
	"context"
	"crypto/tls"
	"encoding/binary"
	"flag"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"text/template"
	"time"

	"mailraft/internal/await"
	"mailraft/mailhost/hostconfig"

	"github.com/hashicorp/go-hclog"
)

// This file runs HAProxy with the configuration that we install. The member and
// Dovecot are fakes, so that a test can decide when logins finish.

var haproxyCommand = flag.String("haproxy", "haproxy", "command that runs HAProxy, with arguments separated by spaces")

const (
	publicAddr, oldAddr, newAddr = "127.0.0.10", "127.0.0.11", "127.0.0.12"
	remoteClient, localClient    = "127.0.0.20", "127.0.0.1"
)

// A site is a one-core pair, in which copy a is active until failOver.
type site struct {
	t         *testing.T
	dir       string
	ports     []int // stand for IMAP and POP3
	agent     *http.Server
	tls       *tls.Config
	failedAt  atomic.Pointer[time.Time] // when copy b became active; nil while a is
	ignored   atomic.Int64              // polls for copy b that got no reply
	isSilent  atomic.Bool               // the agent accepts requests, but doesn't reply
	extraLoad atomic.Int64              // logins that entered through the other proxy

	mu       sync.Mutex
	admitted []string // names of the clients that have reached the server, in order
	waiting  int      // clients that have logged in, and have no session yet
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func listen(t *testing.T, addr string) (net.Listener, int) {
	listener, err := net.Listen("tcp", net.JoinHostPort(addr, "0"))
	must(t, err)
	t.Cleanup(func() { listener.Close() })
	return listener, listener.Addr().(*net.TCPAddr).Port
}

func startSite(t *testing.T) *site {
	command := strings.Fields(*haproxyCommand)
	if _, err := exec.LookPath(command[0]); err != nil || testing.Short() {
		t.Skip("this test needs HAProxy")
	}
	t.Parallel()

	dir, err := os.MkdirTemp("", "admission") // socket paths must be short
	must(t, err)
	t.Cleanup(func() { os.RemoveAll(dir) })
	donor := httptest.NewTLSServer(nil)
	donor.Close()
	s := &site{t: t, dir: dir, tls: &tls.Config{Certificates: donor.TLS.Certificates}}

	for range 2 {
		listener, port := listen(t, newAddr)
		s.ports = append(s.ports, port)
		go func() {
			for conn, err := listener.Accept(); err == nil; conn, err = listener.Accept() {
				go s.serveClient(conn)
			}
		}()
	}
	member, memberPort := listen(t, oldAddr)
	go http.Serve(member, http.HandlerFunc(func(w http.ResponseWriter, req *http.Request) {
		switch failedAt := s.failedAt.Load(); {
		case strings.HasSuffix(req.URL.Path, "/b") == (failedAt != nil):
		case failedAt != nil && time.Since(*failedAt) < 2*time.Second:
			w.WriteHeader(http.StatusNotFound) // like a member, so that held connections move on
		default:
			w.WriteHeader(http.StatusConflict)
		}
	}))
	s.startAgent()

	var log bytes.Buffer
	cmd := exec.Command(command[0], append(command[1:], "-db", "-f", s.writeConfig(memberPort))...)
	cmd.Stdout, cmd.Stderr = &log, &log
	must(t, cmd.Start())
	t.Cleanup(func() {
		_ = cmd.Process.Kill()
		if _ = cmd.Wait(); t.Failed() {
			t.Logf("HAProxy:\n%s", &log)
		}
	})

	s.await("the passive server has a limit", func() bool { return s.readStat("b", "slim") == fmt.Sprint(windowPerCore) })
	s.await("the active server has none", func() bool { return s.readStat("a", "slim") == fmt.Sprint(unlimited) })
	return s
}

func (s *site) startAgent() {
	measure := func(context.Context) (Load, error) {
		s.mu.Lock()
		defer s.mu.Unlock()
		return Load{Waiting: s.waiting + int(s.extraLoad.Load()), Cores: 1}, nil
	}
	agent := Agent{"a": {Measure: measure, Logger: hclog.NewNullLogger()}, "b": {Measure: measure, Logger: hclog.NewNullLogger()}}

	s.agent = &http.Server{Handler: http.HandlerFunc(func(w http.ResponseWriter, req *http.Request) {
		if s.isSilent.Load() {
			if req.URL.Path == "/b" {
				s.ignored.Add(1)
			}
			<-s.t.Context().Done()
		}
		agent.ServeHTTP(w, req)
	})}
	listener, err := net.Listen("unix", filepath.Join(s.dir, "agent"))
	must(s.t, err)
	go s.agent.Serve(listener)
	s.t.Cleanup(func() { s.agent.Close() })
}

// writeConfig renders the installer's template, and only changes what would
// collide with other programs or require root.
func (s *site) writeConfig(memberPort int) (path string) {
	functions := template.FuncMap{"isIPv6": func(string) bool { return false }, "bracket": func(addr string) string { return addr }}
	config, err := template.New("haproxy.cfg").Funcs(functions).ParseFiles("../install/files/haproxy.cfg")
	must(s.t, err)

	type fields = map[string]any
	var text strings.Builder
	must(s.t, config.Execute(&text, fields{
		"Ports":    []fields{{"Port": s.ports[0], "Addresses": []string{publicAddr}}, {"Port": s.ports[1], "Addresses": []string{publicAddr}}},
		"Database": fields{"Name": "DB1"},
		"Servers":  hostconfig.Servers{{Copy: "a", Addr: oldAddr}, {Copy: "b", Addr: newAddr}},
		"Firewall": fields{"ListWitnesses": []string{}},
		"MovedBy":  0,
		"HTTPPort": memberPort,
	}))

	reserved, checkPort := listen(s.t, "127.0.0.1")
	reserved.Close()
	edits := strings.NewReplacer(
		"user haproxy", "maxconn 400", "group haproxy", "", "8124", fmt.Sprint(checkPort),
		hostconfig.ProxySocket, filepath.Join(s.dir, "stats"), hostconfig.AdmissionSocket, filepath.Join(s.dir, "agent"))
	path = filepath.Join(s.dir, "haproxy.cfg")
	must(s.t, os.WriteFile(path, []byte(edits.Replace(text.String())), 0o600))
	return path
}

// serveClient reads a PROXY header, a TLS handshake and the client's name. A
// name that starts with "login" waits for a session until the test ends.
func (s *site) serveClient(conn net.Conn) {
	defer conn.Close()
	var header [16]byte
	_, _ = io.ReadFull(conn, header[:]) // an error makes the handshake fail
	_, _ = io.CopyN(io.Discard, conn, int64(binary.BigEndian.Uint16(header[14:])))

	name := "abandoned"
	_, _ = fmt.Fscanln(tls.Server(conn, s.tls), &name)
	s.mu.Lock()
	s.admitted = append(s.admitted, name)
	if strings.HasPrefix(name, "login") {
		s.waiting++
	}
	s.mu.Unlock()
	<-s.t.Context().Done()
}

// connect starts count clients, alternating between the ports.
func (s *site) connect(count int, source, name string) (conns []net.Conn) {
	dialer := net.Dialer{LocalAddr: &net.TCPAddr{IP: net.ParseIP(source)}}
	for n := range count {
		conn, err := dialer.Dial("tcp", fmt.Sprint(publicAddr, ":", s.ports[n%2]))
		must(s.t, err)
		s.t.Cleanup(func() { conn.Close() })
		go fmt.Fprintln(tls.Client(conn, &tls.Config{InsecureSkipVerify: true}), name)
		conns = append(conns, conn)
	}
	return conns
}

// readStat returns a column of "show stat" for a row in the users section.
func (s *site) readStat(row, column string) string {
	conn, err := net.Dial("unix", filepath.Join(s.dir, "stats"))
	if err != nil {
		return ""
	}
	defer conn.Close()
	fmt.Fprintln(conn, "show stat")
	stats, _ := io.ReadAll(conn)

	lines := strings.Split(string(stats), "\n")
	for _, line := range lines {
		if strings.HasPrefix(line, "users,"+row+",") {
			return strings.Split(line, ",")[slices.Index(strings.Split(lines[0], ","), column)]
		}
	}
	return ""
}

func (s *site) await(what string, isDone func() bool) {
	s.t.Helper()
	for deadline := time.Now().Add(time.Minute); !isDone(); time.Sleep(20 * time.Millisecond) {
		if time.Now().After(deadline) {
			s.t.Fatalf("timed out waiting until %s; %s queued, admitted: %v", what, s.readStat("BACKEND", "qcur"), s.listAdmitted())
		}
	}
}

func (s *site) awaitQueued(want int) {
	s.t.Helper()
	s.await(fmt.Sprint(want, " clients are queued"), func() bool { return s.readStat("BACKEND", "qcur") == fmt.Sprint(want) })
}

func (s *site) listAdmitted() []string {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.Clone(s.admitted)
}

func (s *site) awaitAdmitted(want int) []string {
	s.t.Helper()
	s.await(fmt.Sprint(want, " clients are admitted"), func() bool { return len(s.listAdmitted()) >= want })
	return s.listAdmitted()
}

// failOver activates copy b. The other proxy has already filled its window, and
// keeps it full, with logins finishing, until stop is called.
func (s *site) failOver() (stop func()) {
	s.extraLoad.Store(1000)
	ctx, cancel := context.WithCancel(s.t.Context())
	var running sync.WaitGroup
	running.Go(func() {
		for await.Sleep(ctx, pollInterval) {
			s.extraLoad.Add(-1)
		}
	})
	now := time.Now()
	s.failedAt.Store(&now)
	return func() { cancel(); running.Wait() }
}

// closeAdmission fails over, and leaves one client connected and no room for more.
func (s *site) closeAdmission() (stop func()) {
	stop = s.failOver()
	s.await("the limit is at its minimum", func() bool { return s.readStat("b", "slim") == "1" && s.readStat("a", "status") == "DOWN" })
	s.connect(1, remoteClient, "idle")
	s.awaitAdmitted(1)
	return stop
}

func TestHAProxyLimitsTheConnectionsThatItHeld(t *testing.T) {
	s := startSite(t)
	s.connect(100, remoteClient, "login") // nothing listens at oldAddr
	s.await("all clients are retrying", func() bool { return s.readStat("BACKEND", "scur") == "100" })

	s.failOver()
	s.await("the others are queued", func() bool {
		admitted := len(s.listAdmitted())
		return admitted <= windowPerCore && s.readStat("BACKEND", "qcur") == fmt.Sprint(100-admitted)
	})
}

func TestHAProxyAdmitsNewestFirst(t *testing.T) {
	s := startSite(t)
	stop := s.closeAdmission()
	for n, name := range []string{"login-old", "login-middle", "login-new"} {
		s.connect(50, remoteClient, name)
		s.awaitQueued(50 * (n + 1))
		time.Sleep(time.Second) // priorities are in whole seconds
	}
	for _, conn := range s.connect(5, remoteClient, "login-impatient") {
		time.AfterFunc(100*time.Millisecond, func() { conn.Close() })
	}
	time.Sleep(time.Second)
	s.awaitQueued(150)

	stop()
	s.extraLoad.Store(0)
	for _, name := range s.awaitAdmitted(1 + windowPerCore)[1 : 1+windowPerCore] {
		if name != "login-new" {
			t.Errorf("%s was admitted before the newest clients", name)
		}
	}
}

func TestHAProxyDoesNotCountIdleConnections(t *testing.T) {
	s := startSite(t)
	stop := s.closeAdmission()
	s.connect(100, remoteClient, "idle")
	s.awaitQueued(100)

	stop()
	s.extraLoad.Store(0)
	s.awaitAdmitted(101)
	s.await("the whole window is free", func() bool { return s.readStat("b", "slim") == fmt.Sprint(101+windowPerCore) })
}

func TestHAProxyDoesNotQueueLocalClients(t *testing.T) {
	s := startSite(t)
	s.closeAdmission()
	s.connect(1, localClient, "probe") // at the limit, but without a queue
	s.awaitAdmitted(2)

	s.connect(10, remoteClient, "login")
	s.awaitQueued(10)
	probe := s.connect(1, localClient, "probe")[0]
	if got := s.awaitAdmitted(3); !slices.Equal(got, []string{"idle", "probe", "probe"}) {
		t.Errorf("admitted %v", got)
	}

	// Such a session must end with the next failover, like any other.
	s.failedAt.Store(nil)
	must(t, probe.SetDeadline(time.Now().Add(time.Minute)))
	if _, err := io.Copy(io.Discard, probe); os.IsTimeout(err) {
		t.Error("a local client is still connected to the passive server")
	}
}

func TestHAProxyLiftsTheLimitWithoutTheAgent(t *testing.T) {
	for name, fail := range map[string]func(*site){
		"dead":   func(s *site) { s.agent.Close() },
		"silent": func(s *site) { s.isSilent.Store(true) },
	} {
		t.Run(name, func(t *testing.T) {
			s := startSite(t)
			s.closeAdmission()
			s.connect(300, remoteClient, "login") // more than HAProxy dequeues at a time
			s.awaitQueued(300)

			fail(s)
			if s.awaitQueued(0); s.ignored.Load() > 1 {
				t.Errorf("it took %d timeouts to empty the queue", s.ignored.Load())
			}
			s.awaitAdmitted(301)
		})
	}
}
