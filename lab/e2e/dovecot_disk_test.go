//go:build e2e

package e2e

import (
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// The passive server runs out of disk space or inodes while users are active.
// "mailraft status" must report this, and replication must catch up
// automatically once space is freed.
func TestDovecotSyncReportsAFullDisk(t *testing.T) {
	t.Parallel()
	if !runInNamespace(t) {
		return
	}
	runCommand(t, "ip", "link", "set", "lo", "up")

	for format, c := range map[string]struct{ fill, remedy string }{
		"maildir": {fill: `i=0; while true >"$0/$i"; do i=$((i + 1)); done`, remedy: "free up inodes"},
		"mdbox":   {fill: `! cat /dev/zero >"$0/zeros"`, remedy: "free up space"},
	} {
		t.Run(format, func(t *testing.T) {
			t.Parallel()
			p := startRandomPair(t, format, rand.New(rand.NewPCG(1, 1)))
			disk := p.moveToSmallDisk(1)
			p.settle()

			ballast := filepath.Join(disk, "ballast")
			runCommand(t, "mkdir", ballast)
			runCommand(t, "sh", "-c", c.fill, ballast)
			p.work()
			host, _ := os.Hostname()
			want := fmt.Sprintf("disk %s on the passive server %s is full; %s to resume replication", disk, host, c.remedy)
			p.eventually("the status names the full disk", func() error {
				out, _ := p.CLIOn(p.ctx, p.Members[0], "status") // its exit code depends on the health
				if !strings.Contains(strings.Join(strings.Fields(out), " "), want) {
					return fmt.Errorf("want %q:\n%s", want, out)
				}
				return nil
			})
			p.work()

			runCommand(t, "rm", "-r", ballast)
			if recovered := p.settle(); recovered > 0 {
				t.Error("the full disk required manual intervention")
			}
			p.audit()
		})
	}
}

// moveToSmallDisk moves a server's mail to its own small filesystem and returns
// the mount point.
func (p *randomPair) moveToSmallDisk(server int) string {
	dir := filepath.Join(p.servers[server].dir, "mail")
	p.service.kill()
	p.stop(server)

	const move = `mv "$0" "$0.old"; mkdir "$0"; mount -t tmpfs -o size=80m,nr_inodes=2000 tmpfs "$0"; cp -a "$0.old/." "$0"`
	runCommand(p.t, "sh", "-ec", move, dir)
	p.t.Cleanup(func() { runCommand(p.t, "umount", "--lazy", dir) })

	p.start(server)
	return dir
}
