package torture

import (
	"errors"
	"fmt"
	"net"
	"os/exec"
	"strings"
	"time"

	"mailraft/lab/internal/shape"
	"mailraft/member/config"
)

// This file defines the partial faults (gray failures) used by RunScenario.
// Each leaves one member, the victim, running but impaired. That can do more
// harm than a crash, because the other members continue to rely on it.

// Role is the victim's role in the cluster when the fault is injected.
type Role string

// Roles that a victim can have.
const (
	Leader   Role = "leader"
	Follower Role = "follower" // a follower other than the witness
	Witness  Role = "witness"
)

// partialFault describes a fault that stays in place for an entire scenario.
type partialFault struct {
	name   string
	inject func(e *scenarioRun) error
	only   Role // if set, the only role that the fault is tested on

	// hold is how long after the fault starts the mailbox server keeps stalling
	// the victim's deliveries. The stall begins shortly before the fault.
	// Without it, the victim wouldn't have any queued mail for the other
	// members to take over.
	hold time.Duration
	// uptimes, if set, makes the victim crash repeatedly. It cycles through
	// these intervals between kills.
	uptimes []time.Duration
	// deliveryOnly is set if the fault only affects deliveries, and so doesn't
	// apply to a witness.
	deliveryOnly bool
	// leavesCluster is set if the victim ends up in a different cluster, in
	// which case its status is ignored.
	leavesCluster bool
}

const (
	beyondLease = 12 * time.Second // long enough for a partitioned member's delivery lease to expire
	forever     = time.Hour
	year        = 365 * 24 * time.Hour
	slowSync    = 4 * time.Second
)

var partialFaults = []partialFault{
	{name: "deaf", inject: dropPackets("ip saddr $others ip daddr $victim"), hold: beyondLease},
	{name: "mute", inject: dropPackets("ip saddr $victim ip daddr $others"), hold: beyondLease},
	{name: "cut-from-leader", inject: dropPackets("ip saddr $leader ip daddr $victim"), hold: beyondLease, only: Follower},
	{name: "port-blocked", inject: dropPackets("ip daddr $victim tcp dport $port"), hold: beyondLease},
	{name: "cannot-connect", inject: dropPackets("ip saddr $victim tcp dport $port"), hold: beyondLease},
	{name: "slow-disk", inject: diskFault(slowSync.String())},
	{name: "frozen-disk", inject: diskFault("freeze"), hold: beyondLease},
	{name: "frozen-content", inject: (*scenarioRun).freezeContent, hold: beyondLease},
	{name: "mailbox-refuses", deliveryOnly: true,
		inject: addRule("input", "ip saddr $victim ip daddr $mailbox meta l4proto tcp reject with tcp reset")},
	{name: "mailbox-drops", deliveryOnly: true, inject: addRule("input", "ip saddr $victim ip daddr $mailbox drop")},
	{name: "restart-loop", hold: forever, uptimes: []time.Duration{4 * time.Second}},
	{name: "uneven-restarts", hold: forever, uptimes: []time.Duration{4 * time.Second, 300 * time.Millisecond}},
	{name: "clock-jumps", inject: (*scenarioRun).advanceClock},
	{name: "all-clocks-jump", inject: (*scenarioRun).advanceAllClocks, only: Leader},
	{name: "drill-image", inject: (*scenarioRun).startDrillImage, only: Follower, leavesCluster: true},
}

// Scenario identifies a test for RunScenario: a partial fault and the role of
// the member it's injected into. The lab command line calls this an episode.
type Scenario struct {
	Fault string
	On    Role
}

func (e Scenario) String() string { return e.Fault + ":" + string(e.On) }

// Scenarios returns every combination of partial fault and role that applies to
// topology s.
func Scenarios(s shape.Topology) (all []Scenario) {
	for _, f := range partialFaults {
		for _, role := range []Role{Leader, Follower, Witness} {
			if role == Witness && (!s.Witness || f.deliveryOnly) {
				continue
			}
			if f.only == "" || f.only == role {
				all = append(all, Scenario{Fault: f.name, On: role})
			}
		}
	}
	return all
}

// dropPackets returns an inject function that drops packets between members if
// they match an nftables expression.
func dropPackets(match string) func(*scenarioRun) error { return addRule("forward", match+" drop") }

// addRule returns an inject function that adds an nftables rule at the given
// hook on the router. Use "forward" for traffic between members, and "input"
// for traffic to the mailbox servers, which run on the router itself. The rule
// can refer to $victim, $others, $leader, $mailbox and $port (the victim's
// cluster port).
func addRule(hook, rule string) func(*scenarioRun) error {
	const script = "nft define victim = %s ; define others = { %s } ; define leader = %s ; define mailbox = %s ; define port = %s ; " +
		"add table ip partial ; add chain ip partial rules { type filter hook %s priority 0 ; } ; add rule ip partial rules %s"
	return func(e *scenarioRun) error {
		c, err := config.Load(e.b.Members[e.victim].Config)
		if err != nil {
			return err
		}
		_, port, err := net.SplitHostPort(c.Cluster.Listen)
		if err != nil {
			return err
		}
		e.undo = func() { e.logError(runCommand("nft delete table ip partial")) }
		var others []string
		for _, i := range e.hostsFrom(e.victim)[1:] {
			others = append(others, hostAddr(i))
		}
		return runCommand(script, hostAddr(e.victim), strings.Join(others, ", "), hostAddr(e.leader), mailboxHost, port, hook, rule)
	}
}

// diskFault returns an inject function that applies a disk fault to the
// victim's Raft log, state and content. See build.Disk for the values of text.
func diskFault(text string) func(*scenarioRun) error {
	return func(e *scenarioRun) error {
		return e.replaceFiles(text, "", e.diskFile(e.victim), e.logDiskFile(e.victim))
	}
}

// freezeContent blocks writes to the victim's state and content. Its Raft log
// remains writable, so the process keeps running.
func (e *scenarioRun) freezeContent() error {
	return e.replaceFiles("freeze", "", e.diskFile(e.victim))
}

func (e *scenarioRun) advanceClock() error {
	return e.replaceFiles(year.String(), "0s", e.clockFile(e.victim))
}

func (e *scenarioRun) advanceAllClocks() error {
	var clocks []string
	for i := range e.Topology.Hosts() {
		clocks = append(clocks, e.clockFile(i))
	}
	return e.replaceFiles(year.String(), "0s", clocks...)
}

// replaceFiles writes fault to each control file, and sets e.undo to restore
// them to normal.
func (e *scenarioRun) replaceFiles(fault, normal string, files ...string) error {
	write := func(text string) (err error) {
		for _, file := range files {
			err = errors.Join(err, replaceFile(file, text))
		}
		return err
	}
	e.undo = func() { e.logError(write(normal)) }
	return write(fault)
}

// startDrillImage simulates a disaster recovery drill that leaks into
// production. It runs "boundary recover" on the victim's disk in an isolated
// network, as an operator would for practice, then starts the recovered image
// at the victim's real address.
func (e *scenarioRun) startDrillImage() error {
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
