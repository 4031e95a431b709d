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

// Benchmarks report what a message costs, and must notice other work on the machine. This file reads the usage of processes
// from /proc for both.

// usage is the resource usage of processes since their start.
type usage struct {
	cpu     time.Duration
	written int64 // bytes written to disk, without file system metadata
}

// tick is the unit of CPU times in /proc (USER_HZ), which is 100 Hz on Linux.
const tick = 10 * time.Millisecond

// usageOf returns the total usage of the processes and of their children that have ended.
func usageOf(pids []int) usage {
	var u usage
	for _, pid := range pids {
		f := statFields(pid)
		if len(f) < 15 {
			continue // the process has ended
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

// statFields returns the fields of /proc/PID/stat after the command name, which can
// contain spaces.
func statFields(pid int) []string {
	b, err := os.ReadFile(fmt.Sprintf("/proc/%d/stat", pid))
	if err != nil {
		return nil
	}
	_, rest, _ := strings.Cut(string(b[strings.LastIndexByte(string(b), ')'):]), " ")
	return strings.Fields(rest)
}

// procField returns the value after name in a file of /proc/PID.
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

// memoryOf returns the resident memory of a process in bytes.
func memoryOf(pid int) int64 {
	kib, _ := strconv.ParseInt(procField(pid, "status", "VmRSS:"), 10, 64)
	return kib << 10
}

// descendants returns a process and all its descendants.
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

// busyTime returns the total time that all processors were busy.
func busyTime() time.Duration {
	b, _ := os.ReadFile("/proc/stat")
	line, _, _ := strings.Cut(string(b), "\n")
	var n int64
	for i, f := range strings.Fields(line) {
		if i == 0 || i == 4 || i == 5 || i == 8 || i == 9 { // the name, idle, iowait, and guest times, which are part of user times
			continue
		}
		v, _ := strconv.ParseInt(f, 10, 64)
		n += v
	}
	return time.Duration(n) * tick
}

// ownTime returns the CPU time of this process, which generates the load.
func ownTime() time.Duration {
	var r syscall.Rusage
	_ = syscall.Getrusage(syscall.RUSAGE_SELF, &r)
	return time.Duration(r.Utime.Nano() + r.Stime.Nano())
}
