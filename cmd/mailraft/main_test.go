package main

import (
	"context"
	"flag"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"mailraft/fsm"
	"mailraft/fsm/command"
	"mailraft/fsm/tables"
	"mailraft/internal/mail"
	"mailraft/internal/mail/ops"

	"github.com/rogpeppe/go-internal/testscript"
)

var rewrite = flag.Bool("rewrite", false, "update the expected output in testdata/cli, and docs/reference/commands.md")

// TestMain runs the real program if the test binary is invoked as mailraft.
func TestMain(m *testing.M) {
	if filepath.Base(os.Args[0]) == "mailraft" {
		main()
	}
	time.Local = time.UTC // the expected output includes timestamps
	m.Run()
}

// TestScripts runs each script in testdata/cli against its own fake cluster.
// Scripts can use these commands in addition to testscript's built-in ones:
//
//	mailraft ARGUMENT…   run a command, which must succeed
//	exits CODE mailraft ARGUMENT…
//	                     run a command and check its exit code
//	happens EVENT…       simulate events in the cluster
//
// The events are:
//
//   - lost, found: quorum is lost or regained
//   - full: the disk is full
//   - squeezed, eased: the disk is nearly full, or no longer is
//   - faulty, correct: m1's certificate has the wrong key, or the right one
//   - damaged: m1 is missing message content that only m3 has
//   - odd: the members' states diverge
//   - down, gone: m3 or m1, respectively, goes down
//   - upgraded: the cluster schedules a move to the next state format
//   - switching: a switchover of DB1 starts
//   - later: an hour passes
//   - healthy DATABASE/COPY, dead DATABASE/COPY: a copy passes or fails a
//     health check
//   - sent: resubmit requests create their messages
//   - arrived, bounced: the resubmitted messages are delivered, or fail
//   - shared: a message for three recipients arrives
//   - known ADDRESS: a mailbox server accepts a recipient
//   - reported DATABASE/COPY=FINDING: the server for copy a (m1) or b (m2)
//     reports a finding, or none if FINDING is empty
//   - quarantined DATABASE: the replication service quarantines mail from a
//     mailbox
//   - disabled DATABASE: copy b is in sync, except for a disabled account
//   - poisoned: delivering the deferred messages causes two crashes
func TestScripts(t *testing.T) {
	dir, err := filepath.Abs("../../testdata/cli") // because commands change the working directory
	if err != nil {
		t.Fatal(err)
	}
	testscript.Run(t, testscript.Params{
		Dir: dir, UpdateScripts: *rewrite, RequireUniqueNames: true,
		Setup: func(e *testscript.Env) error {
			b, stop, err := newBoundary()
			if err != nil {
				return err
			}
			socket := filepath.Join(e.WorkDir, "m1.sock")
			done, err := b.listen(socket)
			if err != nil {
				return err
			}
			e.Defer(func() { done(); _ = stop() })
			e.Setenv("MAILRAFT_SOCKET", socket)
			e.Setenv("MAILRAFT_CONFIG", filepath.Join(e.WorkDir, "mailraft.toml"))
			e.Values["boundary"] = b
			return nil
		},
		Cmds: map[string]func(*testscript.TestScript, bool, []string){"mailraft": succeeds, "exits": exits, "happens": happens},
	})
}

func succeeds(ts *testscript.TestScript, neg bool, args []string) {
	if neg {
		ts.Fatalf("usage: exits CODE mailraft ARGUMENT…")
	}
	if code := runCommand(ts, args); code != 0 {
		ts.Fatalf("exit code %d, want 0", code)
	}
}

func exits(ts *testscript.TestScript, neg bool, args []string) {
	if neg || len(args) < 2 || args[1] != "mailraft" {
		ts.Fatalf("usage: exits CODE mailraft ARGUMENT…")
	}
	want, err := strconv.Atoi(args[0])
	ts.Check(err)
	if got := runCommand(ts, args[2:]); got != want {
		ts.Fatalf("exit code %d, want %d", got, want)
	}
}

// runs serializes commands, because the working directory and environment are
// process-wide.
var runs sync.Mutex

// runCommand runs a mailraft command in-process and returns its exit code.
// Starting a process would take ten times as long as most commands do.
func runCommand(ts *testscript.TestScript, args []string) int {
	runs.Lock()
	defer runs.Unlock()
	before, err := os.Getwd()
	ts.Check(err)
	ts.Check(os.Chdir(ts.MkAbs(".")))
	defer func() { ts.Check(os.Chdir(before)) }()
	for _, name := range []string{"MAILRAFT_SOCKET", "MAILRAFT_CONFIG", "MAILRAFT_ADDR", "MAILRAFT_IDENTITY", "SUDO_USER", "MAINPID"} {
		ts.Check(os.Setenv(name, ts.Getenv(name)))
	}
	var printed strings.Builder
	out, errs := io.MultiWriter(ts.Stdout(), &printed), io.MultiWriter(ts.Stderr(), &printed)
	code := run(context.Background(), append([]string{"mailraft"}, args...), &scriptInput{ts: ts}, out, errs)
	isForPeople := !slices.Contains(args, "-o")
	if text := printed.String(); isForPeople && mail.LocalizeTimes(text, time.UTC) != text {
		ts.Fatalf("output contains a time that bypassed formatTime and localizeTimes:\n%s", text)
	}
	return code
}

// scriptInput reads the input that a script set up with "stdin", which
// testscript only passes to subprocesses.
type scriptInput struct {
	ts   *testscript.TestScript
	text io.Reader
}

func (in *scriptInput) Read(p []byte) (int, error) {
	if in.text == nil {
		in.ts.Check(in.ts.Exec("cat"))
		in.text = strings.NewReader(in.ts.ReadFile("stdout"))
	}
	return in.text.Read(p)
}

func happens(ts *testscript.TestScript, _ bool, args []string) {
	b := ts.Value("boundary").(*testBoundary)
	for len(args) > 0 {
		what := args[0]
		args = args[1:]
		switch what {
		case "lost", "found":
			b.lost.Store(what == "lost")
		case "full":
			b.full.Store(true)
		case "squeezed", "eased":
			b.squeezed.Store(what == "squeezed")
		case "damaged":
			b.damaged.Store(true)
		case "faulty", "correct":
			b.faulty.Store(what == "faulty")
		case "odd":
			b.odd.Store(true)
		case "down":
			b.must(command.KindMemberDown, command.MemberChange{Member: m3, Term: 1})
		case "gone":
			b.must(command.KindMemberDown, command.MemberChange{Member: m1, Term: 1})
		case "upgraded":
			b.must(command.KindUseFormat, command.UseFormat{Format: fsm.Format + 1, At: b.now.Add(time.Minute)})
		case "switching":
			b.must(command.KindDatabase, command.DatabaseChange{Op: ops.Switchover, Name: "DB1", Wait: mail.Duration(time.Minute.Milliseconds())})
		case "later":
			b.now = b.now.Add(time.Hour)
		case "sent":
			b.advance()
		case "shared":
			b.accept(5, "gil@other.test", 1000, "bob@example.test", "cy@example.test", "dan@example.test")
		case "poisoned":
			b.poison()
		case "arrived", "bounced":
			b.finish(what == "arrived")
		case "known":
			b.must(command.KindRecipients, command.RecipientAnswers{Answers: []command.RecipientAnswer{{Address: args[0]}}})
			args = args[1:]
		case "healthy", "dead":
			b.recordHealth(ts, args[0], what == "healthy")
			args = args[1:]
		case "reported":
			b.reportServer(args[0])
			args = args[1:]
		case "quarantined":
			quarantine := &tables.Quarantine{Count: 1, Named: []tables.QuarantinedMail{{Mailbox: "bob@example.test", Messages: 4}}}
			copies := []tables.Copy{{Name: "b", DataThrough: b.now}}
			b.must(command.KindDatabase, command.DatabaseChange{Op: ops.Report, Name: args[0], Copies: copies, Quarantine: quarantine})
			args = args[1:]
		case "disabled":
			named := []tables.Exception{{Mailbox: "left@example.test", Through: b.now.Add(-time.Minute), Disabled: true}}
			exceptions := &tables.Exceptions{Count: 1, Disabled: 1, Earliest: named[0].Through, Named: named}
			copies := []tables.Copy{{Name: "b", DataThrough: b.now}}
			b.must(command.KindDatabase, command.DatabaseChange{Op: ops.Report, Name: args[0], Copies: copies, Exceptions: exceptions})
			args = args[1:]
		default:
			ts.Fatalf("happens %s: unknown", what)
		}
	}
}

// reportServer submits a server report, given in the form "DATABASE/COPY=FINDING".
func (b *testBoundary) reportServer(description string) {
	name, kind, _ := strings.Cut(description, "=")
	database, copy, _ := strings.Cut(name, "/")

	r := tables.ServerReport{Users: tables.UsersServed, HasPostfix: true, Queued: 3, DiskFree: 80 << 30, DiskTotal: 200 << 30}
	if kind != "" {
		r.Findings = []tables.Finding{{Kind: tables.FindingKind(kind), Detail: "port 25"}}
	}
	member := map[string]mail.MemberID{"a": m1, "b": m2}[copy]
	b.must(command.KindServer, command.ServerReport{Database: database, Copy: copy, Member: member, Report: r})
}

// poison reports that the deferred messages have crashed a member twice.
func (b *testBoundary) poison() {
	v := b.f.View()
	var ids []mail.ID
	for m := range v.Messages(mail.ID{}) {
		if m.Active() && m.Recipients[0].Attempts > 0 {
			ids = append(ids, m.ID)
		}
	}
	v.Close()
	for _, id := range ids {
		fault := &mail.Fault{Count: 2, Text: "the member crashed while it delivered this message"}
		b.must(command.KindReport, command.Report{Member: m1, Reports: []mail.AttemptResult{{ID: id, Fault: fault}}})
	}
}

// advance runs all open resubmit requests until they've created their messages.
func (b *testBoundary) advance() {
	v := b.f.View()
	ids := slices.Collect(v.OpenRequests())
	v.Close()
	for _, r := range ids {
		for b.must(command.KindAdvance, command.Advance{Request: r.ID, Rows: 64}).More {
		}
	}
}

// finish marks all pending resubmitted messages as delivered or failed.
func (b *testBoundary) finish(delivered bool) {
	v := b.f.View()
	var list []*tables.Message
	for _, m := range []mail.MemberID{m1, m2, m3} {
		list = append(list, slices.Collect(v.Active(m))...)
	}
	databases := slices.Collect(v.Databases())
	v.Close()
	for _, m := range list {
		if m.Request == 0 {
			continue
		}
		r := mail.AttemptResult{ID: m.ID}
		for i, rc := range m.Recipients {
			d := databases[slices.IndexFunc(databases, func(d tables.Database) bool { return d.Name == rc.Database })]
			o := mail.Outcome{Recipient: i, Result: mail.Delivered, Reply: mail.Reply{Code: 250, Text: "saved"}, Copy: d.Active, Activation: d.Activation}
			if !delivered {
				o.Result, o.Reply = mail.Failed, mail.Reply{Code: 550, Enhanced: "5.2.1", Text: "mailbox disabled"}
			}
			r.Outcomes = append(r.Outcomes, o)
		}
		b.now = b.now.Add(time.Second)
		b.must(command.KindReport, command.Report{Member: m.Primary, Reports: []mail.AttemptResult{r}})
	}
}

// recordHealth records that a majority of the members found a copy healthy or
// dead. name has the form "DATABASE/COPY".
func (b *testBoundary) recordHealth(ts *testscript.TestScript, name string, healthy bool) {
	database, copy, _ := strings.Cut(name, "/")
	v := b.f.View()
	defer v.Close()
	d, _ := v.Database(database)
	i := slices.IndexFunc(d.Copies, func(c tables.Copy) bool { return c.Name == copy })
	if i < 0 {
		ts.Fatalf("there is no copy %s", name)
	}
	h := command.CopyHealth{Database: d.Name, Copy: copy, Addr: d.Copies[i].Addr, Healthy: healthy}
	if !healthy {
		h.Text = "connection refused"
	}
	b.must(command.KindHealth, command.Health{Term: 1, Copies: []command.CopyHealth{h}})
}
