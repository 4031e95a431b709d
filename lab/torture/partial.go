package torture

import (
	"errors"
	"fmt"
	"net"
	"os/exec"
	"strings"
	"time"

	"mailraft/lab/shape"
	"mailraft/member/config"
)

// A member that is half alive does more harm than a dead one, because the other members still count on it.
// This file has the faults that make such a member, which is called the victim.

// Role is what the victim is in Raft when its fault begins.
type Role string

// The roles of a victim.
const (
	Leader   Role = "leader"
	Follower Role = "follower" // one that accepts mail
	Witness  Role = "witness"
)

// partialFault is a fault that lasts for a whole episode.
type partialFault struct {
	name   string
	inject func(e *episode) error
	only   Role // the only role for which the fault makes sense; empty for all roles

	// hold is how long the mailbox server lets the deliveries of the victim wait, from just before the fault.
	// Otherwise the victim would have no mail that other members must take over.
	hold time.Duration
	// uptimes are the times after which the victim is killed, in turn, after each start.
	uptimes []time.Duration
	// needsMail says that the fault concerns only deliveries, so it makes no sense on a witness.
	needsMail bool
	// isStranger says that the victim becomes a member of another boundary, so its status does not count.
	isStranger bool
}

const (
	beyondLease = 12 * time.Second // a member that is cut off may not deliver any more after this time
	forEver     = time.Hour
	year        = 365 * 24 * time.Hour
	slowSync    = 4 * time.Second
)

var partialFaults = []partialFault{
	{name: "deaf", inject: dropPackets("ip saddr $others ip daddr $victim"), hold: beyondLease},
	{name: "mute", inject: dropPackets("ip saddr $victim ip daddr $others"), hold: beyondLease},
	{name: "cut-from-leader", inject: dropPackets("ip saddr $leader ip daddr $victim"), hold: beyondLease, only: Follower},
	{name: "port-blocked", inject: dropPackets("ip daddr $victim tcp dport $port"), hold: beyondLease},
	{name: "cannot-connect", inject: dropPackets("ip saddr $victim tcp dport $port"), hold: beyondLease},
	{name: "slow-disk", inject: disturbDisk(slowSync.String())},
	{name: "frozen-disk", inject: disturbDisk("freeze"), hold: beyondLease},
	{name: "frozen-content", inject: (*episode).freezeContent, hold: beyondLease},
	{name: "mailbox-refuses", needsMail: true,
		inject: addRule("input", "ip saddr $victim ip daddr $mailbox meta l4proto tcp reject with tcp reset")},
	{name: "mailbox-drops", needsMail: true, inject: addRule("input", "ip saddr $victim ip daddr $mailbox drop")},
	{name: "restart-loop", hold: forEver, uptimes: []time.Duration{4 * time.Second}},
	{name: "uneven-restarts", hold: forEver, uptimes: []time.Duration{4 * time.Second, 300 * time.Millisecond}},
	{name: "clock-jumps", inject: (*episode).advanceClock},
	{name: "all-clocks-jump", inject: (*episode).advanceAllClocks, only: Leader},
	{name: "drill-image", inject: (*episode).startDrillImage, only: Follower, isStranger: true},
}

// Episode names a partial fault, and the role of its victim.
type Episode struct {
	Fault string
	On    Role
}

func (e Episode) String() string { return e.Fault + ":" + string(e.On) }

// Episodes returns each partial fault with each role for which it makes sense in a shape.
func Episodes(s shape.Shape) (all []Episode) {
	for _, f := range partialFaults {
		for _, role := range []Role{Leader, Follower, Witness} {
			if role == Witness && (!s.Witness || f.needsMail) {
				continue
			}
			if f.only == "" || f.only == role {
				all = append(all, Episode{Fault: f.name, On: role})
			}
		}
	}
	return all
}

// dropPackets returns a fault that drops the packets between members that match an expression of nftables.
func dropPackets(match string) func(*episode) error { return addRule("forward", match+" drop") }

// addRule returns a fault that adds a rule of nftables to the router. The mailbox servers run on the router.
func addRule(hook, rule string) func(*episode) error {
	const script = "nft define victim = %s ; define others = { %s } ; define leader = %s ; define mailbox = %s ; define port = %s ; " +
		"add table ip partial ; add chain ip partial rules { type filter hook %s priority 0 ; } ; add rule ip partial rules %s"
	return func(e *episode) error {
		c, err := config.Load(e.b.Members[e.victim].Config)
		if err != nil {
			return err
		}
		_, port, err := net.SplitHostPort(c.Cluster.Listen)
		if err != nil {
			return err
		}
		e.undo = func() { e.logError(command("nft delete table ip partial")) }
		var others []string
		for _, i := range e.hostsFrom(e.victim)[1:] {
			others = append(others, hostAddr(i))
		}
		return command(script, hostAddr(e.victim), strings.Join(others, ", "), hostAddr(e.leader), mailboxHost, port, hook, rule)
	}
}

// disturbDisk returns a fault of the log, the state and the content of the victim; see build.Disk.
func disturbDisk(text string) func(*episode) error {
	return func(e *episode) error { return e.replaceFiles(text, "", e.diskFile(e.victim), e.logDiskFile(e.victim)) }
}

// freezeContent freezes the state and the content of the victim, but not its log, so that its process continues.
func (e *episode) freezeContent() error { return e.replaceFiles("freeze", "", e.diskFile(e.victim)) }

func (e *episode) advanceClock() error {
	return e.replaceFiles(year.String(), "0s", e.clockFile(e.victim))
}

func (e *episode) advanceAllClocks() error {
	var clocks []string
	for i := range e.Shape.Hosts() {
		clocks = append(clocks, e.clockFile(i))
	}
	return e.replaceFiles(year.String(), "0s", clocks...)
}

// replaceFiles writes the text of a fault into control files, and the normal text when the fault ends.
func (e *episode) replaceFiles(fault, normal string, files ...string) error {
	write := func(text string) (err error) {
		for _, file := range files {
			err = errors.Join(err, replaceFile(file, text))
		}
		return err
	}
	e.undo = func() { e.logError(write(normal)) }
	return write(fault)
}

// startDrillImage recovers the disk of the victim in an isolated network, as an operator does for practice.
// It then starts this image at the address of the victim.
func (e *episode) startDrillImage() error {
	m := e.b.Members[e.victim]
	e.kill(e.victim)
	words := []string{"--net", e.Exe, "boundary", "recover", "--config", m.Config, "--confirm", "dev", "--reason", "drill"}
	if out, err := exec.CommandContext(e.ctx, "unshare", words...).CombinedOutput(); err != nil {
		return fmt.Errorf("recover the image: %w: %s", err, out)
	}
	e.undo = func() {
		e.kill(e.victim)
		e.replace(e.victim, m)
	}
	return m.Start()
}
