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
	"mailraft/lab/memberlog"
)

// This file carries out the faults that plan.go has drawn. It applies them to real processes, networks and disks, and
// undoes them afterwards.

// whyUnsupported returns why this machine cannot inject a fault, or "" if it can.
func (r *run) whyUnsupported(f Fault) string {
	switch f {
	case Isolate, Deaf, Mute:
		if r.net == nil {
			return "network partitions require root and network namespaces"
		}
	case Lossy:
		if r.net == nil || r.net.loss == nil {
			return "packet loss requires root, network namespaces, and tc (netem) or nft"
		}
	case Full, Tight:
		if !r.disks {
			return "disk space faults require root and mount namespaces"
		}
	}
	return ""
}

// begin injects a fault, and returns a function that ends it.
func (r *run) begin(s Step) (end func()) {
	m := r.b.Members[s.Member]
	none := func() {}
	switch s.Fault {
	case Kill:
		return r.kill(s.Member)
	case KillMost:
		return r.kill(r.hostsFrom(s.Member)[:r.Shape.Hosts()/2+1]...)
	case KillAll:
		return r.kill(r.hostsFrom(0)...)
	case Freeze:
		r.logError(m.Signal(syscall.SIGSTOP))
		return func() { r.logError(m.Signal(syscall.SIGCONT)) }
	case Restart:
		m.Stop()
		r.logError(m.Start())
	case Isolate, Deaf, Mute:
		return r.cutOff(s)
	case Lossy:
		r.logError(r.net.startLoss(s.Member))
		return func() { r.logError(r.net.stopLoss(s.Member)) }
	case Full, Tight:
		return r.fill(s)
	case SlowDisk:
		return r.setDiskFault(s.Member, fmt.Sprint(time.Duration(20+s.Draw%400)*time.Millisecond))
	case BadDisk:
		return r.setDiskFault(s.Member, "fail")
	case Clock:
		off := time.Duration(s.Draw%uint64(96*time.Hour)) - 48*time.Hour
		r.logError(replaceFile(r.clockFile(s.Member), off.String()))
		return func() { r.logError(replaceFile(r.clockFile(s.Member), "0s")) }
	case Wipe, FlipMail, CutMail, FlipLog, FlipRows:
		r.damageDisk(s)
	default:
		return r.runOperation(s.Fault, s.Draw)
	}
	return none
}

// beginSecond injects the second fault of a step, unless the first is of the same kind.
func (r *run) beginSecond(s Step) (end func()) {
	if s.Second == "" || s.Fault == Failover || s.Fault == Activate || s.Fault == Lead {
		return func() {}
	}
	return r.runOperation(s.Second, s.Draw)
}

// runOperation stops a mailbox server, or runs a command of an operator. The command can
// fail, because there may be no quorum.
func (r *run) runOperation(f Fault, draw uint64) (end func()) {
	switch f {
	case Failover:
		s := r.sinks[draw%2]
		if active, err := r.active(); err == nil {
			s = active
		}
		s.stop()
		return func() { r.logError(s.start()) }
	case Activate:
		if active, err := r.active(); err == nil {
			_, err = r.cli("database", "activate", "DB2", "--copy", r.other(active).name)
			r.logRefusal(f, err)
		}
	case Resubmit:
		_, err := r.cli("resubmit", "add", "--database", "DB2", "--start", "30s")
		r.logRefusal(f, err)
	case Lead:
		_, err := r.cli("boundary", "transfer-leader")
		r.logRefusal(f, err)
	}
	return func() {}
}

func (r *run) logRefusal(f Fault, err error) {
	if err != nil {
		r.log("%s: %.200s", f, err.Error())
	}
}

// logError logs an error of the test environment. It is not a violation.
func (r *run) logError(err error) {
	if err != nil {
		r.log("cannot complete this step: %v", err)
	}
}

// hostsFrom returns the indexes of all hosts, beginning with first.
func (r *run) hostsFrom(first int) (hosts []int) {
	for i := range r.Shape.Hosts() {
		hosts = append(hosts, (first+i)%r.Shape.Hosts())
	}
	return hosts
}

func (r *run) kill(which ...int) (end func()) {
	for _, i := range which { // kill all before one of them can react
		if pid := r.b.Members[i].PID(); pid != 0 {
			r.logError(syscall.Kill(pid, syscall.SIGKILL))
		}
	}
	for _, i := range which {
		if r.b.Members[i].Running() {
			_ = r.b.Members[i].Signal(syscall.SIGKILL) // waits until the process has ended
		}
	}
	return func() {
		for _, i := range which {
			r.logError(r.b.Members[i].Start())
		}
	}
}

func (r *run) cutOff(s Step) (end func()) {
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

// fill leaves no space on a member's disk (Full), or less than space-min (Tight).
func (r *run) fill(s Step) (end func()) {
	dir := r.b.Members[s.Member].Dir
	file := filepath.Join(dir, "filler")
	var st syscall.Statfs_t
	if err := syscall.Statfs(dir, &st); err != nil {
		r.logError(err)
		return func() {}
	}
	size := int64(st.Bavail) * st.Bsize
	if s.Fault == Tight {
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

// allocate extends a file to size, or until the disk is full, because the member keeps writing. It goes in steps,
// since an allocation that fails is undone as a whole, which takes long for a large one.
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

func (r *run) setDiskFault(i int, text string) (end func()) {
	r.mayStop[i] = true
	r.logError(replaceFile(r.diskFile(i), text))
	return func() { r.logError(replaceFile(r.diskFile(i), "")) }
}

// replaceFile replaces a file atomically, because a member may read it at any time.
func replaceFile(file, text string) error {
	tmp := file + ".new"
	if err := os.WriteFile(tmp, []byte(text), 0o600); err != nil {
		return err
	}
	return os.Rename(tmp, file)
}

// active returns the mailbox server of the active copy.
func (r *run) active() (*sink, error) {
	var d api.One[api.Database]
	if err := r.read(&d, "database", "show", "DB2"); err != nil {
		return nil, err
	}
	for _, s := range r.sinks {
		if s.name == d.Item.Active {
			return s, nil
		}
	}
	return nil, fmt.Errorf("unknown active copy %q", d.Item.Active)
}

func (r *run) other(s *sink) *sink {
	if s == r.sinks[0] {
		return r.sinks[1]
	}
	return r.sinks[0]
}

// aliveTime is how long a member must run to count as started.
const aliveTime = 1500 * time.Millisecond

// startStopped starts all members that have stopped. It is a violation if no fault
// explains why they did.
func (r *run) startStopped() {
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
		r.pause(aliveTime)
		if !m.Running() {
			r.violation("%s failed to restart: %s", m.Name, memberlog.LastLine(m))
			r.replace(i, m)
		}
	}
	clear(r.mayStop)
}

// replace removes the data of a member and lets it join again.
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
		r.pause(time.Second)
	}
	r.damagedAt[i] = time.Now()
}
