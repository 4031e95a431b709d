//go:build e2e

// A witness is often a small host in another building. This test puts one
// behind a slow link and limits its memory. Run it with "make shapes".

package e2e

import (
	"fmt"
	"net"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"mailraft/cmd/mailraft/loopback"
)

const (
	linkRoundTrip     = 30 * time.Millisecond
	linkBitsPerSecond = 20_000_000
	witnessMemory     = 512_000_000
	witnessHost       = 2
)

// scaled scales down a message or byte count under -short.
func scaled(n int) int {
	if testing.Short() {
		return n / 10
	}
	return n
}

// A witness behind a slow link must not slow mail down, and must store a large
// message while a member is down. It must never open an SMTP port or connect to
// a mailbox server.
func TestShapeWithDistantWitness(t *testing.T) {
	if !runInNamespace(t) {
		return
	}
	line := newSlowLink(newHosts(t, 3), witnessHost)
	limit := limitMemory(t, witnessMemory)
	wrap := func(i int) []string {
		onHost := []string{"ip", "netns", "exec", fmt.Sprintf("h%d", i)}
		if i == witnessHost {
			return append(limit, onHost...)
		}
		return onHost
	}
	b := startWithOptions(t, loopback.Options{Members: 2, Witness: true, Params: slowTakeover, Host: hostAddr, Wrap: wrap})
	m1, m2, witness := b.Members[0], b.Members[1], b.Members[witnessHost]
	server := startMaildirServer(t, mailboxHost)
	b.cli("database", "add", "DB2", "--copy", "a=lmtp://"+server.addr)
	b.cli("directory", "domain", "add", "pair.test", "--any-mailbox", "--database", "DB2")
	b.makeLeader(m1)
	c := b.newStrictClient("pair.test", 75_000)
	c.awaitUnusedWitness(witness, m1, m2)
	near, far := c.measureLink(line, m1, m2)
	t.Logf("FIGURE median time to 250: %s with a near witness, %s with a distant one, ratio %.2f", near, far, float64(far)/float64(near))

	load := b.newSender(scaled(10_000), 10, 0)
	load.Ledger, load.Recipient, load.Targets = c.Ledger, c.Recipient, []string{m1.SMTP, m2.SMTP}
	load.Size = func(int) int { return 2000 }
	load.Run(b.ctx)
	b.awaitEmptyQueue()
	t.Logf("FIGURE without a failure, the witness stored %d of %d messages", len(readStored(witness)), c.Ledger.Accepted())

	b.kill(m2)
	b.awaitLeader(m1)
	size := scaled(100_000_000)
	c.Size, c.Timeout = func(int) int { return size }, 5*time.Minute
	began := time.Now()
	large := c.send(1, m1)
	t.Logf("FIGURE a message of %d MB while a member is down: 250 after %.0f s", size/1e6, time.Since(began).Seconds())
	b.checkStored(large, m1, witness)
	b.auditIn(c.Ledger, server.dir)
	t.Logf("FIGURE peak memory of the witness, after %d messages: %d MB", c.Ledger.Accepted(), readPeakMemory(t, witness)/1e6)
	if n := line.toMailboxServer.Load(); n > 0 {
		t.Errorf("the witness sent %d packets to the mailbox server", n)
	}
	if out := runCommand(t, "ip", "netns", "exec", fmt.Sprintf("h%d", witnessHost), "ss", "-Hltn"); strings.Count(out, "\n") != 2 {
		t.Errorf("the witness must listen only for members and for HTTP:\n%s", out)
	}
}

// measureLink returns the median time to a 250 reply with the link fast and
// with it slow. It alternates between the two so that background load affects
// both equally, and leaves the link slow.
func (c *strictClient) measureLink(line *slowLink, members ...*loopback.Member) (fast, slow time.Duration) {
	times := map[bool][]time.Duration{}
	for round := range 20 {
		isSlow := round%2 == 1
		line.isSlow.Store(isSlow)
		for i := range scaled(100) {
			began := time.Now()
			c.send(1, members[i%len(members)])
			times[isSlow] = append(times[isSlow], time.Since(began))
		}
	}
	median := func(all []time.Duration) time.Duration {
		slices.Sort(all)
		return all[len(all)/2].Round(10 * time.Microsecond)
	}
	return median(times[false]), median(times[true])
}

// slowLink carries all of one host's packets. It forwards them between two TUN
// devices, because many kernels don't have netem.
type slowLink struct {
	isSlow          atomic.Bool
	toMailboxServer atomic.Int64 // number of packets
}

func newSlowLink(h *hosts, host int) *slowLink {
	l := &slowLink{}
	near, far := openTUN(h.t, "near"), openTUN(h.t, "far")
	h.ip("link set near up")
	h.ip("route add %s/32 dev near src 10.77.%d.1", hostAddr(host), host)
	h.ip("link set far netns h%d", host)
	h.ip("-n h%d link set far up", host)
	h.ip("-n h%d route replace default dev far src %s", host, hostAddr(host))
	h.ip("-n h%d route add 10.77.%d.1/32 dev far src %s", host, host, hostAddr(host))
	go l.carry(near, far)
	go l.carry(far, near)
	return l
}

// carry forwards packets in one direction until the devices are closed.
func (l *slowLink) carry(from, to *os.File) {
	type packet struct {
		data    []byte
		arrival time.Time
	}
	const routerBuffer = 200 // packets
	onTheWay := make(chan packet, routerBuffer)
	defer close(onTheWay)
	go func() {
		for p := range onTheWay {
			time.Sleep(time.Until(p.arrival))
			_, _ = to.Write(p.data) // TCP retransmits lost packets
		}
	}()
	var busyUntil time.Time
	for {
		data := make([]byte, 1500)
		n, err := from.Read(data)
		if err != nil {
			return
		}
		if destination := net.IP(data[16:20]); destination.String() == mailboxHost {
			l.toMailboxServer.Add(1)
		}
		p := packet{data: data[:n], arrival: time.Now()}
		if len(onTheWay) == routerBuffer {
			continue
		}
		if l.isSlow.Load() {
			if busyUntil.Before(p.arrival) {
				busyUntil = p.arrival
			}
			busyUntil = busyUntil.Add(time.Duration(n) * 8 * time.Second / linkBitsPerSecond)
			p.arrival = busyUntil.Add(linkRoundTrip / 2)
		}
		onTheWay <- p
	}
}

func openTUN(t *testing.T, name string) *os.File {
	t.Helper()
	fd, err := unix.Open("/dev/net/tun", unix.O_RDWR|unix.O_NONBLOCK|unix.O_CLOEXEC, 0)
	if err != nil {
		t.Fatal(err)
	}
	request, err := unix.NewIfreq(name)
	if err != nil {
		t.Fatal(err)
	}
	request.SetUint16(unix.IFF_TUN | unix.IFF_NO_PI)
	if err := unix.IoctlIfreq(fd, unix.TUNSETIFF, request); err != nil {
		t.Fatal(err)
	}
	f := os.NewFile(uintptr(fd), name)
	t.Cleanup(func() { f.Close() })
	return f
}

// limitMemory returns a command prefix that limits memory use, including the
// page cache, to the given number of bytes. The prefix is empty if memory
// cgroups aren't available.
func limitMemory(t *testing.T, bytes int) []string {
	t.Helper()
	parent, limitFile := "/sys/fs/cgroup", "memory.max"
	own, _ := os.ReadFile("/proc/self/cgroup") // without it, the next steps fail
	if version1 := regexp.MustCompile(`(?m)^\d+:memory:(.*)$`).FindSubmatch(own); version1 != nil {
		parent, limitFile = "/sys/fs/cgroup/memory"+string(version1[1]), "memory.limit_in_bytes"
	}
	group, err := os.MkdirTemp(parent, "mailraft-test-")
	if err == nil {
		t.Cleanup(func() { os.Remove(group) })
		err = os.WriteFile(filepath.Join(group, limitFile), fmt.Append(nil, bytes), 0)
	}
	if err != nil {
		t.Logf("FIGURE the witness's memory is NOT limited: %v", err)
		return nil
	}
	return []string{"sh", "-c", `echo $$ >"$0/cgroup.procs" && exec "$@"`, group}
}

// readPeakMemory returns a running member's peak RSS in bytes.
func readPeakMemory(t *testing.T, m *loopback.Member) int64 {
	t.Helper()
	text, err := os.ReadFile(fmt.Sprintf("/proc/%d/status", m.PID()))
	if err != nil {
		t.Fatalf("%s is not running: %v", m.Name, err)
	}
	_, line, _ := strings.Cut(string(text), "VmHWM:")
	var kibibytes int64
	if _, err := fmt.Sscan(line, &kibibytes); err != nil {
		t.Fatal(err)
	}
	return kibibytes << 10
}
