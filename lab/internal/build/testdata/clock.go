package cluster

import (
	"fmt"
	"os"
	"strings"
	"sync"
	"time"
)

// errorKept is how long the content of the file is used before it is read again.
const errorKept = 10 * time.Millisecond

var clockError struct {
	sync.Mutex
	by   time.Duration
	read time.Time
}

// WallTime returns the wall clock plus the error in the file MAILRAFT_TEST_CLOCK.
func WallTime() time.Time {
	path, now := os.Getenv("MAILRAFT_TEST_CLOCK"), time.Now()
	if path == "" {
		return now
	}
	clockError.Lock()
	defer clockError.Unlock()
	if now.Sub(clockError.read) > errorKept {
		text, err := os.ReadFile(path)
		if err == nil {
			clockError.by, err = time.ParseDuration(strings.TrimSpace(string(text)))
		}
		if err != nil {
			panic(fmt.Sprintf("MAILRAFT_TEST_CLOCK: %v", err))
		}
		clockError.read = now
	}
	return now.Add(clockError.by)
}
