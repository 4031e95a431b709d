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

// Figures has the results for memory, failover and restarts.
type Figures struct {
	RSS, IdleRSS int64 // of a new member, without and with idle sessions
	Idle         int
	Leader       time.Duration // median time from kill -9 of the leader until another member leads
	Takeover     time.Duration // median time from kill -9 until all its messages have another primary server
	Owned        int           // approximate number of these messages
	Protected    time.Duration // median time from kill -9 until all its messages are redundant again
	Rows         int           // messages on the restarted member
	Stopped      time.Duration // start time after a clean stop
	Killed       time.Duration // start time after kill -9
	Loaded       int64         // RSS of this member before the restart
}

const (
	idleSessions  = 2000
	kills         = 3
	takeoverMails = 600
)

// takeoverParams are the settings of "mailraft demo".
var takeoverParams = map[string]string{"shadow-resubmit-time-span": "5s"}

// measureFailover measures idle sessions and failovers with a new boundary.
func (p Plan) measureFailover(ctx context.Context, f *Figures) error {
	fmt.Fprintln(p.Out, "idle sessions and failover")
	s, err := startBoundary(ctx, loopback.Options{Exe: p.Exes[0], Dir: filepath.Join(p.Dir, "fresh"), Params: takeoverParams})
	if err != nil {
		return err
	}
	defer s.stop()
	if err := measureIdle(ctx, s.boundary.Members[0], f); err != nil {
		return fmt.Errorf("idle sessions: %w", err)
	}
	var leader, takeover, protected []float64
	for range kills {
		var k recoveryTimes
		if k, err = killLeader(ctx, s, f); err != nil {
			err = fmt.Errorf("kill the leader: %w", err)
			break // keep the results so far
		}
		leader = append(leader, k.leader.Seconds())
		takeover = append(takeover, k.takeover.Seconds())
		protected = append(protected, k.protected.Seconds())
	}
	f.Leader = time.Duration(median(leader) * float64(time.Second))
	f.Takeover = time.Duration(median(takeover) * float64(time.Second))
	f.Protected = time.Duration(median(protected) * float64(time.Second))
	return err
}

// recoveryTimes has the times from the death of a leader until another member leads, until its
// messages have another primary server, and until they are redundant again.
type recoveryTimes struct{ leader, takeover, protected time.Duration }

// measureIdle opens sessions that are idle after EHLO, and measures the memory of the member.
func measureIdle(ctx context.Context, m *loopback.Member, f *Figures) error {
	f.RSS = memoryOf(m.PID())
	var sessions []*Session
	defer func() {
		for _, s := range sessions {
			s.Close()
		}
	}()
	for range idleSessions {
		s, err := Dial(ctx, m.SMTP)
		if err != nil {
			return fmt.Errorf("after %d: %w", len(sessions), err)
		}
		sessions = append(sessions, s)
	}
	if err := sleep(ctx, 2*time.Second); err != nil {
		return err
	}
	f.Idle, f.IdleRSS = len(sessions), memoryOf(m.PID())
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
	for ; err == nil; err = sleep(ctx, 10*time.Millisecond) {
		if _, e := s.boundary.Leader(ctx); e == nil {
			break
		}
	}
	k.leader = time.Since(at)
	if err == nil {
		err = none(owned...)
	}
	k.takeover = time.Since(at)
	if err == nil {
		err = none("--state", "without-shadow,fewer-copies,waiting-for-content")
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

// restart measures the start of a member that has many messages.
func (p Plan) restart(ctx context.Context, s *system, rows int, f *Figures) error {
	fmt.Fprintln(p.Out, "restart")
	m := s.boundary.Members[0]
	f.Rows, f.Loaded = rows, memoryOf(m.PID())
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

// write writes the results, without those that are missing.
func (f Figures) write(w io.Writer) {
	if f == (Figures{}) {
		return
	}
	io.WriteString(w, "\n## Other figures\n\n| measurement | result |\n|---|---|\n")
	memory := func(bytes int64, format string, a ...any) {
		if bytes > 0 {
			fmt.Fprintf(w, "| "+format+" | %d MB |\n", append(a, bytes>>20)...)
		}
	}
	took := func(d time.Duration, format string, a ...any) {
		if d > 0 {
			fmt.Fprintf(w, "| "+format+" | %.1f s |\n", append(a, d.Seconds())...)
		}
	}
	memory(f.RSS, "memory of a new member (RSS)")
	memory(f.IdleRSS, "memory of a new member with %d idle sessions", f.Idle)
	memory(f.Loaded, "memory of a member after all load tests")
	took(f.Leader, "time until a new leader after kill -9 of the leader, median of %d", kills)
	took(f.Takeover, "time until the other members have taken over its messages (about %d, shadow-resubmit-time-span 5s), median of %d",
		f.Owned, kills)
	took(f.Protected, "time until these messages are redundant again")
	took(f.Stopped, "start of a member with %d messages after a clean stop", f.Rows)
	took(f.Killed, "start of a member with %d messages after kill -9", f.Rows)
}

// machine describes the machine on which the benchmarks run.
func machine(dir string) string {
	cpu, cores := "unknown processor", 0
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
	kind := "another file system"
	if syscall.Statfs(dir, &fs) == nil && fs.Type == 0xef53 {
		kind = "ext4"
	}
	kib, _ := strconv.ParseInt(strings.TrimSpace(mem), 10, 64)
	return fmt.Sprintf("%d × %s, %d GiB, Linux %s, %s", cores, cpu, kib>>20, strings.TrimSpace(string(kernel)), kind)
}
