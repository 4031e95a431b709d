package bench

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"
)

// This file reads resource usage from /proc. The benchmarks use it to report
// the cost per message, and to detect other activity on the machine.

// usage is the cumulative resource usage of a set of processes.
type usage struct {
	cpu     time.Duration
	written int64 // bytes written to disk, excluding file system metadata
}

// tick is the unit of CPU time in /proc. USER_HZ is 100 on Linux.
const tick = 10 * time.Millisecond

// usageOf returns the total usage of the given processes, including their
// exited children.
func usageOf(pids []int) usage {
	var u usage
	for _, pid := range pids {
		f := statFields(pid)
		if len(f) < 15 {
			continue // the process has exited
		}
		for _, i := range []int{11, 12, 13, 14} { // utime, stime, cutime, cstime
			n, _ := strconv.ParseInt(f[i], 10, 64)
			u.cpu += time.Duration(n) * tick
		}
		n, _ := strconv.ParseInt(procField(pid, "io", "write_bytes:"), 10, 64)
		u.written += n
	}
	return u
}

// statFields returns the fields of /proc/PID/stat that follow the command name,
// which may itself contain spaces. It returns nil if the file can't be read.
func statFields(pid int) []string {
	b, err := os.ReadFile(fmt.Sprintf("/proc/%d/stat", pid))
	if err != nil {
		return nil
	}
	_, rest, _ := strings.Cut(string(b[strings.LastIndexByte(string(b), ')'):]), " ")
	return strings.Fields(rest)
}

// procField returns the value that follows name in /proc/PID/file, or "" if
// there is none.
func procField(pid int, file, name string) string {
	b, err := os.ReadFile(fmt.Sprintf("/proc/%d/%s", pid, file))
	if err != nil {
		return ""
	}
	for line := range strings.Lines(string(b)) {
		if f := strings.Fields(line); len(f) > 1 && f[0] == name {
			return f[1]
		}
	}
	return ""
}

// memoryOf returns a process's resident memory in bytes.
func memoryOf(pid int) int64 {
	kib, _ := strconv.ParseInt(procField(pid, "status", "VmRSS:"), 10, 64)
	return kib << 10
}

// descendants returns the PIDs of root and all its descendants.
func descendants(root int) []int {
	all := []int{root}
	stats, _ := filepath.Glob("/proc/[0-9]*")
	parent := map[int]int{}
	for _, dir := range stats {
		pid, _ := strconv.Atoi(filepath.Base(dir))
		if f := statFields(pid); len(f) > 1 {
			parent[pid], _ = strconv.Atoi(f[1])
		}
	}
	for i := 0; i < len(all); i++ {
		for pid, p := range parent {
			if p == all[i] && !slices.Contains(all, pid) {
				all = append(all, pid)
			}
		}
	}
	return all
}

// busyTime returns the machine's total non-idle CPU time since boot, across all cores.
func busyTime() time.Duration {
	b, _ := os.ReadFile("/proc/stat")
	return parseBusyTime(string(b))
}

// parseBusyTime extracts the non-idle CPU time from the text of /proc/stat.
func parseBusyTime(stat string) time.Duration {
	line, _, _ := strings.Cut(stat, "\n")
	var n int64
	for i, f := range strings.Fields(line) {
		// Skip the label, idle, iowait, and the guest times, which are already
		// in user and nice. Steal counts, since other VMs disturb a benchmark too.
		if i == 0 || i == 4 || i == 5 || i == 9 || i == 10 {
			continue
		}
		v, _ := strconv.ParseInt(f, 10, 64)
		n += v
	}
	return time.Duration(n) * tick
}

// ownTime returns the CPU time used by this process, which is the load generator.
func ownTime() time.Duration {
	var r syscall.Rusage
	_ = syscall.Getrusage(syscall.RUSAGE_SELF, &r)
	return time.Duration(r.Utime.Nano() + r.Stime.Nano())
}
