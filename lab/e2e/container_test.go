//go:build e2e

package e2e

import (
	"cmp"
	"fmt"
	"os"
	"os/exec"
	"runtime"
	"strings"
	"testing"

	"mailraft/internal/ledger"
	"mailraft/lab/internal/page"
)

// TestContainers follows docs/queue/containers.md to form a cluster from
// one file on three Podman hosts. It kills a container that has queued mail,
// then replaces it as an upgrade would. Another container loses its volume, and
// a fourth host is added, removed and readmitted.
func TestContainers(t *testing.T) {
	t.Parallel()
	if !runInNamespace(t) {
		return
	}

	newHosts(t, 4)
	server := startSlowMailboxServer(t)
	guide := readContainerGuide(t).Replace("mbx1.example.org:24", server.addr)
	all := prepareContainerHosts(t, guide, 4)
	hosts := all[:3]
	formContainers(guide, all)
	victim, survivor := hosts[0], hosts[1]
	for command := range strings.Lines(guide.Block("mailraft database add")) {
		survivor.run(inContainer+command, "")
	}

	const queued = 20
	survivor.run(inContainer+"mailraft queue suspend db/DB1 --reason test", "")
	for n := range queued {
		victim.receive(n)
	}
	victim.run("docker compose kill", "")
	survivor.await(inContainer + "mailraft queue resume db/DB1")
	retry(t, func() error { return server.checkTotal(queued) })

	victim.run("docker compose down && docker compose up --detach", "")
	victim.await(inContainer + "mailraft check")
	victim.receive(queued)
	retry(t, func() error { return server.checkTotal(queued + 1) })

	survivor.run("docker compose down --volumes && docker compose up --detach", "")
	survivor.await(inContainer + "mailraft check")
	survivor.receive(queued + 1)
	retry(t, func() error { return server.checkTotal(queued + 2) })

	scaleContainers(guide, hosts, all[3])
	all[3].receive(queued + 2)
	retry(t, func() error { return server.checkTotal(queued + 3) })

	server.mu.Lock()
	defer server.mu.Unlock()
	if len(server.log) != queued+3 {
		t.Errorf("%d deliveries, want %d", len(server.log), queued+3)
	}
}

const inContainer = "docker compose exec mailraft "

func readContainerGuide(t *testing.T) *page.Page {
	return page.Read(t, "queue/containers", "queue/install", "queue/members").Replace(
		"192.0.2.11", hostAddr(0), "192.0.2.12", hostAddr(1), "192.0.2.13", hostAddr(2), "192.0.2.14", hostAddr(3))
}

// prepareContainerHosts starts n hosts, and gives them the image and the Compose file.
func prepareContainerHosts(t *testing.T, guide *page.Page, n int) (hosts []*containerHost) {
	image := buildImage(t)
	for i := range n {
		h := startPodman(t, i)
		h.run("cat >compose.yaml", guide.Block("network_mode"))
		if i != 1 { // the guide lets Podman users keep the image's default user
			h.run("sed -i '/ user: /d' compose.yaml", "")
		}
		h.run("ln -s "+image+" . && "+guide.Block("docker load"), "")
		hosts = append(hosts, h)
	}
	return hosts
}

// formContainers gives all hosts the secret and the configuration file, and
// forms a cluster on the first three.
func formContainers(guide *page.Page, hosts []*containerHost) {
	steps := guide.Section("Create the cluster in containers")
	install, start, forbid := steps[0], steps[1], steps[2]

	secret := hosts[0].await(guide.Block("openssl rand") + "cat join-secret")
	for _, h := range hosts {
		h.run("cat >join-secret\n"+install, secret)
		h.run("cat >config/mailraft.toml", guide.Block("[cluster.members]"))
	}

	hosts[2].run(start, "")
	hosts[1].run(start, "")
	hosts[1].await(inContainer + "mailraft status 2>&1 | grep mx1")
	hosts[0].run(start, "")
	hosts[0].awaitVoters(3)
	for _, h := range hosts {
		h.run(forbid+"grep 'forbid-formation = true' config/mailraft.toml", "")
	}
}

// scaleContainers adds extra to the cluster, removes it and readmits it, using
// the bootstrap guide's commands with the container guide's substitutions.
func scaleContainers(guide *page.Page, hosts []*containerHost, extra *containerHost) {
	var pairs []string
	for _, old := range []string{"mailraft boundary", "/etc/mailraft/", "systemctl enable --now mailraft", "systemctl disable --now mailraft"} {
		pairs = append(pairs, old, strings.Split(guide.Line("| `"+old+"`"), "`")[3])
	}
	translate := strings.NewReplacer(pairs...).Replace
	add, start := translate(guide.Section("Scale up")[0]), translate(guide.Block("systemctl enable"))

	for _, h := range append([]*containerHost{extra}, hosts...) {
		h.run(add, "")
	}
	extra.run(start, "")
	hosts[0].awaitVoters(4)

	down := guide.Section("Scale down")
	hosts[0].run(translate(down[0]), "")
	hosts[0].await(inContainer + "mailraft boundary former | grep mx4")
	stop, unlist, _ := strings.Cut(translate(down[1]), "\n")
	extra.run(stop, "")
	for _, h := range hosts {
		h.run(unlist, "")
	}
	hosts[0].awaitVoters(3)
	hosts[0].await(inContainer + "mailraft check")

	hosts[0].run(translate(guide.Section("Readmit a removed member")[0]), "")
	for _, h := range hosts {
		h.run(add, "")
	}
	extra.run(start, "")
	hosts[0].awaitVoters(4)
	extra.await(inContainer + "mailraft check")
}

// TestContainersWithTokens follows the guide's other method, which starts from
// the image's own configuration file in a fresh volume.
func TestContainersWithTokens(t *testing.T) {
	t.Parallel()
	if !runInNamespace(t) {
		return
	}

	newHosts(t, 3)
	guide := readContainerGuide(t)
	hosts := prepareContainerHosts(t, guide, 3)
	for _, h := range hosts {
		h.run("cat >compose.override.yaml", guide.Block("- config:/etc/mailraft"))
	}

	start, invite, _ := strings.Cut(guide.Block("run --rm mailraft boundary init"), inContainer)
	hosts[0].run(start, "")
	token := printedToken.FindStringSubmatch(hosts[0].await(inContainer + invite))[1]
	for _, h := range hosts[1:] {
		h.run(guide.Block("run --rm mailraft boundary join"), token+"\n")
	}

	hosts[0].awaitVoters(3)
	for _, h := range hosts {
		h.await("swaks --quit-after banner --server " + h.addr)
	}
}

// buildImage builds the image the same way as "make image" and returns its path.
func buildImage(t *testing.T) string {
	dir := t.TempDir()
	path := dir + "/mailraft-0.1.0-image-amd64.tar"
	runCommand(t, "cp", exe, "../../deploy/packaging/mailraft.toml", dir)
	runCommand(t, "sh", "-c", `go run ../image "$0" "$1" 0.1.0 >"$2"`, dir, runtime.GOARCH, path)
	return path
}

// containerHost is a host with its own hostname, network and Podman instance.
type containerHost struct {
	t    *testing.T
	addr string
	dir  string // holds compose.yaml and Podman's socket and storage
}

// podmanScript runs in new namespaces, so Podman shares no state with other
// test hosts or the real machine. The shell is PID 1 there, so all other
// processes exit with it.
const podmanScript = `
	hostname $NAME.example.org
	printf '127.0.0.1 localhost\n%s\n' "$ADDRESS $NAME.example.org $NAME" >hosts
	mount --bind hosts /etc/hosts
	mount -t tmpfs tmpfs /run
	mount -t tmpfs tmpfs /dev/shm

	# By default, Podman raises the limits of its containers, which some test machines do not permit.
	printf '[containers]\ndefault_ulimits = ["nofile=1024:1024", "nproc=1024:1024"]\n' >containers.conf
	export CONTAINERS_CONF=$PWD/containers.conf
	podman --root "$PWD/storage" --runtime runc --cgroup-manager cgroupfs system service --time 0 "unix://$PWD/socket" &
	wait`

func startPodman(t *testing.T, i int) *containerHost {
	h := &containerHost{t: t, addr: hostAddr(i), dir: t.TempDir()}
	h.run("cat >docker && chmod +x docker", dockerScript)

	podman := exec.Command("nsenter", fmt.Sprint("--net=/run/netns/h", i),
		"unshare", "--uts", "--pid", "--mount-proc", "--kill-child", "sh", "-ec", podmanScript)
	podman.Dir, podman.Stderr = h.dir, os.Stderr
	podman.Env = append(os.Environ(), fmt.Sprint("NAME=mx", i+1), "ADDRESS="+h.addr)
	if err := podman.Start(); err != nil {
		t.Fatal(err)
	}

	t.Cleanup(func() {
		if t.Failed() {
			t.Log(h.try("docker compose logs", ""))
		}
		_, err := h.try("docker rm --all --force --time 0", "")
		if err := cmp.Or(err, podman.Process.Kill()); err != nil {
			t.Error(err)
		}
		_ = podman.Wait() // reports the signal
	})

	h.await("docker version")
	return h
}

// dockerScript wraps Debian's tools in the docker command that the guide uses.
// "exec" needs -T because the test has no terminal.
const dockerScript = `#!/bin/bash
case "$1 $2" in
"compose exec") exec docker-compose exec -T "${@:3}" ;;
compose*) exec docker-compose "${@:2}" ;;
*) exec podman --url "$DOCKER_HOST" "$@" ;;
esac
`

// try runs shell commands on the host, and returns their output.
func (h *containerHost) try(commands, stdin string) (string, error) {
	cmd := exec.Command("timeout", "2m", "bash", "-ec", commands)
	cmd.Dir, cmd.Stdin = h.dir, strings.NewReader(stdin)
	cmd.Env = append(os.Environ(), "DOCKER_HOST=unix://"+h.dir+"/socket", "PATH="+h.dir+":"+os.Getenv("PATH"))

	out, err := cmd.CombinedOutput()
	if err != nil {
		return "", fmt.Errorf("%s: %s: %w\n%s", h.addr, commands, err, out)
	}
	return string(out), nil
}

func (h *containerHost) run(commands, stdin string) {
	h.t.Helper()
	if _, err := h.try(commands, stdin); err != nil {
		h.t.Fatal(err)
	}
}

// await retries a command until it succeeds, and returns its output.
func (h *containerHost) await(command string) (out string) {
	h.t.Helper()
	retry(h.t, func() (err error) {
		out, err = h.try(command, "")
		return err
	})
	return out
}

func (h *containerHost) awaitVoters(n int) {
	h.t.Helper()
	h.await(fmt.Sprintf("%smailraft status | tee /dev/stderr | grep '%d of %[2]d voters up'", inContainer, n))
}

// receive sends message number n to the host's member.
func (h *containerHost) receive(n int) {
	h.t.Helper()
	h.run(fmt.Sprintf("swaks --server %s --from you@example.net --to anna@example.org --add-header '%s: %d'", h.addr, ledger.Marker, n), "")
}
