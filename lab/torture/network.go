package torture

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"

	"mailraft/lab/shape"
)

// To cut links and fill disks without harm to the machine, the test runs in Linux namespaces. This file creates a network
// and a small disk for each member.

// envInside is set while the command runs in its own namespaces.
const envInside = "MAILRAFT_TORTURE_INSIDE"

// RunInNamespaces runs this command again in its own network and mount namespaces, so that
// links can be cut and disks filled without affecting the machine. It returns false
// if this is not possible, or if the command already runs there. The caller then
// continues itself.
func RunInNamespaces() (ran bool, err error) {
	if os.Getenv(envInside) != "" || os.Getuid() != 0 {
		return false, nil
	}
	if out, err := exec.Command("unshare", "--net", "--mount", "ip", "link", "set", "lo", "up").CombinedOutput(); err != nil {
		fmt.Fprintf(os.Stderr, "namespaces unavailable: %v: %s\n", err, out)
		return false, nil
	}
	cmd := exec.Command("unshare", append([]string{"--net", "--mount"}, os.Args...)...)
	cmd.Env = append(os.Environ(), envInside+"=1")
	cmd.Stdin, cmd.Stdout, cmd.Stderr = os.Stdin, os.Stdout, os.Stderr
	return true, cmd.Run()
}

// network connects one network namespace per member. The namespace of this process
// is the router between them.
type network struct {
	loss *loss // nil if packets cannot be lost
}

// loss has the commands that begin and end the loss of 5% of the packets of a host.
type loss struct{ begin, end string }

// losses lists the methods in order of preference. The first needs netem, which many
// kernels lack. It also delays packets, but only those to the host. The second drops
// packets in both directions. Both work on the router, because a host would notice
// packets that its own rules drop.
var losses = []loss{
	{"tc qdisc add dev v%[1]d root netem delay 40ms 20ms loss 5%%", "tc qdisc del dev v%[1]d root"},
	{"nft add table ip lossy%[1]d ; " +
		"add chain ip lossy%[1]d from { type filter hook prerouting priority 0 ; } ; add rule ip lossy%[1]d from iifname v%[1]d numgen random mod 20 0 drop ; " +
		"add chain ip lossy%[1]d to { type filter hook postrouting priority 0 ; } ; add rule ip lossy%[1]d to oifname v%[1]d numgen random mod 20 0 drop",
		"nft delete table ip lossy%[1]d"},
}

const (
	mailboxHost = "10.78.99.1" // address of the mailbox servers, which all members can always reach
	subnet      = "10.78.%d.0/24"
)

func hostAddr(i int) string { return fmt.Sprintf("10.78.%d.2", i) }

func command(line string, a ...any) error {
	words := strings.Fields(fmt.Sprintf(line, a...))
	if out, err := exec.Command(words[0], words[1:]...).CombinedOutput(); err != nil {
		return fmt.Errorf("%s: %w: %s", strings.Join(words, " "), err, strings.TrimSpace(string(out)))
	}
	return nil
}

// newNetwork creates the namespaces. It returns nil outside of RunInNamespaces.
func newNetwork(hosts int) (*network, error) {
	if os.Getenv(envInside) == "" {
		return nil, nil
	}
	lines := []string{"ip link set lo up", "ip addr add " + mailboxHost + "/32 dev lo", "mount -t tmpfs tmpfs /run"}
	for i := range hosts {
		host := func(format string, a ...any) { lines = append(lines, fmt.Sprintf(format, a...)) }
		host("ip netns add h%d", i)
		host("ip link add v%d type veth peer name eth0 netns h%d", i, i)
		host("ip addr add 10.78.%d.1/24 dev v%d", i, i)
		host("ip link set v%d up", i)
		host("ip -n h%d addr add %s/24 dev eth0", i, hostAddr(i))
		host("ip -n h%d link set lo up", i)
		host("ip -n h%d link set eth0 up", i)
		host("ip -n h%d route add default via 10.78.%d.1", i, i)
	}
	for _, line := range lines {
		if err := command("%s", line); err != nil {
			return nil, err
		}
	}
	if err := os.WriteFile("/proc/sys/net/ipv4/ip_forward", []byte("1"), 0); err != nil {
		return nil, fmt.Errorf("enable IP forwarding: %w", err)
	}
	for _, l := range losses {
		if command(l.begin, 0) == nil {
			return &network{&l}, command(l.end, 0)
		}
	}
	return &network{}, nil
}

// cut silently drops the packets from host i to host k. heal ends this.
func (n *network) cut(i, k int) error  { return n.rule("add", i, k) }
func (n *network) heal(i, k int) error { return n.rule("del", i, k) }

func (n *network) rule(verb string, i, k int) error {
	return command("ip rule %s from "+subnet+" to "+subnet+" blackhole", verb, i, k)
}

func (n *network) startLoss(i int) error { return command(n.loss.begin, i) }
func (n *network) stopLoss(i int) error  { return command(n.loss.end, i) }

// mountDisks mounts a small file system for each member below dir. It returns false
// outside of RunInNamespaces.
func mountDisks(dir string, s shape.Shape) (bool, error) {
	if os.Getenv(envInside) == "" {
		return false, nil
	}
	for i := range s.Hosts() {
		d := filepath.Join(dir, s.Name(i))
		if err := os.MkdirAll(d, 0o700); err != nil {
			return false, fmt.Errorf("create disk: %w", err)
		}
		if err := command("mount -t tmpfs -o size=%d tmpfs %s", diskSize, d); err != nil {
			return false, err
		}
	}
	return true, nil
}

// unmountDisks unmounts the file systems of mountDisks.
func unmountDisks(dir string, s shape.Shape) error {
	var errs []error
	for i := range s.Hosts() {
		errs = append(errs, command("umount -l %s", filepath.Join(dir, s.Name(i))))
	}
	return errors.Join(errs...)
}

// keepDisks copies the data of all members, because their file systems end with this
// process.
func keepDisks(dir, to string, s shape.Shape) error {
	var errs []error
	for i := range s.Hosts() {
		errs = append(errs, os.CopyFS(filepath.Join(to, s.Name(i)), os.DirFS(filepath.Join(dir, s.Name(i)))))
	}
	return errors.Join(errs...)
}
