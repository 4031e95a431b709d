package prefill

import (
	"os"
	"path/filepath"
	"testing"
	"time"

	"mailraft/fsm"
	"mailraft/fsm/command"
	"mailraft/fsm/tables"
	"mailraft/internal/directory"
	"mailraft/internal/mail"
	"mailraft/store/content"
	"mailraft/store/raftlog"
	"mailraft/store/state"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
)

// createBoundary writes the log of a new cluster with three members and a database.
func createBoundary(t *testing.T, dir string) {
	t.Helper()
	if err := os.MkdirAll(filepath.Join(dir, "raft"), 0o700); err != nil {
		t.Fatal(err)
	}
	log, err := raftlog.Open(raftlog.Options{Path: filepath.Join(dir, "raft", "raft.db"), Salt: 1})
	if err != nil {
		t.Fatal(err)
	}
	var logs []*raft.Log
	add := func(k raft.LogType, data []byte) {
		logs = append(logs, &raft.Log{Index: uint64(len(logs)) + 1, Term: 2, Type: k, Data: data})
	}
	entry := func(k command.Kind, body any) {
		e, err := command.Encode(k, body)
		if err != nil {
			t.Fatal(err)
		}
		command.SetTimestamp(e, mail.At(time.Now()))
		add(raft.LogCommand, e)
	}
	entry(command.KindCreate, command.Found{Boundary: "b", Name: "test", First: tables.Member{ID: 1, Name: "m1", Addr: "a1"}, Format: fsm.Format})
	var c raft.Configuration
	for _, id := range []mail.MemberID{1, 2, 3} {
		c.Servers = append(c.Servers, raft.Server{Suffrage: raft.Voter, ID: raft.ServerID(id.String()), Address: raft.ServerAddress("a" + id.String())})
	}
	add(raft.LogConfiguration, raft.EncodeConfiguration(c))
	entry(command.KindToken, command.TokenAdd{Role: "member", Until: mail.At(time.Now().Add(time.Hour)), Uses: 9})
	for _, id := range []mail.MemberID{2, 3} {
		entry(command.KindMemberAdd, command.MemberAdd{Member: tables.Member{ID: id, Name: "m" + id.String()}})
	}
	for _, id := range []mail.MemberID{1, 2, 3} {
		entry(command.KindMemberUp, command.MemberChange{Member: id, Addr: "a" + id.String()})
	}
	entry(command.KindDatabase, command.DatabaseChange{Op: "put", Name: "DB1", Copies: []tables.Copy{{Name: "a", Addr: "maildir:/x"}}})
	entry(command.KindDirectory, command.Directory{Domains: []directory.Domain{{Name: "example.test", Kind: directory.Accepted, AnyMailbox: true, Database: "DB1"}}})
	if err := log.StoreLogs(logs); err != nil {
		t.Fatal(err)
	}
	if err := log.Close(); err != nil {
		t.Fatal(err)
	}
}

// Every member must have each message's content and be able to resubmit it.
func TestFill(t *testing.T) {
	one, two := t.TempDir(), t.TempDir()
	createBoundary(t, one)
	const n = batchSize + 200
	text := make([]byte, 500)
	for i := range text {
		text[i] = 'x'
	}
	o := Options{Messages: n, Size: 400, Recipients: []string{"a@example.test", "b@example.test"}, Text: func() []byte { return text }}
	if err := Fill(t.Context(), one, []string{two}, o); err != nil {
		t.Fatal(err)
	}
	for _, dir := range []string{one, two} {
		fatal := func(err error) { t.Error(err) }
		db, err := state.Open(state.Options{FS: vfs.Default, Dir: filepath.Join(dir, "state"), Fatal: fatal, Logger: hclog.NewNullLogger()})
		if err != nil {
			t.Fatal(err)
		}
		store, err := content.Open(content.Options{FS: vfs.Default, Dir: filepath.Join(dir, "content"), Fatal: fatal})
		if err != nil {
			t.Fatal(err)
		}
		v := fsm.New(db, fatal, hclog.NewNullLogger()).View()
		held := 0
		for d := range v.SafetyNet("DB1", 0, 0) {
			m, ok := v.Message(d.ID)
			if !ok || m.Active() || m.Status != tables.StatusAcknowledged || m.Content.Size != int64(o.Size) {
				t.Fatalf("delivery of %s: %+v", d.ID, m)
			}
			c, ok := store.Stat(m.Content.ID)
			if c.NotAfter = 0; !ok || c != m.Content { // the state does not store NotAfter
				t.Fatalf("content of %s: %+v, want %+v", d.ID, c, m.Content)
			}
			held++
		}
		if held != n {
			t.Errorf("%d deliveries, want %d", held, n)
		}
		v.Close()
		for _, err := range []error{store.Close(), db.Close()} {
			if err != nil {
				t.Error(err)
			}
		}
	}
}
