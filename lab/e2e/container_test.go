//go:build e2e

package e2e

import (
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strings"
	"syscall"
	"testing"
	"time"
)

// The image must contain everything that three members need. The test replaces the container engine,
// and runs the commands of docs/containers.md.
func TestContainerImage(t *testing.T) {
	t.Parallel()
	if !runInNamespace(t) {
		return
	}
	newHosts(t, 3)
	server := startSlowMailboxServer(t)
	g := readGuide(t, server.addr)
	image := unpackImage(t)
	var containers []*container
	token := ""
	for i := range 3 {
		c := newContainer(t, image, i)
		containers = append(containers, c)
		block := g.Block("docker compose run --rm mailraft boundary init")
		if i > 0 {
			block = g.Block("docker compose run --rm mailraft boundary join")
		}
		for command := range strings.Lines(block) {
			out := c.compose(strings.TrimSpace(command), token)
			if m := printedToken.FindStringSubmatch(out); m != nil {
				token = m[1]
			}
		}
	}
	for command := range strings.Lines(g.Block("mailraft database add")) {
		containers[1].compose("docker compose exec mailraft "+strings.TrimSpace(command), "")
	}
	retry(t, func() error {
		out, _ := containers[0].command("mailraft", "status").CombinedOutput() // fails until all members are voters
		if !strings.Contains(string(out), "3 of 3 voters up") {
			return fmt.Errorf("%s", out)
		}
		return nil
	})
	runCommand(t, "swaks", "--server", hostAddr(2), "--from", "you@example.net", "--to", "anna@example.org")
	retry(t, func() error { return server.checkTotal(1) })
}

// image is an image with its layer unpacked.
type image struct {
	root   string // copied for each container
	config struct {
		Config struct{ Entrypoint, Cmd, Env []string }
	}
}

// unpackImage writes the image as "make image" does, and unpacks it as a container engine does.
func unpackImage(t *testing.T) *image {
	t.Helper()
	dir := t.TempDir()
	runCommand(t, "cp", exe, "../../cmd/mailraft/packaging/mailraft.toml", dir)
	out, err := os.Create(filepath.Join(dir, "image.tar"))
	if err != nil {
		t.Fatal(err)
	}
	defer out.Close()
	cmd := exec.Command("go", "run", "../image", dir, runtime.GOARCH, "0.1.0")
	cmd.Stdout, cmd.Stderr = out, os.Stderr
	if err := cmd.Run(); err != nil {
		t.Fatal(err)
	}
	runCommand(t, "tar", "-xf", out.Name(), "-C", dir)
	i := &image{root: filepath.Join(dir, "root")}
	var list []struct {
		Config string
		Layers []string
	}
	readJSON(t, filepath.Join(dir, "manifest.json"), &list)
	readJSON(t, filepath.Join(dir, list[0].Config), &i.config)
	runCommand(t, "mkdir", i.root)
	for _, layer := range list[0].Layers {
		runCommand(t, "tar", "-xf", filepath.Join(dir, layer), "-C", i.root)
	}
	return i
}

func readJSON(t *testing.T, path string, v any) {
	t.Helper()
	text, err := os.ReadFile(path)
	if err == nil {
		err = json.Unmarshal(text, v)
	}
	if err != nil {
		t.Fatalf("%s: %v", path, err)
	}
}

// container plays "docker compose" on one host. The directories of the volumes are part of its root
// directory, because this is never replaced.
type container struct {
	*image
	t    *testing.T
	host int
	dir  string
}

func newContainer(t *testing.T, i *image, host int) *container {
	t.Helper()
	c := &container{image: i, t: t, host: host, dir: filepath.Join(t.TempDir(), "root")}
	runCommand(t, "cp", "-a", i.root, c.dir)
	// A container engine provides these.
	runCommand(t, "mkdir", c.dir+"/proc")
	runCommand(t, "mount", "-t", "proc", "proc", c.dir+"/proc")
	t.Cleanup(func() { runCommand(t, "umount", c.dir+"/proc") })
	hosts := fmt.Sprintf("127.0.0.1 localhost\n%s mx%d.example.org mx%[2]d\n", hostAddr(host), host+1)
	if err := os.WriteFile(c.dir+"/etc/hosts", []byte(hosts), 0o644); err != nil {
		t.Fatal(err)
	}
	return c
}

// command returns a command in the container. It has the network and the name of the host.
func (c *container) command(args ...string) *exec.Cmd {
	start := fmt.Sprintf(`hostname mx%d && exec /usr/sbin/chroot "$0" "$@"`, c.host+1)
	cmd := exec.CommandContext(c.t.Context(), "ip", append([]string{"netns", "exec", fmt.Sprintf("h%d", c.host), "unshare", "--uts", "sh", "-c", start, c.dir}, args...)...)
	cmd.Env = c.config.Config.Env
	return cmd
}

// compose runs a command of the document. stdin is the answer to its question.
func (c *container) compose(command, stdin string) string {
	c.t.Helper()
	if command == "docker compose up --detach" {
		c.start()
		return ""
	}
	var cmd *exec.Cmd
	if args, ok := strings.CutPrefix(command, "docker compose run --rm mailraft "); ok {
		cmd = c.command(append(c.config.Config.Entrypoint, strings.Fields(args)...)...)
	} else if args, ok := strings.CutPrefix(command, "docker compose exec mailraft "); ok {
		cmd = c.command(strings.Fields(args)...)
	} else {
		c.t.Fatalf("unknown command: %s", command)
	}
	cmd.Stdin = strings.NewReader(stdin + "\n")
	out, err := cmd.CombinedOutput()
	if err != nil {
		c.t.Fatalf("host %d: %s: %v\n%s", c.host, command, err, out)
	}
	return string(out)
}

// start runs the default command of the image until the test ends.
func (c *container) start() {
	c.t.Helper()
	var log strings.Builder
	member := c.command(append(c.config.Config.Entrypoint, c.config.Config.Cmd...)...)
	member.Stdout, member.Stderr = &log, &log
	member.Cancel = func() error { return member.Process.Signal(syscall.SIGTERM) }
	member.WaitDelay = 30 * time.Second
	if err := member.Start(); err != nil {
		c.t.Fatal(err)
	}
	c.t.Cleanup(func() {
		if err := member.Wait(); member.ProcessState.ExitCode() != 0 || c.t.Failed() {
			c.t.Errorf("host %d: %v\n%s", c.host, err, log.String())
		}
	})
	retry(c.t, func() error {
		out, err := c.command("mailraft", "boundary", "members").CombinedOutput()
		if err != nil {
			return fmt.Errorf("%w: %s", err, out)
		}
		return nil
	})
}
