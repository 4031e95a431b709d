//go:build e2e

package e2e

import (
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"mailraft/admin/api"
	"mailraft/internal/mail"
	"mailraft/member/config"
	"mailraft/member/datadir"

	"github.com/hashicorp/go-hclog"
)

// startGuide creates a cluster on three of n hosts, configured to take over a
// failed member's messages within a few seconds.
func startGuide(t *testing.T, n int) (*guide, *hosts) {
	t.Helper()
	net := newHosts(t, n)
	g := readGuide(t, startSlowMailboxServer(t).addr)
	g.install(3)
	g.at.sh("mailraft config set shadow-resubmit-time-span=5s shadow-heartbeat-frequency=1s")
	return g, net
}

// This test runs the procedures in docs/queue/members.md and
// docs/queue/recovery.md for drained, partitioned, moved and
// rolled-back members.
func TestOperateMembers(t *testing.T) {
	t.Parallel()
	if !runInNamespace(t) {
		return
	}
	g, net := startGuide(t, 4)
	m1, m2, m3 := g.hosts[0], g.hosts[1], g.hosts[2]

	g.play("Take a member out for maintenance", map[string]string{"until m2 is drained": "drained"})
	old := m2.image
	retry(t, g.checkHealthy)

	for _, other := range []int{0, 2} {
		net.cut(1, other)
		net.cut(other, 1)
	}
	g.play("Troubleshoot a network partition", map[string]string{"lists unreachable members": "m2: no response for"})
	for _, other := range []int{0, 2} {
		net.heal(1, other)
		net.heal(other, 1)
	}
	retry(t, g.checkHealthy)

	m2.awaitRecordedProgress()
	m2.stopService()
	m2.replaceDisk(old)
	g.play("Restore a member from a disk image", map[string]string{"shows that m2 does not vote until it has caught up": "m2: will not vote until it has caught up"})
	retry(t, g.checkHealthy)

	m2.addAddress(net, "10.77.1.3")
	g.play("Change a member's IP address", map[string]string{"shows the new address": `10\.77\.1\.3:8025`})
	peers := []string{}
	for i := range 3 {
		peers = append(peers, fmt.Sprintf(`"10.77.%d.4:8025"`, i))
	}
	for i, h := range g.hosts {
		h.addAddress(net, fmt.Sprintf("10.77.%d.4", i))
		h.editConfig("[cluster]\n", "[cluster]\npeers = ["+strings.Join(peers, ", ")+"]\n")
	}
	g.play("Change every member's IP address at once", map[string]string{"shows the new addresses": `(?s)10\.77\.0\.4:8025.*10\.77\.1\.4:8025.*10\.77\.2\.4:8025`})
	retry(t, g.checkHealthy)

	images := g.copyDisksInTurn()
	for i, h := range g.hosts {
		h.stopService()
		h.replaceDisk(images[i])
	}
	g.play("Restore all members from disk images", map[string]string{"shows the period in which mail may have been lost": "mail accepted between .* may be missing"})
	retry(t, g.checkHealthy)

	playFullDisk(m1)
	playWrongCertificate(m3)
	retry(t, g.checkHealthy)

	g.newHost(3)
	g.hosts[3].copyMember(m2)
	g.hosts[3].launch()
	g.hosts[3].awaitRejection()
	g.play("Stop a clone of a member", map[string]string{"shows the clone's address": `a clone of this member at 10\.77\.3\.2 was rejected`})
}

// copyDisksInTurn returns a disk image of each running member. It retakes each
// image until its state shows that the members copied earlier have advanced
// past their own images. Otherwise they couldn't detect the rollback.
func (g *guide) copyDisksInTurn() (images []string) {
	g.at.t.Helper()
	ends := map[mail.MemberID]uint64{} // the last log index in the image of each member
	for _, h := range g.hosts {
		retry(h.t, func() error {
			image := h.copyRunningDisk()
			dir := h.openImage(image)
			defer dir.Close()
			for id, end := range ends {
				if m := dir.FSM.Settings().Member(id); m.Commit <= end {
					return fmt.Errorf("host %d recorded entry %d for %s, whose image ends at %d", h.i, m.Commit, m.Name, end)
				}
			}
			end, err := dir.Log.LastIndex()
			images, ends[dir.Identity.ID] = append(images, image), end
			return err
		})
	}
	return images
}

// openImage opens a copy of one of this host's disk images, leaving the
// original unchanged.
func (h *guideHost) openImage(image string) *datadir.Offline {
	h.t.Helper()
	c, err := config.Load(h.configFile())
	if err != nil {
		h.t.Fatal(err)
	}
	c.Dir = filepath.Join(h.t.TempDir(), "lib")
	runCommand(h.t, "cp", "-a", image, c.Dir)
	dir, err := datadir.OpenOffline(&c, hclog.NewNullLogger(), func(err error) { h.t.Error(err) })
	if err != nil {
		h.t.Fatal(err)
	}
	return dir
}

// copyMember turns h into a clone of m by copying its configuration and disk.
func (h *guideHost) copyMember(m *guideHost) {
	h.t.Helper()
	text, err := os.ReadFile(m.configFile())
	if err != nil {
		h.t.Fatal(err)
	}
	own := h.clusterAddr()
	h.writeConfig(strings.NewReplacer(m.dir, h.dir, m.clusterAddr(), own, hostAddr(m.i), hostAddr(h.i)).Replace(string(text)))
	h.replaceDisk(m.copyRunningDisk())
}

// playFullDisk runs the procedure for a member that defers mail because it's
// out of disk space.
func playFullDisk(h *guideHost) {
	h.t.Helper()
	h.editConfig("[cluster]\n", "[disk]\nspace-min = \"1000000GiB\"\nspace-medium = \"1000000GiB\"\n[cluster]\n")
	h.runLine("systemctl restart mailraft", "")
	h.runLine("mailraft status", "disk: .* bytes are free")
	h.play("Free disk space", nil)
	h.editConfig("[disk]\nspace-min = \"1000000GiB\"\nspace-medium = \"1000000GiB\"\n", "")
	h.runLine("systemctl restart mailraft", "")
}

// playWrongCertificate runs the procedure for a configuration that refers to a
// missing certificate.
func playWrongCertificate(h *guideHost) {
	h.t.Helper()
	const heading, wrong = "Fix an invalid configuration or certificate", "tls-cert = \"/missing.pem\"\ntls-key = \"/missing.key\"\n"
	h.editConfig("[smtp]\n", "[smtp]\n"+wrong)
	check, _, _ := strings.Cut(h.Section(heading)[0], "\n")
	if out, err := h.try(check); err == nil || !strings.Contains(out, "/missing.pem") {
		h.t.Errorf("the invalid certificate was not detected: %v\n%s", err, out)
	}
	h.editConfig(wrong, "")
	h.run(strings.Join(h.Section(heading), ""), nil)
}

// This test runs the procedures in docs/queue/members.md and
// docs/queue/recovery.md for removed, lost and recovered members.
func TestOperateLostMembers(t *testing.T) {
	t.Parallel()
	if !runInNamespace(t) {
		return
	}
	g, _ := startGuide(t, 3)
	m1, m2, m3 := g.hosts[0], g.hosts[1], g.hosts[2]

	m3.stopService()
	retry(t, func() error {
		_, err := m1.try("mailraft boundary remove m3 --dead --dry-run")
		return err
	})
	m1.run(g.Section("Remove a member")[1], nil)
	m3.emptyDisk()
	g.roles["on the new host"] = m3
	g.play("Add a member", map[string]string{"until it is a voter": `m3 +up +(voter|leader)`})
	retry(t, g.checkHealthy)

	for _, h := range g.hosts {
		h.stopService()
	}
	g.at = m3
	g.play("Recover from permanent loss of quorum", nil)
	for _, h := range []*guideHost{m1, m2} { // they were not lost
		h.startService()
		h.runLine("mailraft status", "waiting for an administrator: the cluster was recovered on m3 without this member")
	}
	undo := g.Section("Undo a recovery")
	m3.run(undo[0], nil)
	g.at = m1
	m1.run(undo[1], nil)
	m2.run(undo[1], nil)
	m1.runLine("mailraft status", "accepted +Yes") // without a quorum, m3 would make them wait again
	m3.launch()                                    // it may be rejected before it's ready
	m3.awaitRejection()
	m1.runLine("mailraft status", "m3: rejected")
	g.subject = "m3"
	g.play("Replace a failed member", nil)
	retry(t, g.checkHealthy)
	m3.run(strings.Join(g.Section("Salvage mail from an old data directory"), ""), nil)

	m2.mayBeRejected = true
	m1.run(g.Section("Remove a member")[0], nil)
	retry(t, func() error {
		if out := m1.sh("mailraft boundary members -o id | wc -l"); strings.TrimSpace(out) != "2" {
			return fmt.Errorf("%s members", out)
		}
		return nil
	})
}

// awaitRecordedProgress waits until the replicated state shows that this member
// has advanced past its latest disk image. Until then, the other members can't
// tell that the image is stale. The leader records each member's progress in
// the entry it writes every second, so waiting for a few more entries is
// enough.
func (h *guideHost) awaitRecordedProgress() {
	h.t.Helper()
	readCommitIndex := func() uint64 {
		var status api.Status
		out, _ := h.try("mailraft status -o json")
		if err := json.Unmarshal([]byte(out), &status); err != nil {
			h.t.Fatalf("%v: %s", err, out)
		}
		return status.Member.CommitIndex
	}
	want := readCommitIndex() + 5
	retry(h.t, func() error {
		if got := readCommitIndex(); got < want {
			return fmt.Errorf("the commit index is %d, want %d", got, want)
		}
		return nil
	})
}
