package fsm

import (
	"flag"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"mailraft/fsm/command"
	"mailraft/internal/mail"
)

var rewrite = flag.Bool("rewrite", false, "write what the scripts put out into them")

// outputIndent prefixes each line of output in a script.
const outputIndent = "    "

// TestScripts runs testdata/fsm/*.txt. Each command in a script is followed by
// its expected output, indented by four spaces. Lines starting with # are
// comments.
//
// Except with -short, the invariants are checked after every command, and the
// log is then replayed in different batches, with crashes, and with a snapshot
// halfway through.
func TestScripts(t *testing.T) {
	files, err := filepath.Glob("../testdata/fsm/*.txt")
	if err != nil || len(files) == 0 {
		t.Fatalf("no scripts: %v", err)
	}
	used := map[string]bool{}
	for _, file := range files {
		t.Run(strings.TrimSuffix(filepath.Base(file), ".txt"), func(t *testing.T) {
			b, err := os.ReadFile(file)
			if err != nil {
				t.Fatal(err)
			}
			s := &script{machine: newMachine(t), used: used, ids: map[string]mail.ID{}, names: map[mail.ID]string{}, subs: map[string]mail.Submission{}}
			if got := s.run(file, string(b)); got != string(b) {
				if *rewrite {
					err = os.WriteFile(file, []byte(got), 0o644)
				} else {
					err = fmt.Errorf("%s: unexpected output; see all differences with -rewrite and git diff", file)
				}
			}
			if err != nil {
				t.Error(err)
			}
			s.check()
			if !testing.Short() {
				s.checkReplay()
			}
		})
	}
	for name := range commands {
		if !used[name] && !t.Failed() {
			t.Errorf("no script uses %s", name)
		}
	}
}

// script runs commands on a machine. The accept and report commands assign
// names to messages and their content. Members are named m1 to m9.
type script struct {
	*machine
	used   map[string]bool
	ids    map[string]mail.ID
	names  map[mail.ID]string
	subs   map[string]mail.Submission // uploads by name
	where  string                     // file and line, for errors
	record *command.Record            // audit record for the next command, or nil
}

// run executes the script and returns its text with the actual output filled in.
func (s *script) run(file, text string) string {
	var out strings.Builder
	lines := strings.Split(strings.TrimSuffix(text, "\n"), "\n")
	for i, line := range lines {
		if strings.HasPrefix(line, outputIndent) {
			continue
		}
		out.WriteString(line + "\n")
		if line == "" || strings.HasPrefix(line, "#") {
			continue
		}
		s.where = fmt.Sprintf("%s:%d", file, i+1)
		got := ""
		for output := range strings.Lines(s.command(line)) {
			got += outputIndent + output
		}
		s.checkTransitions()
		if want := leadingOutput(lines[i+1:]); got != want && !*rewrite {
			s.t.Errorf("%s: %s\ngot\n%swant\n%s", s.where, line, got, want)
		}
		out.WriteString(got)
	}
	return out.String()
}

// leadingOutput returns the indented output at the start of lines.
func leadingOutput(lines []string) (output string) {
	for _, line := range lines {
		if !strings.HasPrefix(line, outputIndent) {
			break
		}
		output += line + "\n"
	}
	return output
}

func (s *script) command(line string) string {
	s.t.Helper()
	name, rest, _ := strings.Cut(line, " ")
	f, ok := commands[name]
	if !ok {
		s.fail("unknown command %q", name)
	}
	s.used[name] = true
	out := f(s, parseArgs(rest))
	s.nameNew()
	if !testing.Short() { // the invariants cost more than the command
		s.check()
	}
	if out != "" && !strings.HasSuffix(out, "\n") {
		out += "\n"
	}
	return out
}

func (s *script) fail(format string, a ...any) {
	s.t.Helper()
	s.t.Fatalf("%s: %s", s.where, fmt.Sprintf(format, a...))
}

// nameNew names the messages that a command has created. For a message A, its
// DSNs are A-dsn1, A-dsn2, the parts of its expansion are, and its
// resubmissions are A-again1, A-again2.
func (s *script) nameNew() {
	v := s.f.View()
	defer v.Close()
	for m := range v.Messages(mail.ID{}) {
		if s.names[m.ID] != "" {
			continue
		}
		base := s.names[m.Parent] + "-"
		switch {
		case m.Request != 0:
			base = s.names[m.Origin] + "-again"
		case !m.Origin.IsZero():
			base = s.names[m.Origin] + "-dsn"
		}
		for n := 1; s.names[m.ID] == ""; n++ {
			if name := base + strconv.Itoa(n); s.ids[name].IsZero() {
				s.ids[name], s.names[m.ID] = m.ID, name
			}
		}
	}
}

// checkReplay replays the script's log in several ways, all of which must
// produce the same state.
func (s *script) checkReplay() {
	s.t.Helper()
	rng := rand.New(rand.NewPCG(1, uint64(len(s.log))))
	want := s.hash()
	b := newMachine(s.t)
	b.replay(s.log, 7, rng)
	if b.hash() != want {
		s.t.Error("state differs when the log is applied in batches")
	}
	c := newMachine(s.t)
	for top := 0; top < len(s.log); {
		at, _ := c.f.Applied()
		from := int(at) - rng.IntN(min(int(at), 3)+1) // replaying applied entries is harmless
		top = min(int(at)+1+rng.IntN(len(s.log)/2+1), len(s.log))
		c.replay(s.log[from:top], 5, rng)
		if rng.IntN(2) == 0 {
			c.f.Sync()
		}
		if c.crash(rng) > uint64(top) {
			s.t.Fatal("the applied index advanced during a crash")
		}
		at, _ = c.f.Applied()
		top = int(at)
	}
	if c.hash() != want {
		s.t.Error("state differs when the log is applied with crashes")
	}
	s.throughSnapshot(want, rng)
}

// throughSnapshot applies half of the log, installs the state on another
// machine as a snapshot, and applies the rest there.
func (s *script) throughSnapshot(want [32]byte, rng *rand.Rand) {
	s.t.Helper()
	half := len(s.log) / 2
	d, e := newMachine(s.t), newMachine(s.t)
	d.replay(s.log[:half], 3, rng)
	v := d.f.View()
	meta := snapshotMeta(v)
	v.Close()
	if meta == nil {
		return // no configuration in that half
	}
	e.replay(s.log[:min(2, half)], 3, rng)
	d.install(e)
	e.replay(s.log[half:], 4, rng)
	if e.hash() != want {
		s.t.Error("state differs after installing a snapshot and applying the rest of the log")
	}
}

// args holds the words and key=value pairs that follow a command.
type args struct {
	words []string
	pairs [][2]string
}

func parseArgs(s string) (a args) {
	for _, w := range fields(s) {
		if k, v, ok := strings.Cut(w, "="); ok {
			a.pairs = append(a.pairs, [2]string{k, v})
		} else {
			a.words = append(a.words, w)
		}
	}
	return a
}

// fields splits a line at spaces outside double quotes, and removes the quotes.
func fields(s string) (out []string) {
	var b strings.Builder
	quoted, any := false, false
	for _, r := range s + " " {
		switch {
		case r == '"':
			quoted, any = !quoted, true
		case r == ' ' && !quoted:
			if any {
				out = append(out, b.String())
			}
			b.Reset()
			any = false
		default:
			b.WriteRune(r)
			any = true
		}
	}
	return out
}

func (a args) word(i int) string {
	if i < len(a.words) {
		return a.words[i]
	}
	return ""
}

func (a args) get(k, otherwise string) string {
	for _, p := range a.pairs {
		if p[0] == k {
			return p[1]
		}
	}
	return otherwise
}

func (a args) has(k string) bool {
	return slices.ContainsFunc(a.pairs, func(p [2]string) bool { return p[0] == k })
}

func (s *script) member(w string) mail.MemberID {
	n, err := strconv.Atoi(strings.TrimPrefix(w, "m"))
	if err != nil {
		s.fail("unknown member %q", w)
	}
	return mail.MemberID(n)
}

func (s *script) memberList(w string) (ids []mail.MemberID) {
	for x := range strings.SplitSeq(w, ",") {
		if x != "" {
			ids = append(ids, s.member(x))
		}
	}
	return ids
}

func (s *script) id(name string) mail.ID {
	id, ok := s.ids[name]
	if !ok {
		s.fail("unknown message %s", name)
	}
	return id
}

func (s *script) idList(names []string) (ids []mail.ID) {
	for _, n := range names {
		ids = append(ids, s.id(n))
	}
	return ids
}

func (s *script) int(w string) int {
	n, err := strconv.Atoi(w)
	if err != nil {
		s.fail("%q is not a number", w)
	}
	return n
}

func (s *script) span(w string) time.Duration {
	neg := strings.HasPrefix(w, "-")
	d, err := mail.ParseDuration(strings.TrimPrefix(w, "-"))
	if err != nil {
		s.fail("%v", err)
	}
	if neg {
		return -d
	}
	return d
}
