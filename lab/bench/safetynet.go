package bench

import (
	"context"
	"fmt"
	"io/fs"
	"path/filepath"
	"strings"
	"time"

	"mailraft/cmd/mailraft/loopback"
	"mailraft/lab/prefill"
)

// safetyNet fills the Safety Net of a boundary with messages.
type safetyNet struct {
	Plan
	messages int // number of messages
	size     int // of each message, in bytes
	mail     *sink
}

// databases is the number of databases with messages in the Safety Net. New mail goes to DB1.
const databases = 10

// freshEvery is the interval of new messages. They measure latency and cause little load.
const freshEvery = 20 * time.Millisecond

func databaseName(i int) string { return fmt.Sprintf("DB%d", i+2) }

// boundary starts a boundary that delivers all mail to the sink.
func (p *safetyNet) boundary(ctx context.Context, name string) (*system, error) {
	s, err := startBoundary(ctx, loopback.Options{Exe: p.Exes[0], Dir: filepath.Join(p.Dir, name), Wait: 2 * time.Minute})
	if err != nil {
		return nil, err
	}
	s.name = name
	commands := [][]string{
		{"database", "copy", "add", "DB1", "s=" + p.mail.addr()},
		{"database", "activate", "DB1", "--copy", "s", "--reason", "measuring"},
	}
	for i := range databases {
		name := databaseName(i)
		commands = append(commands, []string{"database", "add", name, "--copy", "a=" + p.mail.addr()},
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

// fillStores stops the members and fills their stores.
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

// dirSize returns the total size of the files below dir.
func dirSize(dir string) (n int64) {
	_ = filepath.WalkDir(dir, func(_ string, d fs.DirEntry, err error) error {
		if err != nil {
			return nil // removed meanwhile
		}
		if fi, err := d.Info(); err == nil && fi.Mode().IsRegular() {
			n += fi.Size()
		}
		return nil
	})
	return n
}
