package torture

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"syscall"
	"time"

	"mailraft/admin/api"
	"mailraft/cmd/mailraft/loopback"
	"mailraft/lab/internal/memberlog"
)

// This file applies the faults chosen by plan.go to real processes, networks
// and disks, and clears them afterwards.

// unsupportedReason explains why f can't be injected on this machine. It
// returns "" if f is supported.
func (r *run) unsupportedReason(f Fault) string {
	switch f {
	case Isolate, Deaf, Mute:
		if r.net == nil {
			return "network partitions require root and network namespaces"
		}
	case Lossy:
		if r.net == nil || r.net.lossMethod == nil {
			return "packet loss requires root, network namespaces, and tc (netem) or nft"
		}
	case DiskFull, DiskLow:
		if !r.disks {
			return "disk space faults require root and mount namespaces"
		}
	}
	return ""
}

// inject injects s.Fault and returns a function that clears it. For one-off
// faults, such as a restart or disk corruption, that function does nothing.
func (r *run) inject(s Step) (end func()) {
	m := r.b.Members[s.Member]
	none := func() {}
	switch s.Fault {
	case Kill:
		return r.kill(s.Member)
	case KillMajority:
		return r.kill(r.hostsFrom(s.Member)[:r.Topology.Hosts()/2+1]...)
	case KillAll:
		return r.kill(r.hostsFrom(0)...)
	case Freeze:
		r.logError(m.Signal(syscall.SIGSTOP))
		return func() { r.logError(m.Signal(syscall.SIGCONT)) }
	case Restart:
		m.Stop()
		r.logError(m.Start())
	case Isolate, Deaf, Mute:
		return r.partition(s)
	case Lossy:
		r.logError(r.net.startLoss(s.Member))
		return func() { r.logError(r.net.stopLoss(s.Member)) }
	case DiskFull, DiskLow:
		return r.fillDisk(s)
	case SlowDisk:
		return r.setDiskFault(s.Member, fmt.Sprint(time.Duration(20+s.Rand%400)*time.Millisecond))
	case FailingDisk:
		return r.setDiskFault(s.Member, "fail")
	case ClockJump:
		off := time.Duration(s.Rand%uint64(96*time.Hour)) - 48*time.Hour
		r.logError(replaceFile(r.clockFile(s.Member), off.String()))
		return func() { r.logError(replaceFile(r.clockFile(s.Member), "0s")) }
	case Wipe, FlipContent, TruncateContent, FlipLog, FlipState:
		r.damageDisk(s)
	default:
		return r.runOperation(s.Fault, s.Rand)
	}
	return none
}

// injectSecond injects s.Second, if any, and returns a function that clears it.
// Second faults are all operations (see runOperation), and are skipped if
// s.Fault is an operation too.
func (r *run) injectSecond(s Step) (end func()) {
	if s.Second == "" || s.Fault == Failover || s.Fault == Activate || s.Fault == TransferLeader {
		return func() {}
	}
	return r.runOperation(s.Second, s.Rand)
}

// runOperation performs a fault that doesn't target a member: it either stops
// the active mailbox server or runs an admin command. A failed command is only
// logged, since the cluster may not have a quorum.
func (r *run) runOperation(f Fault, draw uint64) (end func()) {
	switch f {
	case Failover:
		s := r.sinks[draw%2]
		if active, err := r.activeSink(); err == nil {
			s = active
		}
		s.stop()
		return func() { r.logError(s.start()) }
	case Activate:
		if active, err := r.activeSink(); err == nil {
			_, err = r.cli("database", "activate", "DB2", "--copy", r.otherSink(active).name)
			r.logCommandError(f, err)
		}
	case Resubmit:
		_, err := r.cli("resubmit", "add", "--database", "DB2", "--start", "30s")
		r.logCommandError(f, err)
	case TransferLeader:
		_, err := r.cli("boundary", "transfer-leader")
		r.logCommandError(f, err)
	}
	return func() {}
}

func (r *run) logCommandError(f Fault, err error) {
	if err != nil {
		r.log("%s: %.200s", f, err.Error())
	}
}

// logError logs err, if it's non-nil, as a problem with the test environment
// rather than a violation.
func (r *run) logError(err error) {
	if err != nil {
		r.log("cannot complete this step: %v", err)
	}
}

// hostsFrom returns every host index, starting at first and wrapping around.
func (r *run) hostsFrom(first int) (hosts []int) {
	for i := range r.Topology.Hosts() {
		hosts = append(hosts, (first+i)%r.Topology.Hosts())
	}
	return hosts
}

// kill sends SIGKILL to the given members and waits for them to exit. It
// returns a function that restarts them.
func (r *run) kill(which ...int) (end func()) {
	for _, i := range which { // kill them all before any can react
		if pid := r.b.Members[i].PID(); pid != 0 {
			r.logError(syscall.Kill(pid, syscall.SIGKILL))
		}
	}
	for _, i := range which {
		if r.b.Members[i].Running() {
			_ = r.b.Members[i].Signal(syscall.SIGKILL) // waits for the process to exit
		}
	}
	return func() {
		for _, i := range which {
			r.logError(r.b.Members[i].Start())
		}
	}
}

// partition drops traffic between s.Member and all other members, in one or
// both directions depending on s.Fault. It returns a function that restores the
// links.
func (r *run) partition(s Step) (end func()) {
	var pairs [][2]int
	for _, k := range r.hostsFrom(s.Member)[1:] {
		if s.Fault != Mute {
			pairs = append(pairs, [2]int{k, s.Member})
		}
		if s.Fault != Deaf {
			pairs = append(pairs, [2]int{s.Member, k})
		}
	}
	for _, p := range pairs {
		r.logError(r.net.cut(p[0], p[1]))
	}
	return func() {
		for _, p := range pairs {
			r.logError(r.net.heal(p[0], p[1]))
		}
	}
}

// fillDisk fills a member's disk, either completely (DiskFull) or to below
// space-min (DiskLow). It returns a function that frees the space.
func (r *run) fillDisk(s Step) (end func()) {
	dir := r.b.Members[s.Member].Dir
	file := filepath.Join(dir, "filler")
	var st syscall.Statfs_t
	if err := syscall.Statfs(dir, &st); err != nil {
		r.logError(err)
		return func() {}
	}
	size := int64(st.Bavail) * st.Bsize
	if s.Fault == DiskLow {
		size -= 20 << 20
	} else {
		r.mayStop[s.Member] = true
	}
	f, err := os.OpenFile(file, os.O_CREATE|os.O_WRONLY, 0o600)
	if err == nil {
		err = allocate(f, size)
		f.Close()
	}
	r.logError(err)
	return func() { r.logError(os.Remove(file)) }
}

// allocate grows f to size bytes. It stops early if the disk fills up, which
// can happen because the member is still writing. We allocate in small chunks
// because a failed allocation is rolled back entirely, and that's slow for a
// large one.
func allocate(f *os.File, size int64) error {
	const page = 4 << 10
	for done, step := int64(0), int64(4<<20); done < size && step >= page; {
		n := min(step, size-done)
		switch err := syscall.Fallocate(int(f.Fd()), 0, done, n); {
		case err == nil:
			done += n
		case errors.Is(err, syscall.ENOSPC):
			step /= 2
		case !errors.Is(err, syscall.EINTR):
			return err
		}
	}
	return nil
}

// setDiskFault writes text to member i's disk control file (see build.Disk),
// and returns a function that resets it.
func (r *run) setDiskFault(i int, text string) (end func()) {
	r.mayStop[i] = true
	r.logError(replaceFile(r.diskFile(i), text))
	return func() { r.logError(replaceFile(r.diskFile(i), "")) }
}

// replaceFile sets the contents of a control file. The update is atomic, since
// a member may read the file at any time.
func replaceFile(file, text string) error {
	tmp := file + ".new"
	if err := os.WriteFile(tmp, []byte(text), 0o600); err != nil {
		return err
	}
	return os.Rename(tmp, file)
}

// activeSink returns the mailbox server for the active copy.
func (r *run) activeSink() (*sink, error) {
	var d api.One[api.Database]
	if err := r.cliJSON(&d, "database", "show", "DB2"); err != nil {
		return nil, err
	}
	for _, s := range r.sinks {
		if s.name == d.Item.Active {
			return s, nil
		}
	}
	return nil, fmt.Errorf("unknown active copy %q", d.Item.Active)
}

func (r *run) otherSink(s *sink) *sink {
	if s == r.sinks[0] {
		return r.sinks[1]
	}
	return r.sinks[0]
}

// minUptime is how long a member must stay up for us to consider it started.
const minUptime = 1500 * time.Millisecond

// restartStopped restarts any members that have exited. It records a violation
// if no fault explains an exit, or if a member won't stay up, in which case it
// also replaces the member.
func (r *run) restartStopped() {
	for i, m := range r.b.Members {
		if m.Running() {
			continue
		}
		if !r.mayStop[i] {
			r.violation("%s stopped unexpectedly: %s", m.Name, memberlog.LastLine(m))
		} else {
			r.log("%s stopped as expected: %.300s", m.Name, memberlog.LastLine(m))
		}
		r.logError(m.Start())
		r.sleep(minUptime)
		if !m.Running() {
			r.violation("%s failed to restart: %s", m.Name, memberlog.LastLine(m))
			r.replace(i, m)
		}
	}
	clear(r.mayStop)
}

// replace wipes m, which is member i, and has it rejoin the cluster. It retries
// for up to a minute before recording a violation.
func (r *run) replace(i int, m *loopback.Member) {
	ctx, cancel := context.WithTimeout(r.ctx, time.Minute)
	defer cancel()
	for {
		err := r.b.Replace(ctx, m)
		if err == nil {
			break
		}
		if r.log("%s cannot be replaced yet: %.200s", m.Name, err.Error()); ctx.Err() != nil {
			r.violation("%s could not be replaced: %v", m.Name, err)
			return
		}
		r.sleep(time.Second)
	}
	r.damagedAt[i] = time.Now()
}
