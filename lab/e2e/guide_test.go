//go:build e2e

package e2e

import (
	"cmp"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"mailraft/lab/internal/page"
)

// guide runs the commands from the documentation on simulated hosts. It changes
// only names, addresses and paths, and emulates systemctl.
type guide struct {
	*page.Page
	t       *testing.T
	token   string // the latest token printed by a command
	hosts   []*guideHost
	at      *guideHost            // default host for commands that can run on any member
	roles   map[string]*guideHost // hosts that the guide refers to by role
	subject string                // the member that stands in for the guide's m2
}

func readGuide(t *testing.T, mailboxServer string) *guide {
	t.Helper()
	g := &guide{t: t, Page: page.Read(t, "queue/install", "queue/recovery", "queue/members", "queue/upgrades", "queue/disk-space").Replace(
		"mbx1.example.org:24", mailboxServer, "192.0.2.11", hostAddr(0), "192.0.2.12", hostAddr(1))}
	for i := range 3 {
		g.newHost(i)
	}
	g.roles, g.subject = map[string]*guideHost{}, "m2"
	return g
}

// play runs all the commands in a section. See run for the meaning of results.
func (g *guide) play(heading string, results map[string]string) string {
	g.t.Helper()
	began := time.Now()
	out := g.at.run(strings.ReplaceAll(strings.Join(g.Section(heading), ""), "m2", g.subject), results)
	g.t.Logf("%s: %s", heading, time.Since(began).Round(time.Millisecond))
	return out
}

// guideHost is a simulated host with its own directories.
type guideHost struct {
	*guide
	i             int
	dir           string
	service       *exec.Cmd
	image         string // copy of the data directory, taken when the service last stopped
	killed        *exec.Cmd
	mayBeRejected bool // the service may exit because other members reject its data
}

func (g *guide) newHost(i int) *guideHost {
	g.t.Helper()
	h := &guideHost{guide: g, i: i, dir: g.t.TempDir()}
	g.hosts = append(g.hosts, h)
	g.at = cmp.Or(g.at, h)
	for _, d := range []string{"etc", "lib"} {
		if err := os.Mkdir(filepath.Join(h.dir, d), 0o700); err != nil {
			g.t.Fatal(err)
		}
	}
	packaged, err := os.ReadFile("../../deploy/packaging/mailraft.toml")
	if err != nil {
		g.t.Fatal(err)
	}
	h.writeConfig(string(packaged))
	// All hosts in this test have the same hostname, which "boundary init" would
	// otherwise use.
	h.editConfig(`name = ""`, fmt.Sprintf(`name = "m%d"`, i+1), `hostname = ""`, fmt.Sprintf(`hostname = "mx%d.example.org"`, i+1),
		`listen = ""`, fmt.Sprintf("listen = %q", net.JoinHostPort(hostAddr(i), "8025")))
	h.sh("mailraft config check")
	return h
}

func (h *guideHost) configFile() string { return filepath.Join(h.dir, "etc", "mailraft.toml") }

func (h *guideHost) writeConfig(text string) {
	h.t.Helper()
	if err := os.WriteFile(h.configFile(), []byte(h.replacePaths(text)), 0o600); err != nil {
		h.t.Fatal(err)
	}
}

// editConfig applies old, new replacement pairs to the configuration file.
func (h *guideHost) editConfig(oldnew ...string) {
	h.t.Helper()
	text, err := os.ReadFile(h.configFile())
	if err != nil {
		h.t.Fatal(err)
	}
	h.writeConfig(strings.NewReplacer(oldnew...).Replace(string(text)))
}

// replacePaths replaces the guide's paths with this host's.
func (h *guideHost) replacePaths(text string) string {
	return strings.NewReplacer("/etc/mailraft", h.dir+"/etc", "/var/lib/mailraft", h.dir+"/lib").Replace(text)
}

var (
	namedHost    = regexp.MustCompile(`\bon m(\d)\b`)
	printedToken = regexp.MustCompile(`(?m)^(mailraft1\.\S+)$`)
)

// selectHosts returns the hosts named by a comment in the guide, defaulting to h.
func (h *guideHost) selectHosts(comment string) []*guideHost {
	for role, at := range h.roles {
		if strings.Contains(comment, role) {
			return []*guideHost{at}
		}
	}
	switch m := namedHost.FindStringSubmatch(comment); {
	case m != nil:
		return []*guideHost{h.hosts[m[1][0]-'1']}
	case strings.Contains(comment, "on all members"):
		return h.hosts[:3]
	case strings.Contains(comment, "on the clone"):
		return h.hosts[3:]
	case strings.Contains(comment, "on another member"), strings.Contains(comment, "on any member"):
		return []*guideHost{h.at}
	}
	return []*guideHost{h}
}

// run executes a code block line by line. A trailing comment can name the hosts
// for its line, and a comment on its own line applies to the lines below.
// results maps comments to patterns: a command with that comment is retried
// until its output matches.
func (h *guideHost) run(block string, results map[string]string) (out string) {
	h.t.Helper()
	used := 0
	for line := range strings.Lines(block) {
		command, comment, _ := strings.Cut(strings.TrimSpace(line), "#")
		comment = strings.TrimSpace(comment)
		hosts := h.selectHosts(comment)
		if command == "" {
			h = hosts[0]
			continue
		}
		want, ok := results[comment]
		if ok {
			used++
		}
		for _, at := range hosts {
			out += at.runLine(strings.TrimSpace(command), want)
		}
	}
	if used != len(results) {
		h.t.Fatalf("only %d of the comments %q are in the guide:\n%s", used, results, block)
	}
	return out
}

// runLine runs a command, retrying until its output matches want.
func (h *guideHost) runLine(command, want string) (out string) {
	h.t.Helper()
	switch command {
	case "systemctl stop mailraft", "systemctl disable --now mailraft":
		h.stopService()
	case "systemctl start mailraft", "systemctl enable --now mailraft":
		h.startService()
	case "systemctl restart mailraft":
		h.stopService()
		h.startService()
	default:
		retry(h.t, func() error {
			out = h.sh(command)
			if !regexp.MustCompile(want).MatchString(out) {
				return fmt.Errorf("host %d: %s: the output does not match %q:\n%s", h.i, command, want, out)
			}
			return nil
		})
		switch {
		case command == "mailraft status":
			h.followAdvice(out)
		case strings.HasPrefix(command, "mailraft boundary join"):
			h.startService() // with systemd, the command does this, and prints the token
		case command == "mailraft boundary init":
			h.startService()
			out += h.sh("mailraft boundary token --max-uses 2")
		}
	}
	if m := printedToken.FindStringSubmatch(out); m != nil {
		h.token = m[1]
	}
	return out
}

var advice = regexp.MustCompile(`mailraft (boundary|config|database|message|queue|resubmit) [^;\n"]+`)

// followAdvice runs every command suggested in the status output, using
// --dry-run where supported.
func (h *guideHost) followAdvice(status string) {
	h.t.Helper()
	for _, command := range slices.Compact(slices.Sorted(slices.Values(advice.FindAllString(status, -1)))) {
		out, err := h.try("flag=$(" + command + " --help | grep -o -m1 -e --dry-run || true)\n" + command + " $flag")
		if err != nil {
			h.t.Errorf("host %d: the status suggested %q, which failed: %v\n%s\n%s", h.i, command, err, out, status)
		}
	}
}

// shellPrelude runs before the guide's commands. It wraps mailraft so that exit
// codes 1 and 2 from status and check count as results rather than errors.
const shellPrelude = `set -e
mailraft() {
	"$EXE" "$@" && return
	code=$?
	case " $* " in *" status "*|*" check "*) [ $code -le 2 ] ;; *) return $code ;; esac
}
`

// sh executes shell commands on this host.
func (h *guideHost) sh(commands string) string {
	h.t.Helper()
	out, err := h.try(commands)
	if err != nil {
		h.t.Fatalf("host %d: %v\n%s\n%s", h.i, err, commands, out)
	}
	return out
}

func (h *guideHost) try(commands string) (string, error) {
	if strings.Contains(commands, "HOST:PORT") {
		commands = strings.ReplaceAll(commands, "HOST:PORT", h.at.clusterAddr())
	}
	commands = strings.ReplaceAll(commands, "--confirm NAME", "--confirm mailraft")
	cmd := h.command("bash", "-c", shellPrelude+h.replacePaths(commands))
	cmd.Env = append(os.Environ(), "EXE="+exe, "MAILRAFT_SOCKET="+h.dir+"/lib/mailraft.sock", "MAILRAFT_CONFIG="+h.configFile())
	cmd.Stdin = strings.NewReader(h.token + "\n") // read by "boundary join" and password prompts
	out, err := cmd.CombinedOutput()
	return string(out), err
}

// clusterAddr returns the cluster listen address from the configuration file.
func (h *guideHost) clusterAddr() string {
	text, err := os.ReadFile(h.configFile())
	if err != nil {
		h.t.Fatal(err)
	}
	m := regexp.MustCompile(`(?m)^listen\s*=\s*"(.*:8025)"`).FindSubmatch(text)
	return string(m[1])
}

func (h *guideHost) command(args ...string) *exec.Cmd {
	return exec.CommandContext(h.t.Context(), "ip", append([]string{"netns", "exec", fmt.Sprintf("h%d", h.i)}, args...)...)
}

// startService starts the service and waits for its readiness notification.
func (h *guideHost) startService() {
	h.t.Helper()
	socket := filepath.Join(h.dir, "notify")
	_ = os.Remove(socket) // from the previous start
	notify, err := net.ListenPacket("unixgram", socket)
	if err != nil {
		h.t.Fatal(err)
	}
	defer notify.Close()
	h.launch("NOTIFY_SOCKET=" + notify.LocalAddr().String())
	notify.SetReadDeadline(time.Now().Add(time.Minute))
	message := make([]byte, 100)
	if n, _, err := notify.ReadFrom(message); err != nil || string(message[:n]) != "READY=1" {
		h.t.Fatalf("host %d: the service sent %q, want READY=1: %v", h.i, message[:n], err)
	}
}

// launch starts the service using the command in its unit file, and stops it
// when the test ends.
func (h *guideHost) launch(env ...string) {
	h.t.Helper()
	unit, err := os.ReadFile("../../deploy/packaging/mailraft.service")
	if err != nil {
		h.t.Fatal(err)
	}
	arguments := regexp.MustCompile(`(?m)^ExecStart=mailraft (.*)$`).FindSubmatch(unit)
	var log strings.Builder
	service := h.command(append([]string{exe}, strings.Fields(h.replacePaths(string(arguments[1])))...)...)
	service.Env = append(os.Environ(), env...)
	service.Stdout, service.Stderr = &log, &log
	service.Cancel = func() error { return service.Process.Signal(syscall.SIGTERM) }
	service.WaitDelay = 30 * time.Second
	if err := service.Start(); err != nil {
		h.t.Fatal(err)
	}
	h.service = service
	h.t.Cleanup(func() {
		_ = service.Wait()
		code := service.ProcessState.ExitCode()
		if isExpected := code == 0 || service == h.killed || code == exitUnusable && h.mayBeRejected; !isExpected || h.t.Failed() {
			lines := strings.Split(log.String(), "\n")
			h.t.Errorf("host %d: the service exited with %d:\n%s", h.i, code, strings.Join(lines[max(0, len(lines)-40):], "\n"))
		}
	})
}

// stopService stops the service if it's still running, and saves an image of its disk.
func (h *guideHost) stopService() {
	h.t.Helper()
	_ = h.service.Process.Signal(syscall.SIGTERM)
	_ = h.service.Wait() // the exit code is checked when the test ends
	h.image = h.copyDisk()
}

// killService ends the service with SIGKILL.
func (h *guideHost) killService() {
	h.killed = h.service
	_ = h.service.Process.Kill() // if it has already exited, the test misses its mail
	_ = h.service.Wait()
}

// exitUnusable is the exit code of a member whose data must not be used.
const exitUnusable = 78

// awaitRejection waits for the service to exit because the other members
// rejected its data.
func (h *guideHost) awaitRejection() {
	h.t.Helper()
	h.mayBeRejected = true
	limit := time.AfterFunc(time.Minute, func() { _ = h.service.Process.Signal(syscall.SIGTERM) })
	defer limit.Stop()
	_ = h.service.Wait()
	if code := h.service.ProcessState.ExitCode(); code != exitUnusable {
		h.t.Errorf("host %d: the service exited with %d, want %d", h.i, code, exitUnusable)
	}
}

// copyDisk returns a new copy of the data directory.
func (h *guideHost) copyDisk() string {
	h.t.Helper()
	image := filepath.Join(h.t.TempDir(), "lib")
	runCommand(h.t, "cp", "-a", h.dir+"/lib", image)
	return image
}

// copyRunningDisk takes a point-in-time copy of the data directory while the
// service is running.
func (h *guideHost) copyRunningDisk() string {
	h.t.Helper()
	if err := h.service.Process.Signal(syscall.SIGSTOP); err != nil {
		h.t.Fatal(err)
	}
	defer h.service.Process.Signal(syscall.SIGCONT)
	return h.copyDisk()
}

// emptyDisk deletes everything in the data directory.
func (h *guideHost) emptyDisk() {
	h.t.Helper()
	if err := errors.Join(os.RemoveAll(h.dir+"/lib"), os.Mkdir(h.dir+"/lib", 0o700)); err != nil {
		h.t.Fatal(err)
	}
}

// replaceDisk replaces the data directory with an image.
func (h *guideHost) replaceDisk(image string) {
	h.t.Helper()
	if err := os.RemoveAll(h.dir + "/lib"); err != nil {
		h.t.Fatal(err)
	}
	runCommand(h.t, "cp", "-a", image, h.dir+"/lib")
}

// addAddress adds an IP address to this host and makes it the configured
// cluster address.
func (h *guideHost) addAddress(network *hosts, addr string) {
	h.t.Helper()
	network.ip("-n h%d addr add %s/32 dev eth0", h.i, addr)
	h.editConfig(h.clusterAddr(), net.JoinHostPort(addr, "8025"))
}

// retry calls f until it succeeds, and fails the test after three minutes.
func retry(t *testing.T, f func() error) {
	t.Helper()
	err := f()
	for end := time.Now().Add(3 * time.Minute); err != nil; err = f() {
		if time.Now().After(end) {
			t.Fatal(err)
		}
		time.Sleep(200 * time.Millisecond)
	}
}

// TestGuideIsComplete checks that every cluster runbook is exercised by a test.
func TestGuideIsComplete(t *testing.T) {
	var text []byte
	for _, name := range []string{"members", "recovery", "upgrades", "disk-space"} {
		runbooks, err := os.ReadFile("../../docs/queue/" + name + ".md")
		if err != nil {
			t.Fatal(err)
		}
		text = append(text, runbooks...)
	}

	install, err1 := os.ReadFile("install_test.go")
	operate, err2 := os.ReadFile("operate_test.go")
	if err := errors.Join(err1, err2); err != nil {
		t.Fatal(err)
	}
	source := string(install) + string(operate)
	// Other tests use the commands in these sections, if they have any.
	reference := []string{"Restart all members", "Upgrade mailraft", "Back up and restore the cluster",
		"Salvage mail from an old data directory", "Use the command line from another host", "Rotate the certificate authority",
		"Replace a member whose state has diverged", "Rejoin hosts that come back", "Two restored hosts reject the intact one",
		"Replace a lost disk", "Scale up", "Scale down", "Readmit a removed member", "Add or remove a shard", "Connect two clusters",
		"Roll back an upgrade", "Hardware requirements", "Plan disk space"}
	for _, m := range regexp.MustCompile(`(?m)^## (.*)$`).FindAllSubmatch(text, -1) {
		heading := string(m[1])
		if !slices.Contains(reference, heading) && !strings.Contains(source, `"`+heading+`"`) {
			t.Errorf("no test executes the section %q", heading)
		}
	}
}
