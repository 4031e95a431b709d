package bench

import (
	"context"
	"fmt"
	"io/fs"
	"path/filepath"
	"strings"
	"time"

	"mailraft/cmd/mailraft/loopback"
	"mailraft/lab/internal/prefill"
)

// safetyNet sets up a cluster for the Growth benchmark, with its Safety Net
// preloaded with delivered messages.
type safetyNet struct {
	Plan
	messages int // number to preload
	size     int // message size in bytes
	sink     *sink
}

// databases is the number of databases that the preloaded messages are spread
// across, starting at DB2. New mail goes to DB1.
const databases = 10

// newMailInterval is the interval between the messages that we use to measure
// latency. It's long enough that they add little load.
const newMailInterval = 20 * time.Millisecond

func databaseName(i int) string { return fmt.Sprintf("DB%d", i+2) }

// startCluster starts a cluster whose databases all deliver to the sink. Its
// queues are initially suspended.
func (p *safetyNet) startCluster(ctx context.Context, name string) (*system, error) {
	s, err := startBoundary(ctx, loopback.Options{Exe: p.Exes[0], Dir: filepath.Join(p.Dir, name), StartTimeout: 2 * time.Minute})
	if err != nil {
		return nil, err
	}
	s.name = name
	commands := [][]string{
		{"database", "copy", "add", "DB1", "s=" + p.sink.addr()},
		{"database", "activate", "DB1", "--copy", "s", "--reason", "measuring"},
	}
	for i := range databases {
		name := databaseName(i)
		commands = append(commands, []string{"database", "add", name, "--copy", "a=" + p.sink.addr()},
			[]string{"directory", "domain", "add", strings.ToLower(name) + ".test", "--any-mailbox", "--database", name})
	}
	for _, c := range commands {
		if _, err := s.boundary.CLI(ctx, c...); err != nil {
			s.stop()
			return nil, err
		}
	}
	return s, nil
}

// fillStores stops the members and writes the messages directly into their data
// directories.
func (p *safetyNet) fillStores(ctx context.Context, s *system) error {
	s.boundary.Stop()
	o := prefill.Options{Messages: p.messages, Size: p.size, Progress: func(n int) {
		if n%100_000 == 0 {
			fmt.Fprintf(p.Out, "%d messages stored\n", n)
		}
	}}
	for i := range 5000 {
		o.Recipients = append(o.Recipients, fmt.Sprintf("user%d@%s.test", i, strings.ToLower(databaseName(i%databases))))
	}
	o.Text = func() []byte { return randomText(p.size) }
	var others []string
	for _, m := range s.boundary.Members[1:] {
		others = append(others, m.Dir)
	}
	return prefill.Fill(ctx, s.boundary.Members[0].Dir, others, o)
}

// dirSize returns the total size in bytes of the regular files under dir.
func dirSize(dir string) (n int64) {
	_ = filepath.WalkDir(dir, func(_ string, d fs.DirEntry, err error) error {
		if err != nil {
			return nil // deleted during the walk
		}
		if fi, err := d.Info(); err == nil && fi.Mode().IsRegular() {
			n += fi.Size()
		}
		return nil
	})
	return n
}
