//go:build e2e

package e2e

import (
	"bytes"
	"errors"
	"flag"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"mailraft/admin/api"
	"mailraft/cmd/mailraft/loopback"
	"mailraft/internal/mail"
)

var allFiles = flag.Bool("all-files", false, "damage each file in each way, instead of a few")

// dataFiles lists glob patterns covering every file in a data directory.
var dataFiles = []string{
	"LOCK", "crash", "in-flight", "short-runs", "mailraft.toml.valid",
	"identity/member.json", "identity/key.pem", "identity/cert.pem", "identity/ca.pem", "identity/boundary.secret", "identity/addresses.json",
	"raft/raft.db", "raft/raft.journal",
	"state/*.sst", "state/*.log", "state/MANIFEST-*", "state/OPTIONS-*", "state/marker.format-version.*", "state/marker.manifest.*", "state/LOCK",
	"content/*.seg", "content/*.idx", "content/LOCK",
	"tracking/*",
}

// corruptions lists the ways to corrupt a file. They ignore trailing zeros,
// because some files are larger than the data they hold.
var corruptions = map[string]func(path string, data []byte, used int) error{
	"delete": func(path string, _ []byte, _ int) error { return os.Remove(path) },
	"cut":    func(path string, _ []byte, used int) error { return os.Truncate(path, int64(used/2)) },
	"flip": func(path string, data []byte, used int) error {
		if used == 0 {
			data = []byte{0}
		}
		data[used/2] ^= 1
		return os.WriteFile(path, data, 0o600)
	},
}

// defaultCorruptions lists the cases that run without -all-files.
var defaultCorruptions = []string{"delete content/*.seg", "cut state/MANIFEST-*", "flip state/*.sst", "flip identity/member.json"}

// A file is corrupted on one member of a pair. The member must either repair
// itself, so that no mail is lost if its partner's disk fails too, or explain
// the fix in "mailraft check" or when it exits.
func TestCorruptFiles(t *testing.T) {
	t.Parallel()
	for _, pattern := range dataFiles {
		for kind := range corruptions {
			if name := kind + " " + pattern; *allFiles || slices.Contains(defaultCorruptions, name) {
				t.Run(strings.ReplaceAll(name, "/", " "), func(t *testing.T) {
					t.Parallel()
					testCorruptFile(t, pattern, kind)
				})
			}
		}
	}
}

func testCorruptFile(t *testing.T, pattern, kind string) {
	scrubSoon := func(_ int, text string) string { return "content.scrub-interval = \"2s\"\n" + text }
	b := startWithOptions(t, loopback.Options{Members: 2, Witness: true, EditConfig: scrubSoon})
	m1, m2 := b.Members[0], b.Members[1]
	b.cli("queue", "suspend", "DB1")
	s := b.newSender(10, 1, 0)
	s.Targets = []string{m2.SMTP}
	s.Run(b.ctx)
	m1.Stop() // the state gets a table, and the content an index
	b.startMember(m1)
	b.awaitReady()
	s.Run(b.ctx)
	b.kill(m1)

	if *allFiles {
		b.checkFilesAreKnown(m1)
	}
	paths, _ := filepath.Glob(filepath.Join(m1.Dir, pattern))
	if len(paths) == 0 {
		t.Fatal("no such file")
	}
	for _, path := range paths {
		data, err := os.ReadFile(path)
		if err := errors.Join(err, corruptions[kind](path, data, len(bytes.TrimRight(data, "\x00")))); err != nil {
			t.Fatal(err)
		}
	}
	if remedy := b.awaitRepair(m1); remedy != "" {
		if !strings.HasPrefix(pattern, "identity/") || pattern == "identity/addresses.json" {
			t.Errorf("the member has not repaired itself: %s", remedy)
		}
		t.Log(remedy)
		return
	}

	b.kill(m2)
	if err := os.RemoveAll(filepath.Join(m2.Dir, "content")); err != nil {
		t.Fatal(err)
	}
	b.eventually("m1 resumes the queue", func() error { _, err := b.CLIOn(b.ctx, m1, "queue", "resume", "DB1"); return err })
	if a := b.audit(s.Ledger); a.Accepted != 20 {
		t.Errorf("%d messages were accepted", a.Accepted)
	}
}

// checkFilesAreKnown fails the test if m has a file that dataFiles doesn't cover.
func (b *boundary) checkFilesAreKnown(m *loopback.Member) {
	_ = fs.WalkDir(os.DirFS(m.Dir), ".", func(path string, e fs.DirEntry, err error) error {
		matches := func(pattern string) bool { ok, _ := filepath.Match(pattern, path); return ok }
		isIgnored := path == "mailraft.log" || path == "mailraft.toml" || filepath.Ext(path) == ".new" // a kill can leave those
		if err == nil && e.Type().IsRegular() && !isIgnored && !slices.ContainsFunc(dataFiles, matches) {
			b.t.Errorf("dataFiles doesn't cover %s", path)
		}
		return nil
	})
}

// awaitRepair restarts m whenever it exits, as systemd would. It returns ""
// once m has scrubbed its whole disk and "mailraft check" reports only the
// repair and the suspended queue. If m has to be replaced, it returns the
// suggested fix.
func (b *boundary) awaitRepair(m *loopback.Member) (remedy string) {
	const maxStarts = 5
	began, starts := mail.At(time.Now()), 0
	replace := "mailraft boundary token --replace " + m.Name
	isHarmless := func(reason string) bool {
		return regexp.MustCompile("repaired its corrupt|corrupt message content found|^queues are suspended").MatchString(reason)
	}
	b.eventually("the member is repaired, or suggests a fix", func() error {
		if !m.Running() && starts == maxStarts {
			log, _ := os.ReadFile(filepath.Join(m.Dir, "mailraft.log"))
			if remedy = string(log[max(0, len(log)-1000):]); !strings.Contains(remedy, replace) {
				b.t.Errorf("the member exited without suggesting a fix: %s", remedy)
			}
			return nil
		}
		if !m.Running() {
			starts++
			b.startMember(m)
		}
		line, _ := b.CLIOn(b.ctx, m, "check")
		st, err := b.Status(b.ctx, m)
		suggestsReplacing := slices.ContainsFunc(st.Actions, func(a api.Action) bool { return a.Command == replace })
		if strings.Contains(line, "this member's identity is corrupt") && suggestsReplacing {
			remedy = line
			return nil
		}
		isRead := st.Member.Scrub.Finished > began && !st.Member.Refill.IsPending()
		if err != nil || !isRead || len(slices.DeleteFunc(st.Reasons, isHarmless)) > 0 {
			return fmt.Errorf("%s (%v)", line, err)
		}
		b.t.Log(line)
		return nil
	})
	return remedy
}
