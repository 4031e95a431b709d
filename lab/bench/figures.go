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
)

// This file measures what a rate of messages does not show: how long the boundary needs after the death of its leader, and
// what idle members and idle sessions cost.

// Figures has the results for failover, memory and disk.
type Figures struct {
	Accepts   time.Duration // median time from kill -9 of the leader until another member has accepted a message
	Takeover  time.Duration // median time from kill -9 until all its messages have another primary server
	Owned     int           // approximate number of these messages
	Protected time.Duration // median time from kill -9 until all its messages are redundant again
	Rows      int           // messages on the restarted member
	Stopped   time.Duration // start time after a clean stop
	Killed    time.Duration // start time after kill -9

	New, WithSessions int64   // resident bytes of a new member, without and with idle sessions
	Busy              int64   // resident bytes of a member after real mail
	Stored            float64 // bytes on a member's disk for each byte of real mail
	RestShare         float64 // percentage of a processor that an idle member uses, on average over the members
	RestWritten       float64 // bytes that an idle member writes in an hour
}

const (
	idleSessions  = 2000
	kills         = 5
	takeoverMails = 600
	settleTime    = time.Minute // after which a boundary has finished the work of its start, and has compared its states
	idleTime      = 30 * time.Second
)

// takeoverParams are the settings of "mailraft demo".
var takeoverParams = map[string]string{"shadow-resubmit-time-span": "5s"}

// measureFailover measures idle sessions and failovers with a new boundary.
func (p Plan) measureFailover(ctx context.Context, f *Figures) error {
	fmt.Fprintln(p.Out, "measuring idle sessions and failover")
	s, err := startBoundary(ctx, loopback.Options{Exe: p.Exes[0], Dir: filepath.Join(p.Dir, "fresh"), Params: takeoverParams})
	if err != nil {
		return err
	}
	defer s.stop()
	if err := measureRest(ctx, s, f); err != nil {
		return err
	}
	if err := measureIdle(ctx, s.boundary.Members[0], f); err != nil {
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

// recoveryTimes has the times from the death of a leader until another member accepts mail, until its
// messages have another primary server, and until they are redundant again.
type recoveryTimes struct{ accepts, takeover, protected time.Duration }

// measureRest measures the processor time and the writes of members that have nothing to do.
func measureRest(ctx context.Context, s *system, f *Figures) error {
	if err := sleep(ctx, settleTime); err != nil {
		return err
	}
	before := usageOf(s.pids())
	if err := sleep(ctx, idleTime); err != nil {
		return err
	}
	after := usageOf(s.pids())
	memberTime := idleTime * time.Duration(s.members)
	f.RestShare = 100 * (after.cpu - before.cpu).Seconds() / memberTime.Seconds()
	f.RestWritten = float64(after.written-before.written) / memberTime.Hours()
	return nil
}

// measureIdle opens sessions that are idle after EHLO, and measures the memory of the member.
func measureIdle(ctx context.Context, m *loopback.Member, f *Figures) error {
	f.New = memoryOf(m.PID())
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
	f.WithSessions = memoryOf(m.PID())
	return nil
}

// killLeader sends mail, kills the leader, measures the recovery, and restarts the member.
func killLeader(ctx context.Context, s *system, f *Figures) (k recoveryTimes, err error) {
	load := Load{Targets: s.targets, Sessions: 6, Size: 10 << 10, Time: time.Minute, To: Recipient}
	ctx, cancel := context.WithTimeout(ctx, 2*time.Minute)
	defer cancel()
	enough, stop := context.WithCancel(ctx)
	load.Progress = func(n int) {
		if n >= takeoverMails {
			stop()
		}
	}
	load.Run(enough)
	stop()
	victim, err := s.boundary.Leader(ctx)
	if err != nil {
		return k, err
	}
	count := func(filter ...string) (int, error) {
		out, err := s.boundary.CLI(ctx, append([]string{"message", "list", "-o", "id"}, filter...)...)
		return len(strings.Fields(out)), err
	}
	none := func(filter ...string) (err error) {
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
		err = none(owned...)
	}
	k.takeover = time.Since(at)
	if err == nil {
		err = none("--state", "without-shadow,few-holders,waiting-for-content")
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

// measureRestarts measures the start of a member that has the messages of rows.
func (f *Figures) measureRestarts(ctx context.Context, s *system, rows []Row) error {
	for _, row := range rows {
		for _, run := range row.Runs {
			if row.System == s.name {
				f.Rows += run.Messages
			}
		}
	}
	m := s.boundary.Members[0]
	m.Stop()
	for _, took := range []*time.Duration{&f.Stopped, &f.Killed} {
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

// write writes the last sections of the page.
func (f Figures) write(w io.Writer) {
	row := func(what, format string, value any) { fmt.Fprintf(w, "| %s | "+format+" |\n", what, value) }
	fmt.Fprintf(w, failoverText, kills, takeoverParams["shadow-resubmit-time-span"])
	row("Another member accepts a message", "%.1f s", f.Accepts.Seconds())
	row(fmt.Sprintf("Other members have taken over the leader's %d queued messages", f.Owned), "%.1f s", f.Takeover.Seconds())
	row("Redundancy is restored for those messages", "%.1f s", f.Protected.Seconds())
	row(fmt.Sprintf("Member startup with %d queued messages, after a clean shutdown", f.Rows), "%.1f s", f.Stopped.Seconds())
	row("Member startup with the same queue, after ´kill -9´", "%.1f s", f.Killed.Seconds())

	io.WriteString(w, "\n## Resource usage per member\n\n| Measurement | Result |\n|---|--:|\n")
	row("Resident memory of a new member", "%d MB", f.New>>20)
	row(fmt.Sprintf("Resident memory with %d idle SMTP sessions", idleSessions), "%d MB", f.WithSessions>>20)
	row("Resident memory after the realistic workload", "%d MB", f.Busy>>20)
	row("Total disk space per byte of realistic mail in the Safety Net", "%.2f bytes", f.Stored)
	row("Idle CPU usage, as a percentage of one core", "%.1f %%", f.RestShare)
	row("Idle disk writes", "%.0f MB per hour", f.RestWritten/(1<<20))
}

const failoverText = `
## Leader failover and startup time

The first three rows show how long the cluster takes to recover after its leader is killed with ´kill -9´. Each is the median ` +
	`of %d runs, with ´shadow-resubmit-time-span´ set to %s. For recovery times after other failures, see ` +
	`[Guarantees](../reference/guarantees.md).

| Measurement | Time |
|---|--:|
`

// machine describes the machine on which the benchmarks run.
func machine(dir string) string {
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
