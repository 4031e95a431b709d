package member

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"mailraft/admin/api"
	"mailraft/member/datadir"
)

// editConfig replaces the first occurrence of old in each host's file, even an invalid
// one. If old is empty, it adds new at the top.
func (c *formingCluster) editConfig(old, new string, hosts ...*formingHost) {
	c.t.Helper()
	for _, h := range hosts {
		path := filepath.Join(h.dir, "mailraft.toml")
		text, err := os.ReadFile(path)
		if err != nil {
			c.t.Fatal(err)
		}
		c.writeFile(path, strings.Replace(string(text), old, new, 1))
	}
}

const misspelledSetting = "log-levle = 'debug'\n"

func TestInvalidFileDoesNotBringBackAnOldList(t *testing.T) {
	c := newFormingCluster(t, 4)
	members, extra := c.hosts[:3], c.hosts[3]
	c.serve(c.hosts...)
	c.awaitVoters(c.hosts...)
	c.swapDisk(extra, "lost")

	c.editConfig("members.m4", "# members.m4", members...)
	c.editConfig("", misspelledSetting, members...)
	c.serve(extra)
	c.awaitReason(extra, "admits nobody, because its configuration file is invalid")

	c.writeConfigs(4, "")
	c.awaitVoters(c.hosts...)
}

func TestInvalidFileDoesNotAllowFormation(t *testing.T) {
	c := newFormingCluster(t, 3)
	c.serve(c.hosts[2])
	c.editConfig("[cluster]\n", misspelledSetting+"[cluster]\nforbid-formation = true\n", c.hosts[2])
	c.serve(c.hosts[:2]...)
	c.awaitReason(c.hosts[0], "its configuration file is invalid")

	c.writeConfigs(3, "")
	c.awaitVoters(c.hosts...)
}

func TestFilesMustAgreeOnTheWitness(t *testing.T) {
	c := newFormingCluster(t, 4)
	c.writeConfigs(3, "")
	c.form()
	c.writeConfigs(4, "")
	extra := c.hosts[3]
	c.editConfig("[cluster]\n", "[cluster]\nwitness = 'm4'\n", extra)
	c.serve(extra)
	c.awaitReason(extra, "disagree about whether it's the witness")

	c.writeConfigs(4, "witness = 'm3'")
	c.awaitVoters(c.hosts...)
	c.awaitWarning("m3: is a full member, although its cluster.witness names it")
}

func TestMembersKeepTheirNamesIfTheListIsRespelled(t *testing.T) {
	c := newFormingCluster(t, 3)
	c.form()
	c.editConfig("members.m", "members.M", c.hosts...)
	first := c.hosts[0]
	first.stop()
	c.serve(first)
	c.awaitVoters(c.hosts...)

	cfg := c.config(first)
	if err := datadir.CheckStartup(&cfg); err != nil || cfg.Name != "M1" {
		t.Errorf("the file names it %s: %v", cfg.Name, err)
	}
	if got := first.member.Load().localReport().Name; got != "m1" {
		t.Errorf("its status names it %s", got)
	}
}

// newRespelledCluster forms a cluster, and then renames m4 to entry in its files.
func newRespelledCluster(t *testing.T, entry string) (*formingCluster, *formingHost) {
	c := newFormingCluster(t, 4)
	h := c.hosts[3]
	c.serve(c.hosts...)
	c.awaitVoters(c.hosts...)
	c.addMailboxes()
	c.editConfig("members.m4 ", fmt.Sprintf("members.%q ", entry), c.hosts...)
	c.editConfig(`name = "m4"`, fmt.Sprintf("name = %q", entry), h)
	return c, h
}

func TestRemovedMemberStaysOutIfTheListIsRespelled(t *testing.T) {
	c, h := newRespelledCluster(t, "m4.example.org")
	c.post("/v1/members/m4/remove", &api.MemberRequest{})
	c.awaitReason(h, "mailraft boundary readmit m4")

	c.swapDisk(h, "empty")
	c.serve(h)
	c.awaitReason(h, "mailraft boundary readmit m4")

	c.post("/v1/members/m4/readmit", &api.ChangeRequest{})
	c.awaitVoters(c.hosts...)
}

func TestEmptyDiskReplacesItsMemberIfTheListIsRespelled(t *testing.T) {
	c, h := newRespelledCluster(t, "m4.")
	old := c.memberID(h)
	c.swapDisk(h, "lost")
	c.serve(h)
	c.awaitVoters(c.hosts...)

	v := c.hosts[0].member.Load().fsm.View()
	defer v.Close()
	if former, _ := v.FormerMember(old); former.Successor != c.memberID(h) || h.member.Load().id.Name != "m4" {
		t.Errorf("got %+v, and a new member named %s", former, h.member.Load().id.Name)
	}
}

func TestPlannedRemovalRaisesNoNotice(t *testing.T) {
	c := newFormingCluster(t, 4)
	c.serve(c.hosts...)
	c.awaitVoters(c.hosts...)
	c.post("/v1/members/m4/remove", &api.MemberRequest{})
	c.awaitReason(c.hosts[3], "mailraft boundary readmit m4")
	c.awaitVoters(c.hosts[:3]...)

	// Once this is reported, the leader has also surveyed the removed host.
	c.writeConfigs(4, "witness = 'm3'")
	c.awaitWarning("m3: is a full member")
	for _, m := range c.members {
		if notices := m.localReport().Notices; slices.ContainsFunc(notices, func(n api.Notice) bool { return n.Name == "m4" }) {
			t.Errorf("%s reports %+v", m.id.Name, notices)
		}
	}
}

// declareDatabase gives h a settings file with one domain, whose database is at address.
func (c *formingCluster) declareDatabase(h *formingHost, address, policy string) {
	path := filepath.Join(h.dir, "settings.json")
	c.writeFile(path, fmt.Sprintf(`{"databases": [{"name": "DB1", "copies": [{"name": "a", "address": %q}]}],
		"domains": [{"name": "example.test", "kind": "accepted", "database": "DB1", %q: true}]}`, address, policy))
	c.editConfig("", fmt.Sprintf("settings-file = %q\n", path), h)
}

func TestFounderDoesNotImposeItsSettingsFile(t *testing.T) {
	c := newFormingCluster(t, 3)
	right := "maildir:" + c.mail()
	for i, address := range []string{right + ".old", right, right} {
		c.declareDatabase(c.hosts[i], address, "any_mailbox")
	}
	c.serve(c.hosts...)
	c.awaitVoters(c.hosts...)

	c.until("a file is applied", func() bool { return !c.any().fsm.Settings().Boundary.AwaitsSettings })
	v := c.any().fsm.View()
	defer v.Close()
	if d, _ := v.Database("DB1"); string(d.Copies[0].Addr) != right {
		t.Errorf("the cluster delivers to %s", d.Copies[0].Addr)
	}
}

func TestNewClusterExplainsAFailedVerifyTest(t *testing.T) {
	h := newDeclaredBoundary(t, 1)
	h.declare(fmt.Sprintf(`{"domains": [{"name": "a.test", "kind": "relay", "next_hop": "smtp://%s", "verify": true}]}`, freeAddr(t)), 0)
	h.awaitSettingsProblem(0, "this new cluster accepts no mail")
	h.awaitSettingsProblem(0, "turn verify off")
	h.members[0].faults.Update() // the file was missing at startup

	client := api.NewClient(h.configs[0].Socket)
	defer client.Close()
	var st api.Status
	if err := client.Get(h.ctx, "/v1/status", nil, &st); err != nil {
		t.Fatal(err)
	}
	advice := fmt.Sprint(st.Actions)
	if !strings.Contains(advice, "directory import --dry-run") || strings.Contains(advice, "mailraft status") {
		t.Errorf("got advice %s", advice)
	}
}
