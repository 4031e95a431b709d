package mail

import (
	"fmt"
	"strconv"
	"strings"
)

// sizeUnits lists the size suffixes used in settings and command output.
// ParseSize and FormatSize use the first one that matches, so larger units must
// precede smaller ones of the same base, and "B" must be last.
var sizeUnits = []struct {
	name  string
	bytes int64
}{{"GiB", 1 << 30}, {"MiB", 1 << 20}, {"KiB", 1 << 10}, {"GB", 1e9}, {"MB", 1e6}, {"KB", 1e3}, {"B", 1}}

// ParseSize parses a size such as "150MiB", "10MB" or "4096", and returns it in
// bytes. The number must be a non-negative integer.
func ParseSize(s string) (int64, error) {
	digits, unit := s, int64(1)
	for _, u := range sizeUnits {
		if before, ok := strings.CutSuffix(s, u.name); ok {
			digits, unit = strings.TrimSpace(before), u.bytes
			break
		}
	}
	n, err := strconv.ParseInt(digits, 10, 64)
	if err != nil || n < 0 || n > (1<<62)/unit {
		return 0, fmt.Errorf("invalid size %q: expected a value such as 150MiB, 10MB or 4096", s)
	}
	return n * unit, nil
}

// FormatSize formats n bytes for ParseSize, without rounding. It uses the
// largest unit that divides n exactly, preferring binary units, and falls back
// to a plain number.
func FormatSize(n int64) string {
	for _, u := range sizeUnits {
		if u.bytes > 1 && n > 0 && n%u.bytes == 0 {
			return strconv.FormatInt(n/u.bytes, 10) + u.name
		}
	}
	return strconv.FormatInt(n, 10)
}
