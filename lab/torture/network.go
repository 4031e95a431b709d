package torture

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"

	"mailraft/lab/internal/shape"
)

// The tests run in Linux namespaces so that they can partition the network and
// fill disks without affecting the rest of the machine. This file gives each
// member its own network namespace and a small tmpfs disk.

// envInside is the environment variable that marks a process started by
// RunInNamespaces.
const envInside = "MAILRAFT_TORTURE_INSIDE"

// RunInNamespaces re-executes the current command in new network and mount
// namespaces and waits for it to exit. It then returns true and the child's
// error, if any.
//
// It returns false if the process is already that child, isn't running as root,
// or can't create namespaces. The caller should then run the test itself.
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

// network is a virtual network with one namespace per member. This process's
// namespace acts as the router between them.
type network struct {
	lossMethod *lossMethod // nil if packet loss isn't supported
}

// lossMethod is a pair of commands that start and stop 5% packet loss on a
// host's link. Both are format strings that take the host index.
type lossMethod struct{ begin, end string }

// lossMethods is in order of preference. The first requires netem, which many
// kernels don't have. It also adds latency, but only affects packets going to
// the host. The second uses nftables to drop packets in both directions. Both
// run on the router, because a host would notice if its own rules dropped a
// packet.
var lossMethods = []lossMethod{
	{"tc qdisc add dev v%[1]d root netem delay 40ms 20ms loss 5%%", "tc qdisc del dev v%[1]d root"},
	{"nft add table ip lossy%[1]d ; " +
		"add chain ip lossy%[1]d from { type filter hook prerouting priority 0 ; } ; add rule ip lossy%[1]d from iifname v%[1]d numgen random mod 20 0 drop ; " +
		"add chain ip lossy%[1]d to { type filter hook postrouting priority 0 ; } ; add rule ip lossy%[1]d to oifname v%[1]d numgen random mod 20 0 drop",
		"nft delete table ip lossy%[1]d"},
}

const (
	mailboxHost = "10.78.99.1" // the mailbox servers' address; still reachable when links between members are cut
	subnet      = "10.78.%d.0/24"
)

func hostAddr(i int) string { return fmt.Sprintf("10.78.%d.2", i) }

// runCommand formats a command line, splits it on whitespace and runs it
// without a shell. On failure, the error includes the command's output.
func runCommand(line string, a ...any) error {
	words := strings.Fields(fmt.Sprintf(line, a...))
	if out, err := exec.Command(words[0], words[1:]...).CombinedOutput(); err != nil {
		return fmt.Errorf("%s: %w: %s", strings.Join(words, " "), err, strings.TrimSpace(string(out)))
	}
	return nil
}

// newNetwork creates a network namespace for each host and picks a packet loss
// method. It returns nil, nil unless the process was started by
// RunInNamespaces.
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
		if err := runCommand("%s", line); err != nil {
			return nil, err
		}
	}
	if err := os.WriteFile("/proc/sys/net/ipv4/ip_forward", []byte("1"), 0); err != nil {
		return nil, fmt.Errorf("enable IP forwarding: %w", err)
	}
	for _, l := range lossMethods {
		if runCommand(l.begin, 0) == nil {
			return &network{&l}, runCommand(l.end, 0)
		}
	}
	return &network{}, nil
}

// cut silently drops packets from host i to host k until heal is called.
func (n *network) cut(i, k int) error  { return n.rule("add", i, k) }
func (n *network) heal(i, k int) error { return n.rule("del", i, k) }

func (n *network) rule(verb string, i, k int) error {
	return runCommand("ip rule %s from "+subnet+" to "+subnet+" blackhole", verb, i, k)
}

func (n *network) startLoss(i int) error { return runCommand(n.lossMethod.begin, i) }
func (n *network) stopLoss(i int) error  { return runCommand(n.lossMethod.end, i) }

// mountDisks mounts a tmpfs of diskSize bytes under dir for each member, and
// reports whether it did so. It does nothing unless the process was started by
// RunInNamespaces.
func mountDisks(dir string, s shape.Topology) (bool, error) {
	if os.Getenv(envInside) == "" {
		return false, nil
	}
	for i := range s.Hosts() {
		d := filepath.Join(dir, s.Name(i))
		if err := os.MkdirAll(d, 0o700); err != nil {
			return false, fmt.Errorf("create disk: %w", err)
		}
		if err := runCommand("mount -t tmpfs -o size=%d tmpfs %s", diskSize, d); err != nil {
			return false, err
		}
	}
	return true, nil
}

// unmountDisks undoes mountDisks.
func unmountDisks(dir string, s shape.Topology) error {
	var errs []error
	for i := range s.Hosts() {
		errs = append(errs, runCommand("umount -l %s", filepath.Join(dir, s.Name(i))))
	}
	return errors.Join(errs...)
}

// keepDisks copies the members' data from dir to dest, since their tmpfs mounts
// won't outlive this process.
func keepDisks(dir, dest string, s shape.Topology) error {
	var errs []error
	for i := range s.Hosts() {
		errs = append(errs, os.CopyFS(filepath.Join(dest, s.Name(i)), os.DirFS(filepath.Join(dir, s.Name(i)))))
	}
	return errors.Join(errs...)
}
