package config

import (
	"bytes"
	"math"
	"os"
	"path/filepath"
	"strconv"

	"mailraft/internal/platform"
)

// maxMemory returns the number of bytes of memory available to this process,
// which is the lower of its cgroup limit and the machine's RAM. It returns 0 if
// neither is known.
//
// This is the default for pressure.memory-max, so that a member in a container
// starts rejecting new mail before it's OOM-killed.
func maxMemory() int64 {
	const cgroup1File = "/sys/fs/cgroup/memory/memory.limit_in_bytes"
	limit := int64(math.MaxInt64)
	for _, path := range append(cgroupFiles("/proc/self/cgroup", "/sys/fs/cgroup"), cgroup1File) {
		b, err := os.ReadFile(path)
		if err != nil {
			continue
		}
		n, err := strconv.ParseInt(string(bytes.TrimSpace(b)), 10, 64)
		if err == nil && n > 0 { // an unlimited cgroup contains "max"
			limit = min(limit, n)
		}
	}

	if total, err := platform.TotalMemory(); err == nil {
		limit = min(limit, int64(total))
	}

	if limit == math.MaxInt64 {
		return 0
	}
	return limit
}

// cgroupFiles returns the paths of the memory.max files for the process's
// cgroup v2 group and its ancestors. self is the path of /proc/self/cgroup, and
// root is the cgroup mount point.
func cgroupFiles(self, root string) []string {
	b, err := os.ReadFile(self)
	if err != nil {
		return nil
	}
	var files []string
	for line := range bytes.Lines(b) {
		// The cgroup v2 line looks like "0::/system.slice/mailraft.service".
		path, ok := bytes.CutPrefix(bytes.TrimSpace(line), []byte("0::"))
		if !ok {
			continue
		}
		for dir := filepath.Join(root, string(path)); len(dir) >= len(root); dir = filepath.Dir(dir) {
			files = append(files, filepath.Join(dir, "memory.max"))
		}
	}
	return files
}
