package bench

import (
	"context"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"time"

	"mailraft/cmd/mailraft/loopback"
	"mailraft/lab/internal/aging"
)

// This file measures what throughput doesn't show: how quickly a cluster
// recovers from losing its leader, how long a member takes to start, and what
// idle members and SMTP sessions cost.

// Figures holds the failover, startup and resource usage results. Failover
// times are medians, measured from when the leader is killed with SIGKILL.
type Figures struct {
	Accepts      time.Duration // until another member accepts a message
	Takeover     time.Duration // until all of the leader's messages have a new primary server
	Owned        int           // approximate number of those messages
	Protected    time.Duration // until those messages are redundant again
	Queued       int           // queued messages on the member used to measure startup
	CleanStartup time.Duration // startup time after a clean shutdown
	CrashStartup time.Duration // startup time after SIGKILL

	InitialMemory, SessionMemory int64   // a new member's resident bytes, without and with idle sessions
	BusyMemory                   int64   // a member's resident bytes after the realistic workload
	Stored                       float64 // bytes on a member's disk per byte of realistic mail
	IdleCPU                      float64 // average CPU usage of an idle member, as a percentage of one core
	IdleWrites                   float64 // bytes written per hour by an idle member
}

const (
	idleSessions     = 2000
	kills            = 5
	takeoverMessages = 600
	settleTime       = time.Minute // time for a new cluster to finish starting up and compare its members' states
	idleTime         = 30 * time.Second
)

// takeoverParams sets the same takeover time as "mailraft demo".
var takeoverParams = map[string]string{"shadow-resubmit-time-span": "5s"}

// measureFailover starts a new cluster, and records its idle resource usage and
// failover times in f.
func (p Plan) measureFailover(ctx context.Context, f *Figures) error {
	fmt.Fprintln(p.Out, "measuring idle sessions and failover")
	s, err := startBoundary(ctx, loopback.Options{Exe: p.Exes[0], Dir: filepath.Join(p.Dir, "fresh"), Params: takeoverParams})
	if err != nil {
		return err
	}
	defer s.stop()
	if err := measureIdleMembers(ctx, s, f); err != nil {
		return err
	}
	if err := measureIdleSessions(ctx, s.boundary.Members[0], f); err != nil {
		return fmt.Errorf("idle sessions: %w", err)
	}
	var accepts, takeover, protected []float64
	for range kills {
		k, err := killLeader(ctx, s, f)
		if err != nil {
			return fmt.Errorf("kill the leader: %w", err)
		}
		accepts = append(accepts, k.accepts.Seconds())
		takeover = append(takeover, k.takeover.Seconds())
		protected = append(protected, k.protected.Seconds())
	}
	f.Accepts = time.Duration(median(accepts) * float64(time.Second))
	f.Takeover = time.Duration(median(takeover) * float64(time.Second))
	f.Protected = time.Duration(median(protected) * float64(time.Second))
	return nil
}

// Failovers kills the leader p.Rounds times for each binary, and prints how long
// it took until another member accepted mail.
func (p Plan) Failovers(ctx context.Context) error {
	for i, exe := range p.Exes {
		s, err := startBoundary(ctx, loopback.Options{Exe: exe, Dir: filepath.Join(p.Dir, strconv.Itoa(i)), Params: takeoverParams})
		if err != nil {
			return err
		}

		var seconds []float64
		for err == nil && len(seconds) < p.Rounds {
			var k recoveryTimes
			k, err = killLeader(ctx, s, new(Figures))
			seconds = append(seconds, k.accepts.Seconds())
		}
		s.stop()
		if err != nil {
			return fmt.Errorf("kill the leader: %w", err)
		}
		fmt.Fprintf(p.Out, "%s: median %.2f s, all %.2f\n", exe, median(seconds), seconds)
	}
	return nil
}

// recoveryTimes holds the results of killing one leader: the time until another
// member accepts mail, until the leader's messages have a new primary server,
// and until they're redundant again.
type recoveryTimes struct{ accepts, takeover, protected time.Duration }

// measureIdleMembers measures the CPU usage and disk writes of members with no load.
func measureIdleMembers(ctx context.Context, s *system, f *Figures) error {
	if err := sleep(ctx, settleTime); err != nil {
		return err
	}
	before := usageOf(s.pids())
	if err := sleep(ctx, idleTime); err != nil {
		return err
	}
	after := usageOf(s.pids())
	memberTime := idleTime * time.Duration(s.members)
	f.IdleCPU = 100 * (after.cpu - before.cpu).Seconds() / memberTime.Seconds()
	f.IdleWrites = float64(after.written-before.written) / memberTime.Hours()
	return nil
}

// measureIdleSessions measures m's memory before and after opening many SMTP
// sessions that go idle after EHLO.
func measureIdleSessions(ctx context.Context, m *loopback.Member, f *Figures) error {
	f.InitialMemory = memoryOf(m.PID())
	var sessions []*Session
	defer func() {
		for _, s := range sessions {
			s.Close()
		}
	}()
	for range idleSessions {
		s, err := Dial(ctx, m.SMTP)
		if err != nil {
			return fmt.Errorf("after %d sessions: %w", len(sessions), err)
		}
		sessions = append(sessions, s)
	}
	if err := sleep(ctx, 2*time.Second); err != nil {
		return err
	}
	f.SessionMemory = memoryOf(m.PID())
	return nil
}

// killLeader ages the cluster, queues some mail, kills the leader and times the
// recovery. It restarts the killed member before returning.
func killLeader(ctx context.Context, s *system, f *Figures) (k recoveryTimes, err error) {
	load := Load{Targets: s.targets, Sessions: 6, Size: 10 << 10, Time: time.Minute, To: Recipient}
	ctx, cancel := context.WithTimeout(ctx, 2*time.Minute)
	defer cancel()
	if err := aging.Age(ctx, s.boundary); err != nil {
		return k, err
	}
	loadCtx, stop := context.WithCancel(ctx)
	load.Progress = func(n int) {
		if n >= takeoverMessages {
			stop()
		}
	}
	load.Run(loadCtx)
	stop()
	victim, err := s.boundary.Leader(ctx)
	if err != nil {
		return k, err
	}
	count := func(filter ...string) (int, error) {
		out, err := s.boundary.CLI(ctx, append([]string{"message", "list", "-o", "id"}, filter...)...)
		return len(strings.Fields(out)), err
	}
	awaitNone := func(filter ...string) (err error) {
		for n := 1; err == nil && n > 0; {
			if err = sleep(ctx, 50*time.Millisecond); err == nil {
				n, err = count(filter...)
			}
		}
		return err
	}
	owned := []string{"--member", victim.Name, "--state", "active"}
	if f.Owned, err = count(owned...); err != nil {
		return k, err
	}
	at := time.Now()
	if err := victim.Signal(syscall.SIGKILL); err != nil {
		return k, err
	}
	survivor := s.boundary.Members[0]
	if survivor == victim {
		survivor = s.boundary.Members[1]
	}
	for err == nil && sendOne(ctx, survivor.SMTP) != nil {
		err = sleep(ctx, 10*time.Millisecond)
	}
	k.accepts = time.Since(at)
	if err == nil {
		err = awaitNone(owned...)
	}
	k.takeover = time.Since(at)
	if err == nil {
		err = awaitNone("--state", "without-shadow,under-replicated,waiting-for-content")
	}
	k.protected = time.Since(at)
	if err == nil {
		err = victim.Start()
	}
	if err == nil {
		err = s.boundary.Ready(ctx)
	}
	return k, err
}

// sendOne sends one message on a new connection.
func sendOne(ctx context.Context, target string) error {
	session, err := Dial(ctx, target)
	if err != nil {
		return err
	}
	defer session.Close()
	return session.Send(Recipient, 10<<10)
}

// measureRestarts times a member's startup after a clean shutdown and after
// SIGKILL. The member's queue holds the mail from the runs in rows.
func (f *Figures) measureRestarts(ctx context.Context, s *system, rows []Row) error {
	for _, row := range rows {
		for _, run := range row.Runs {
			if row.System == s.name {
				f.Queued += run.Messages
			}
		}
	}
	m := s.boundary.Members[0]
	m.Stop()
	for _, took := range []*time.Duration{&f.CleanStartup, &f.CrashStartup} {
		if m.Running() {
			if err := m.Signal(syscall.SIGKILL); err != nil {
				return err
			}
		}
		began := time.Now()
		if err := m.Start(); err != nil {
			return err
		}
		if err := s.boundary.Ready(ctx); err != nil {
			return err
		}
		*took = time.Since(began)
	}
	return nil
}

func sleep(ctx context.Context, d time.Duration) error {
	select {
	case <-time.After(d):
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

// write writes f as the final sections of the benchmark page.
func (f Figures) write(w io.Writer) {
	row := func(what, format string, value any) { fmt.Fprintf(w, "| %s | "+format+" |\n", what, value) }
	fmt.Fprintf(w, failoverText, kills, takeoverParams["shadow-resubmit-time-span"])
	row("Another member accepts a message", "%.1f s", f.Accepts.Seconds())
	row(fmt.Sprintf("Other members have taken over the leader's %d queued messages", f.Owned), "%.1f s", f.Takeover.Seconds())
	row("Redundancy is restored for those messages", "%.1f s", f.Protected.Seconds())
	row(fmt.Sprintf("Member startup with %d queued messages, after a clean shutdown", f.Queued), "%.1f s", f.CleanStartup.Seconds())
	row("Member startup with the same queue, after ´kill -9´", "%.1f s", f.CrashStartup.Seconds())

	io.WriteString(w, "\n## Resource usage per member\n\n| Measurement | Result |\n|---|--:|\n")
	row("Resident memory of a new member", "%d MB", f.InitialMemory>>20)
	row(fmt.Sprintf("Resident memory with %d idle SMTP sessions", idleSessions), "%d MB", f.SessionMemory>>20)
	row("Resident memory after the realistic workload", "%d MB", f.BusyMemory>>20)
	row("Total disk space per byte of realistic mail in the Safety Net", "%.2f bytes", f.Stored)
	row("Idle CPU usage, as a percentage of one core", "%.1f %%", f.IdleCPU)
	row("Idle disk writes", "%.0f MB per hour", f.IdleWrites/(1<<20))
}

const failoverText = `
## Leader failover and startup time

The first three rows show how long the cluster takes to recover after its leader is killed with ´kill -9´. Each is the median ` +
	`of %d runs, with ´shadow-resubmit-time-span´ set to %s. For recovery times after other failures, see ` +
	`[Guarantees](../queue/guarantees.md).

| Measurement | Time |
|---|--:|
`

// describeMachine summarizes the CPU, memory and kernel, and the file system
// that dir is on.
func describeMachine(dir string) string {
	cpu, cores := "unknown CPU", 0
	b, _ := os.ReadFile("/proc/cpuinfo")
	for line := range strings.Lines(string(b)) {
		if name, value, ok := strings.Cut(line, ":"); ok && strings.TrimSpace(name) == "model name" {
			cpu, cores = strings.TrimSpace(value), cores+1
		}
	}
	kernel, _ := os.ReadFile("/proc/sys/kernel/osrelease")
	meminfo, _ := os.ReadFile("/proc/meminfo")
	mem, _, _ := strings.Cut(strings.TrimPrefix(string(meminfo), "MemTotal:"), " kB")
	var fs syscall.Statfs_t
	kind := "non-ext4 file system"
	if syscall.Statfs(dir, &fs) == nil && fs.Type == 0xef53 {
		kind = "ext4"
	}
	kib, _ := strconv.ParseInt(strings.TrimSpace(mem), 10, 64)
	return fmt.Sprintf("%d × %s, %d GiB, Linux %s, %s", cores, cpu, kib>>20, strings.TrimSpace(string(kernel)), kind)
}
