package config

import (
	"bytes"
	"math"
	"os"
	"path/filepath"
	"strconv"

	"mailraft/internal/platform"
)

// memoryMax returns how much memory this process may use: the limit of its control group, or the memory of the
// machine. It returns 0 if neither is known. This is the default of pressure.memory-max, so that a member in a
// container rejects new mail before the kernel kills it for lack of memory.
func memoryMax() int64 {
	const cgroup1File = "/sys/fs/cgroup/memory/memory.limit_in_bytes"
	limit := int64(math.MaxInt64)
	for _, path := range append(cgroupFiles("/proc/self/cgroup", "/sys/fs/cgroup"), cgroup1File) {
		b, err := os.ReadFile(path)
		if err != nil {
			continue
		}
		n, err := strconv.ParseInt(string(bytes.TrimSpace(b)), 10, 64)
		if err == nil && n > 0 { // the file contains "max" if there is no limit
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

// cgroupFiles returns the files with the memory limits of the control group of the
// process (version 2), and of the groups around it.
func cgroupFiles(self, root string) []string {
	b, err := os.ReadFile(self)
	if err != nil {
		return nil
	}
	var files []string
	for line := range bytes.Lines(b) {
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
