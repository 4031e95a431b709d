package fsm

import (
	"bytes"
	"errors"
	"io"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"mailraft/fsm/command"
	"mailraft/fsm/tables"
	"mailraft/internal/mail"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/hashicorp/raft"
)

// apply appends raw bytes to the log and applies them.
func (m *machine) apply(entry []byte) command.Result {
	m.t.Helper()
	return m.add(&raft.Log{Type: raft.LogCommand, Data: entry})
}

// FuzzApply applies an arbitrary body of any known kind to a state that
// contains many kinds of mail. This must not panic, stop the process or break
// an invariant, and a second machine must reach the same state.
func FuzzApply(f *testing.F) {
	if testing.Short() {
		f.Skip("skipping slow test in short mode")
	}
	files, err := filepath.Glob("../testdata/entries/*.hex")
	if err != nil || len(files) == 0 {
		f.Fatalf("no entries: %v", err)
	}
	for _, file := range files {
		e := readGolden(f, file)
		f.Add(e[0], e[command.HeaderSize:])
	}
	for kind := range handlers {
		for _, body := range []string{"", "\xf6", "\xa0", "\x80", "\xa1\x01\x3b\x7f\xff\xff\xff\xff\xff\xff\xff", "\xa1\x02\x81\xa0", "\xa1\x01\xa0",
			"\xa2\x01\x01\x02\x81\xf6", "\xa2\x01\x01\x02\x3a\x7f\xff\xff\xff"} {
			f.Add(byte(kind), []byte(body))
		}
	}
	for id := range uint64(4) {
		for kind, body := range map[command.Kind]any{command.KindAdvance: command.Advance{Request: id, Rows: 64}, command.KindRequestChange: command.RequestChange{Op: "cancel", Request: id}} {
			b, err := tables.Enc.Marshal(body)
			if err != nil {
				f.Fatal(err)
			}
			f.Add(byte(kind), b)
		}
	}
	base := populated(f)
	base.db.Sync()
	f.Fuzz(func(t *testing.T, kind byte, body []byte) {
		if _, ok := handlers[command.Kind(kind)]; !ok || len(body) > command.MaxEntrySize {
			t.Skip()
		}
		m := base.clone(t)
		e := append([]byte{kind, command.Version, 0, 0, 0, 0, 0, 0, 0, 0}, body...)
		command.SetTimestamp(e, m.now)
		m.apply(e)
		m.apply(e)
		m.check()
		again := base.clone(t)
		again.f.ApplyBatch(m.log[len(base.log):])
		if again.hash() != m.hash() {
			t.Error("state differs when the log is applied in one batch")
		}
	})
}

// clone returns a machine with a copy of m's log and synced data. This is
// faster than replaying the log.
func (m *machine) clone(t testing.TB) *machine {
	t.Helper()
	c := &machine{t: t, log: slices.Clone(m.log), now: m.now, heard: m.heard, term: m.term, statuses: map[mail.ID]tables.Status{}}
	c.open(m.fs.CrashClone(vfs.CrashCloneCfg{}))
	t.Cleanup(c.close)
	if index, _ := c.f.Applied(); index != uint64(len(m.log)) {
		t.Fatalf("the copy has applied %d of %d entries", index, len(m.log))
	}
	return c
}

// populated returns a machine with a member that is down, several resubmit
// requests, and messages that are active, held, finished and waiting.
func populated(t testing.TB) *machine {
	m := newMachine(t)
	m.boundary()
	m.must(command.KindConfigure, command.Configure{Set: map[string]string{"reject-message-on-shadow-failure": "false"}})
	m.must(command.KindDirectory, largeGroup())
	for n := range byte(4) {
		s := m.submission(n+1, m1, m1)
		if n > 0 {
			s.Holders = append(s.Holders, m2)
		}
		if n == 3 {
			s.Envelope.Recipients = []string{"big@example.test"}
		}
		id := m.must(command.KindAccept, command.Accept{Submission: s}).ID
		if n == 1 {
			m.must(command.KindReport, reportOf(m1, id))
		}
		if n == 3 {
			m.must(command.KindExpand, command.Expand{ID: id})
		}
	}
	m.must(command.KindMemberDown, command.MemberChange{Member: m1})
	m.must(command.KindTakeover, command.MemberChange{Member: m1, Rows: 1})
	for id := range uint64(3) {
		m.must(command.KindRequestAdd, command.RequestAdd{Database: "DB1", AllowDuplicates: true})
		for range 2 * id { // one request each: not started, waiting and fully sent
			m.now = m.now.Add(2 * time.Minute)
			m.must(command.KindAdvance, command.Advance{Request: id + 1, Rows: 64})
		}
	}
	return m
}

// FuzzSnapshotStream installs arbitrary bytes as a snapshot. Anything but a
// complete stream must be rejected and leave the state unchanged.
func FuzzSnapshotStream(f *testing.F) {
	m := newMachine(f)
	m.boundary()
	for i := range byte(2) { // get ahead of the receiving machine
		m.must(command.KindAccept, command.Accept{Submission: m.submission(i+2, m1, m1, m2)})
	}
	v := m.f.View()
	defer v.Close()
	var whole bytes.Buffer
	if err := writeStream(&whole, v.Tables); err != nil {
		f.Fatal(err)
	}
	b := whole.Bytes()
	f.Add(b)
	f.Add(b[:len(b)-1])
	f.Add(b[:len(b)/2])
	f.Add(append(bytes.Clone(b), 0))
	f.Add([]byte(streamMagic))
	f.Add([]byte(streamMagic + "\x00\x00\x00\x01\xff\xff\xff\xffr"))
	for _, at := range []int{3, len(streamMagic) + 1, len(b) / 2, len(b) - 2} {
		c := bytes.Clone(b)
		c[at] ^= 0x40
		f.Add(c)
	}
	f.Fuzz(func(t *testing.T, stream []byte) {
		to := newMachine(t)
		to.boundary()
		to.must(command.KindAccept, command.Accept{Submission: to.submission(1, m1, m1, m2)})
		before := to.hash()
		err := to.f.Restore(io.NopCloser(bytes.NewReader(stream)))
		switch {
		case err == nil && !bytes.HasPrefix(stream, []byte(streamMagic)):
			t.Error("installed a snapshot without the stream's magic number")
		case err == nil:
		case !errors.Is(err, ErrCorruptSnapshot):
			t.Errorf("rejected with unexpected error %v", err)
		case to.hash() != before:
			t.Error("a rejected snapshot changed the state")
		}
	})
}

// A snapshot stream must be rejected if it's truncated or any byte is changed.
func TestCorruptSnapshotIsRejected(t *testing.T) {
	m := newMachine(t)
	m.boundary()
	v := m.f.View()
	defer v.Close()
	var whole bytes.Buffer
	if err := writeStream(&whole, v.Tables); err != nil {
		t.Fatal(err)
	}
	for at := 0; at < whole.Len(); at += 7 {
		b := bytes.Clone(whole.Bytes())
		b[at] ^= 1
		for _, stream := range [][]byte{b, whole.Bytes()[:at]} {
			s := &streamReader{r: bytes.NewReader(stream)}
			for range s.rows() {
			}
			if s.readErr() == nil {
				t.Fatalf("corruption at byte %d of %d wasn't detected", at, whole.Len())
			}
		}
	}
}
