package member

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"mailraft/admin/api"
	"mailraft/fsm/command"
	"mailraft/fsm/tables"
	"mailraft/internal/directory"
	"mailraft/internal/mail"
	"mailraft/member/boundary"
	"mailraft/member/config"
	"mailraft/member/datadir"
	"mailraft/member/recovery"

	"github.com/hashicorp/go-hclog"
)

// formingCluster is a set of hosts that share a list of members and a join secret.
type formingCluster struct {
	*testBoundary
	hosts []*formingHost
}

// formingHost runs candidates and members in turn, as "mailraft serve" does under a service manager.
type formingHost struct {
	name, dir, addr, smtp, http string
	log                         io.Writer

	member atomic.Pointer[Member]
	stop   func()
}

// formingSlots limits the clusters that run at once. Hosts that are waiting for
// each other keep reconnecting, so on a busy machine, twenty clusters would spend
// all their CPU time on TLS handshakes that time out.
var formingSlots = make(chan struct{}, 4)

func newFormingCluster(t *testing.T, n int) *formingCluster {
	t.Helper()
	if testing.Short() {
		t.Skip("waits for real elections")
	}
	t.Parallel()
	formingSlots <- struct{}{}
	t.Cleanup(func() { <-formingSlots })

	c := &formingCluster{testBoundary: newFixture(t)}
	for i := range n {
		c.addHost(fmt.Sprint("m", i+1))
	}
	c.newSecret()
	c.writeConfigs(n, "")
	return c
}

func (c *formingCluster) addHost(name string) *formingHost {
	h := &formingHost{name: name, dir: c.t.TempDir(), addr: freeAddr(c.t), smtp: freeAddr(c.t), http: freeAddr(c.t), stop: func() {}}
	h.log = c.t.Output()
	c.hosts = append(c.hosts, h)
	c.t.Cleanup(func() { h.stop() })
	return h
}

func (c *formingCluster) writeFile(path, text string) {
	c.t.Helper()
	if err := errors.Join(os.WriteFile(path+".new", []byte(text), 0o600), os.Rename(path+".new", path)); err != nil {
		c.t.Fatal(err)
	}
}

func (c *formingCluster) newSecret() {
	c.writeFile(filepath.Join(c.dir, "secret"), rand.Text()+rand.Text())
}

// writeConfigs gives every host a file that lists the first n hosts, plus extra cluster settings.
func (c *formingCluster) writeConfigs(n int, extra string) {
	for _, h := range c.hosts {
		text := fmt.Sprintf("name = %q\nhostname = 'mx.example.test'\ndir = %q\nsmtp.listen = %q\nhttp.listen = %q\n",
			h.name, filepath.Join(h.dir, "data"), h.smtp, h.http)
		text += "smtp.limits.exempt-networks = ['127.0.0.0/8']\ndisk.space-min = '1MiB'\n"
		text += fmt.Sprintf("[cluster]\nlisten = %q\njoin-secret-file = %q\n%s\n", h.addr, filepath.Join(c.dir, "secret"), extra)
		for _, listed := range c.hosts[:n] {
			text += fmt.Sprintf("members.%s = %q\n", listed.name, listed.addr)
		}
		c.writeFile(filepath.Join(h.dir, "mailraft.toml"), text)
	}
}

func (c *formingCluster) config(h *formingHost) config.Config {
	c.t.Helper()
	cfg, err := config.Load(filepath.Join(h.dir, "mailraft.toml"))
	if err != nil {
		c.t.Fatal(err)
	}
	return cfg
}

func (c *formingCluster) serve(hosts ...*formingHost) {
	for _, h := range hosts {
		cfg := c.config(h)
		ctx, cancel := context.WithCancel(context.Background())
		var running sync.WaitGroup
		running.Go(func() {
			for ctx.Err() == nil {
				if err := h.runOnce(ctx, cfg); err != nil {
					c.t.Errorf("%s: %v", h.name, err)
					return
				}
			}
		})
		h.stop = func() { cancel(); running.Wait() }
	}
}

func (h *formingHost) runOnce(ctx context.Context, cfg config.Config) error {
	log := hclog.New(&hclog.LoggerOptions{Name: h.name, Level: hclog.Warn, Output: h.log})
	ctx, exit := context.WithCancel(ctx)
	defer exit()

	candidate, err := StartCandidate(cfg, log)
	if err != nil {
		return err
	}
	var restart <-chan error
	if candidate != nil {
		defer candidate.Stop()
		restart = candidate.Restart()
	} else {
		m, err := Start(cfg, log, func(err error) {
			if !errors.Is(err, datadir.ErrUnusable) {
				panic(err)
			}
			exit()
		})
		if err != nil {
			return err
		}
		defer m.Stop()
		h.member.Store(m)
		defer h.member.Store(nil)
		restart = m.Restart()
	}

	select {
	case <-restart:
	case <-ctx.Done():
	}
	return nil
}

// awaitVoters waits until the hosts are all the voters and in service, and lets
// the methods of testBoundary use them.
func (c *formingCluster) awaitVoters(hosts ...*formingHost) {
	c.t.Helper()
	c.until("the hosts are voters", func() bool {
		c.members = nil
		for _, h := range hosts {
			m := h.member.Load()
			if m == nil {
				return false
			}
			s := m.fsm.Settings()
			if len(s.Boundary.Voters) != len(hosts) || !s.IsVoter(m.id.ID) || m.isDown(m.id.ID) {
				return false
			}
			c.members = append(c.members, m)
		}
		return true
	})
	c.ready()
}

// form starts the first three hosts, and sets up their cluster for mail and quick takeovers.
func (c *formingCluster) form() {
	c.t.Helper()
	c.serve(c.hosts[:3]...)
	c.awaitVoters(c.hosts[:3]...)
	c.addMailboxes()
}

func (c *formingCluster) addMailboxes() {
	c.t.Helper()
	c.propose(command.KindConfigure, command.Configure{Set: map[string]string{"shadow-resubmit-time-span": "6s"}})
	c.propose(command.KindDatabase, command.DatabaseChange{Op: "put", Name: "DB1", Copies: []tables.Copy{{Name: "a", Addr: directory.Addr("maildir:" + c.mail())}}})
	domain := directory.Domain{Name: "example.test", Kind: directory.Accepted, AnyMailbox: true, Database: "DB1"}
	c.propose(command.KindDirectory, command.Directory{Domains: []directory.Domain{domain}})
	for _, m := range c.members {
		c.until("the member knows the domain", func() bool { return m.catchUp(c.ctx) == nil })
	}
}

// awaitReason waits until h's status says that it's waiting for the given reason.
func (c *formingCluster) awaitReason(h *formingHost, want string) {
	c.t.Helper()
	client := api.NewClient(c.config(h).Socket)
	defer client.Close()
	c.until(h.name+" says "+want, func() bool {
		err := client.Get(c.ctx, "/v1/status", nil, new(api.Status))
		return err != nil && strings.Contains(err.Error(), want)
	})
}

// awaitWarning waits until the first member's status has a warning that contains want.
func (c *formingCluster) awaitWarning(want string) {
	c.t.Helper()
	c.until("the status warns: "+want, func() bool {
		var st api.Status
		err := api.NewClient(c.any().cfg.Socket).Get(c.ctx, "/v1/status", nil, &st)
		return err == nil && slices.ContainsFunc(st.Reasons, func(w string) bool { return strings.Contains(w, want) })
	})
}

func (c *formingCluster) post(path string, body any) (change api.Change) {
	c.t.Helper()
	if err := api.NewClient(c.any().cfg.Socket).Post(c.ctx, path, nil, body, &change); err != nil {
		c.t.Fatalf("%s: %v", path, err)
	}
	return change
}

// swapDisk stops h and exchanges its data directory for the one named other,
// which is empty at first. It doesn't restart h.
func (c *formingCluster) swapDisk(h *formingHost, other string) {
	c.t.Helper()
	h.stop()
	data, other := filepath.Join(h.dir, "data"), filepath.Join(h.dir, other)
	err := errors.Join(os.MkdirAll(other, 0o700), os.Rename(data, data+".swap"), os.Rename(other, data), os.Rename(data+".swap", other))
	if err != nil {
		c.t.Fatal(err)
	}
}

func (c *formingCluster) memberID(h *formingHost) mail.MemberID {
	return datadir.Inspect(c.config(h).Dir).Member
}

func TestClusterFormsItselfWithAWitness(t *testing.T) {
	c := newFormingCluster(t, 3)
	c.writeConfigs(3, "witness = 'm1'\nname = 'relay'")
	c.serve(c.hosts[1], c.hosts[2])
	c.awaitReason(c.hosts[1], "a new one needs every expected member: m1")
	for path, want := range map[string]int{"/livez": http.StatusOK, "/readyz": http.StatusServiceUnavailable} {
		resp, err := http.Get("http://" + c.hosts[1].http + path)
		if err != nil {
			t.Fatal(err)
		}
		body, _ := io.ReadAll(resp.Body)
		resp.Body.Close()
		if resp.StatusCode != want || strings.Contains(string(body), c.hosts[0].addr) {
			t.Errorf("%s: got %s: %s", path, resp.Status, body)
		}
	}
	if err := boundary.CheckNoCluster(c.ctx, c.config(c.hosts[0])); err != nil {
		t.Errorf("a waiting host was mistaken for a member: %v", err)
	}

	c.serve(c.hosts[0])
	c.awaitVoters(c.hosts...)
	c.addMailboxes()
	c.send(10)

	s := c.any().fsm.Settings()
	for _, m := range s.Members {
		hasUsedSecret := strings.HasPrefix(m.InvitedBy, tables.JoinSecretPrefix)
		if m.Witness != (m.Name == "m1") || hasUsedSecret == (m.Name == "m2") || s.Boundary.Name != "relay" {
			t.Errorf("member of cluster %s: %+v", s.Boundary.Name, m)
		}
	}

	// Everything that the members have stored must be free of the secret.
	secret, _ := os.ReadFile(filepath.Join(c.dir, "secret"))
	for _, h := range c.hosts {
		h.stop()
		for path, text := range readTree(t, filepath.Join(h.dir, "data")) {
			if strings.Contains(text, string(secret)) {
				t.Errorf("%s contains the join secret", path)
			}
		}
	}
}

// readTree returns the contents of the regular files under dir, by path.
func readTree(t *testing.T, dir string) map[string]string {
	t.Helper()
	tree := map[string]string{}
	err := filepath.WalkDir(dir, func(path string, e fs.DirEntry, err error) error {
		if err != nil || !e.Type().IsRegular() {
			return err
		}
		text, err := os.ReadFile(path)
		tree[path] = string(text)
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	return tree
}

func TestFormationWaitsForEmptyHostsAndPermission(t *testing.T) {
	c := newFormingCluster(t, 3)
	setAside := filepath.Join(c.hosts[2].dir, "data.old")
	if err := os.Mkdir(setAside, 0o700); err != nil {
		t.Fatal(err)
	}
	c.serve(c.hosts...)
	c.awaitReason(c.hosts[0], "m3's data directory isn't empty")
	c.awaitReason(c.hosts[2], setAside)

	c.writeConfigs(3, "forbid-formation = true")
	if err := os.Remove(setAside); err != nil {
		t.Fatal(err)
	}
	c.awaitReason(c.hosts[0], "cluster.forbid-formation")

	c.writeConfigs(3, "")
	c.awaitVoters(c.hosts...)
}

func TestEmptyDiskReplacesItsMember(t *testing.T) {
	c := newFormingCluster(t, 3)
	c.form()
	c.writeConfigs(3, "forbid-formation = true")
	c.send(10)
	founder := c.hosts[0]
	old := c.memberID(founder)

	// A second host with the same name leaves the running one alone.
	clone := c.addHost(founder.name)
	c.writeConfigs(3, "forbid-formation = true")
	c.serve(clone)
	c.awaitReason(clone, "another host named m1 is running")
	clone.stop()

	c.newSecret() // takes effect without a restart
	c.swapDisk(founder, "unmounted")
	c.serve(founder)
	c.awaitVoters(c.hosts[:3]...)
	c.awaitAllContent(0, 10)
	successor := c.memberID(founder)
	if successor == old {
		t.Fatal("the empty disk kept the old member's ID")
	}

	// The old disk was merely unmounted, and comes back.
	c.swapDisk(founder, "unmounted")
	c.members = c.members[1:]
	c.serve(founder)
	c.awaitReason(founder, "the cluster has continued with another disk for m1")
	c.awaitWarning("m1: is waiting to become a member")
	archive, err := datadir.OpenArchive(c.config(founder).Dir, hclog.NewNullLogger())
	if err != nil {
		t.Fatalf("the old disk can't be salvaged: %v", err)
	}
	archive.Close()

	c.swapDisk(founder, "unmounted")
	c.serve(founder)
	c.awaitVoters(c.hosts[:3]...)
	if got := c.memberID(founder); got != successor {
		t.Errorf("m1 is %s, want the successor %s", got, successor)
	}
}

func TestEmptyDiskWaitsIfItsMemberHadTheLastCopy(t *testing.T) {
	c := newFormingCluster(t, 3)
	c.form()
	c.propose(command.KindQueue, command.QueueChange{Key: mail.EveryQueue, Suspend: true})
	m := c.submit(2, []byte("Subject: only on m3\r\n\r\n"))
	for i := range c.members {
		c.awaitAllContent(i, 1)
	}

	c.swapDisk(c.hosts[2], "unmounted")
	for _, h := range c.hosts[:2] {
		h.stop()
		if err := os.RemoveAll(filepath.Join(h.dir, "data", datadir.DirContent)); err != nil {
			t.Fatal(err)
		}
	}
	c.serve(c.hosts...)
	c.awaitReason(c.hosts[2], "no other member has the content of 1 message, including "+m.ID.String())
	c.awaitReason(c.hosts[2], "--confirm m3")
}

func TestTwoEmptyDisksWaitForARecovery(t *testing.T) {
	for name, isContentLost := range map[string]bool{"the survivor has all mail": false, "the survivor lacks a message": true} {
		t.Run(name, func(t *testing.T) {
			c := newFormingCluster(t, 3)
			c.form()
			c.propose(command.KindQueue, command.QueueChange{Key: mail.EveryQueue, Suspend: true})
			c.submit(0, []byte("Subject: queued\r\n\r\n"))
			c.awaitAllContent(2, 1)
			lost, survivor := c.hosts[:2], c.hosts[2]
			for _, h := range lost {
				c.swapDisk(h, "lost")
			}
			c.serve(lost...)
			for _, h := range lost {
				c.awaitReason(h, "which has no quorum")
			}

			survivor.stop()
			cfg := c.config(survivor)
			if isContentLost {
				if err := os.RemoveAll(cfg.Path(datadir.DirContent)); err != nil {
					t.Fatal(err)
				}
			}
			if _, err := recovery.Recover(cfg, recovery.RecoverRequest{Confirm: cfg.Cluster.Name}, hclog.NewNullLogger()); err != nil {
				t.Fatal(err)
			}
			c.serve(survivor)

			if isContentLost {
				for _, h := range lost {
					c.awaitReason(h, "may have the only copy of 1 message")
				}
				c.members = []*Member{survivor.member.Load()}
				for _, h := range lost {
					c.post("/v1/members/"+h.name+"/remove", &api.MemberRequest{Confirm: h.name})
					c.post("/v1/members/"+h.name+"/readmit", &api.ChangeRequest{})
				}
			}
			c.awaitVoters(c.hosts...)
		})
	}
}

func TestDiskOfAnotherClusterIsLeftUntouched(t *testing.T) {
	c := newFormingCluster(t, 3)
	c.form()
	h := c.hosts[2]
	c.members = c.members[:2]
	c.swapDisk(h, "own")
	cfg := c.config(h)
	if _, err := boundary.Init(cfg, cfg.Cluster.Name, nil); err != nil {
		t.Fatal(err)
	}
	before := readTree(t, cfg.Dir)

	c.serve(h)
	c.awaitReason(h, "so it was left untouched")
	c.awaitWarning("but the other members belong to cluster")
	h.stop()
	if after := readTree(t, cfg.Dir); !maps.Equal(before, after) {
		t.Errorf("the disk was changed: it now has %q", slices.Sorted(maps.Keys(after)))
	}

	// If it starts before the others, it stops once they're back.
	for _, other := range c.hosts[:2] {
		other.stop()
	}
	c.serve(h)
	c.until("the member runs", func() bool { return h.member.Load() != nil })
	c.serve(c.hosts[:2]...)
	c.awaitReason(h, "so it was left untouched")

	// The disk was the right one after all, as it is after a restore.
	id := c.memberID(h)
	for _, other := range c.hosts[:2] {
		c.swapDisk(other, "old")
	}
	c.serve(c.hosts[:2]...)
	c.awaitVoters(c.hosts...)
	if got := c.memberID(h); got != id {
		t.Errorf("m3 is %s, want %s", got, id)
	}
}

func TestHostDoesNotJoinWithAnAddressThatWasCorrected(t *testing.T) {
	c := newFormingCluster(t, 3)
	h := c.hosts[2]
	path := filepath.Join(h.dir, "mailraft.toml")
	c.writeFile(path, strings.Replace(c.config(h).Text, `m3 = "`+h.addr, `m3 = "`+freeAddr(t), 1))
	c.serve(c.hosts...)
	c.awaitReason(h, "cannot reach itself")

	c.writeConfigs(3, "")
	c.awaitReason(h, "reload or restart")
	h.stop()
	c.serve(h)
	c.awaitVoters(c.hosts...)
}

// A host that has the secret can lie about its own address, so the member checks.
func TestSecretAloneDoesNotTakeAStoppedMembersPlace(t *testing.T) {
	c := newFormingCluster(t, 3)
	c.form()
	stopped := c.hosts[2]
	id := c.memberID(stopped)
	stopped.stop()
	c.members = c.members[:2]
	c.until("the member is down", func() bool { return c.any().isDown(id) })

	thief := c.addHost(stopped.name)
	c.writeConfigs(3, "")
	c.writeFile(filepath.Join(thief.dir, "mailraft.toml"), strings.ReplaceAll(c.config(thief).Text, stopped.addr, thief.addr))
	c.serve(thief)
	c.awaitReason(thief, "cannot connect back to m3 at "+stopped.addr)
}

func TestRemovedNameIsBarredUntilReadmitted(t *testing.T) {
	c := newFormingCluster(t, 3)
	c.form()
	extra := c.addHost("m4")
	c.writeConfigs(3, "")
	c.serve(extra)
	c.awaitReason(extra, "cluster.members doesn't list m4")
	c.writeConfigs(4, "")
	c.awaitVoters(c.hosts...)
	c.send(10)
	old := c.memberID(extra)

	c.writeConfigs(3, "")
	c.awaitWarning("m4: is a voter, but isn't in cluster.members")
	c.writeConfigs(4, "")
	if change := c.post("/v1/members/m4/remove", &api.MemberRequest{}); !strings.Contains(fmt.Sprint(change.Warnings), "revoke-secret") {
		t.Errorf("got warnings %q, want the advice to replace the join secret", change.Warnings)
	}
	c.awaitReason(extra, "mailraft boundary readmit m4")
	c.awaitVoters(c.hosts[:3]...)

	c.swapDisk(extra, "removed")
	c.serve(extra)
	c.awaitReason(extra, "mailraft boundary readmit m4")

	c.swapDisk(extra, "removed")
	c.serve(extra)
	c.post("/v1/members/m4/readmit", &api.ChangeRequest{})
	c.awaitVoters(c.hosts...)
	archive, err := datadir.OpenArchive(filepath.Join(extra.dir, "data", "removed-"+old.String()), hclog.NewNullLogger())
	if err != nil {
		t.Fatalf("the old data wasn't kept: %v", err)
	}
	archive.Close()
}

func TestRevokedSecretAdmitsNobody(t *testing.T) {
	c := newFormingCluster(t, 4)
	c.writeConfigs(3, "")
	c.form()
	c.post("/v1/join-secret/revoke", &api.ChangeRequest{})
	c.awaitWarning("was revoked")

	c.writeConfigs(4, "")
	c.serve(c.hosts[3])
	c.awaitReason(c.hosts[3], "the join secret was revoked")
	c.newSecret()
	c.awaitVoters(c.hosts...)
}
