package fsm

import (
	"fmt"
	"iter"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"mailraft/fsm/command"
	"mailraft/fsm/safetynet"
	"mailraft/fsm/tables"
	"mailraft/internal/mail"
	"mailraft/store/state"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/hashicorp/raft"
)

// BenchmarkResubmit resubmits b.N messages from the Safety Net in batches of
// 64, without delivering them. It reports the rows read and the bytes written
// to the state store and Raft log, per message.
func BenchmarkResubmit(b *testing.B) {
	fs := &countingFS{FS: vfs.NewMem()}
	m := &machine{t: b, now: begin, term: 1}
	m.openDir(fs, "state")
	defer m.close()
	m.fillSafetyNet(b.N, 1)
	m.must(command.KindRequestAdd, command.RequestAdd{Database: "DB1"})
	m.db.Sync()
	fs.waitIdle()
	wrote, log, longest := fs.bytes.Load(), 0, time.Duration(0)
	var reads atomic.Int64
	b.ResetTimer()
	for more := true; more; {
		e, err := command.Encode(command.KindAdvance, command.Advance{Request: 1, Rows: 64})
		if err != nil {
			b.Fatal(err)
		}
		command.SetTimestamp(e, m.now)
		m.log = append(m.log, nil)
		began := time.Now()
		x := m.f.begin()
		x.Tables.Reader = countingReader{x.Tables.Reader, &reads}
		x.At.Index, x.At.Term = uint64(len(m.log)), m.term
		a := applyLog(x, &raft.Log{Type: raft.LogCommand, Data: e})
		m.f.commit(x)
		longest = max(longest, time.Since(began))
		log += len(e)
		more = a.More
	}
	m.db.Sync()
	b.StopTimer()
	fs.waitIdle()
	v := m.f.View()
	defer v.Close()
	if r, _ := v.Request(1); r.Counts.Sent != b.N || r.Counts.Matched != b.N {
		b.Fatalf("%d messages: %+v", b.N, r.Counts)
	}
	n := float64(b.N)
	b.ReportMetric(float64(fs.bytes.Load()-wrote)/n, "table-B/msg")
	b.ReportMetric(float64(log)/n, "log-B/msg")
	b.ReportMetric(float64(reads.Load())/n, "rows/match")
	b.ReportMetric(n/b.Elapsed().Seconds(), "msg/s")
	b.ReportMetric(float64(longest.Microseconds())/1000, "longest-ms")
}

// BenchmarkPlan does a dry run for one of ten databases, matching 20,000 of
// 200,000 deliveries spread over more blocks than fit in the cache. It reports
// the rows read and CPU time per match.
func BenchmarkPlan(b *testing.B) {
	m := &machine{t: b, now: begin, term: 1}
	m.openDir(vfs.NewMem(), "state")
	defer m.close()
	const all, databases = 200_000, 10
	m.fillSafetyNet(all, databases)
	var reads atomic.Int64
	cpu := cpuTime()
	for b.Loop() {
		v := m.f.View()
		v.Tables.Reader = countingReader{v.Tables.Reader, &reads}
		p, refusal := safetynet.PlanRequest(v.Tables, command.RequestAdd{Database: "DB1"}, m.now, func() bool { return false })
		if refusal != nil || p.Request.Counts.Sent != all/databases {
			b.Fatalf("%v, %+v", refusal, p.Request.Counts)
		}
		v.Close()
	}
	n := float64(b.N) * all / databases
	b.ReportMetric(float64(reads.Load())/n, "rows/match")
	b.ReportMetric(float64((cpuTime()-cpu).Nanoseconds())/1000/n, "cpu-us/match")
}

// cpuTime returns the CPU time used by this process.
func cpuTime() time.Duration {
	var u syscall.Rusage
	_ = syscall.Getrusage(syscall.RUSAGE_SELF, &u)
	return time.Duration(u.Utime.Nano() + u.Stime.Nano())
}

// fillSafetyNet adds n delivered messages at a rate of 1,000 per second,
// distributed round-robin over the databases.
func (m *machine) fillSafetyNet(n, databases int) {
	m.boundary()
	x := m.f.begin()
	for i := range n {
		m.log = append(m.log, nil)
		x.At.Index, x.At.Time, x.MessagesCreated = uint64(len(m.log)), m.now, 0
		s := m.realisticSubmission(i)
		e := x.Create(s.Content)
		e.Envelope, e.Trace, e.Fields, e.Primary, e.Shadow, e.Holders, e.Status = s.Envelope, s.Trace, s.Fields, s.Primary, 1+s.Primary%3, s.Holders, tables.StatusAcknowledged
		e.Recipients = []tables.Recipient{{Address: s.Envelope.Recipients[0], Database: fmt.Sprintf("DB%d", 1+i%databases), State: tables.Delivered, Done: m.now, Attempts: 1, Copy: "a", Activation: 1, Remote: "192.0.2.9:24", Reply: mail.Replyf(250, "2.1.5", "delivered")}}
		e.Finished = m.now
		x.Save(e)
		if i%1000 == 999 {
			m.now = m.now.Add(time.Second)
			x.At.Index = uint64(len(m.log))
			m.f.commit(x)
			x = m.f.begin()
		}
	}
	m.f.commit(x)
	m.now = m.now.Add(time.Minute)
}

// realisticSubmission returns the ith submission, with a size and header fields
// typical of real mail.
func (m *machine) realisticSubmission(i int) mail.Submission {
	s := m.submission(0, mail.MemberID(1+i%3), m1, m2, m3)
	s.Content.ID = mail.ContentID{0: 1, 10: byte(i >> 24), 11: byte(i >> 16), 12: byte(i >> 8), 13: byte(i), 15: byte(i)}
	s.Content.Size, s.Content.Sum = 75_000, 0x0123456789abcdef+uint64(i)
	s.Envelope = mail.Envelope{ReversePath: "anna.svensson@sender.example", Recipients: []string{fmt.Sprintf("user%d@example.test", i%5000)}}
	s.Trace = mail.Trace{Helo: "mx7.sender.example", Name: "mx7.sender.example", Address: "192.0.2.77", By: "m1.mail.example.test", Protocol: "ESMTPS", Session: "01hgw2bbg0000000"}
	s.Fields = mail.Fields{MessageID: fmt.Sprintf("<20260101100000.%012d@sender.example>", i), Date: "Thu, 1 Jan 2026 10:00:00 +0000", Subject: "Quarterly report of the northern branch, third draft"}
	return s
}

// BenchmarkAccept accepts and delivers b.N messages and discards their shadows,
// in batches of 16. It reports each message's cost to a member's state store,
// and the later cost of expiring the submission result and the message.
func BenchmarkAccept(b *testing.B) {
	const batch = 16
	fs := &countingFS{FS: vfs.NewMem()}
	m := &machine{t: b, now: begin, term: 1}
	m.openDir(fs, "state")
	defer m.close()
	m.boundary()
	apply := func(kind command.Kind, bodies ...any) (answers []command.Result) {
		var logs []*raft.Log
		for _, body := range bodies {
			e, err := command.Encode(kind, body)
			if err != nil {
				b.Fatal(err)
			}
			command.SetTimestamp(e, m.now)
			m.log = append(m.log, nil)
			logs = append(logs, &raft.Log{Type: raft.LogCommand, Data: e, Index: uint64(len(m.log)), Term: m.term})
		}
		for _, answer := range m.f.ApplyBatch(logs) {
			a, err := command.DecodeResult(answer.([]byte))
			if err != nil || a.Rejected != nil {
				b.Fatal(a.Rejected, err)
			}
			answers = append(answers, a)
		}
		return answers
	}
	cpu := cpuTime()
	b.ResetTimer()
	for i := 0; i < b.N; i += batch {
		var accepts, reports, discards []any
		for n := range batch {
			accepts = append(accepts, command.Accept{Submission: m.realisticSubmission(i + n)})
		}
		for n, a := range apply(command.KindAccept, accepts...) {
			id := a.ID
			primary := mail.MemberID(1 + (i+n)%3)
			reports = append(reports, reportOf(primary, id))
			discards = append(discards, command.Discard{Member: m.row(id).Shadow, IDs: []mail.ID{id}})
		}
		apply(command.KindReport, reports...)
		apply(command.KindDiscard, discards...)
		m.now = m.now.Add(batch * time.Millisecond)
	}
	m.db.Sync()
	b.StopTimer()
	n := float64(b.N)
	b.ReportMetric(float64((cpuTime()-cpu).Nanoseconds())/1000/n, "cpu-us/msg")
	fs.waitIdle()
	b.ReportMetric(float64(fs.bytes.Load())/n, "table-B/msg")
	for _, later := range []struct {
		time time.Duration
		unit string
	}{{2 * time.Hour, "forget-us/msg"}, {72 * time.Hour, "drop-us/msg"}} {
		cpu := cpuTime()
		for end := m.now.Add(later.time); m.now < end; m.now = m.now.Add(maxSilence / 2) {
			for apply(command.KindExpire, command.Limit{Rows: 150})[0].More {
			}
		}
		b.ReportMetric(float64((cpuTime()-cpu).Nanoseconds())/1000/n, later.unit)
	}
}

// countingReader counts reads of message rows.
type countingReader struct {
	state.Reader
	rows *atomic.Int64
}

func (r countingReader) Get(key []byte) ([]byte, bool) {
	if key[1] == tables.TabMessage {
		r.rows.Add(1)
	}
	return r.Reader.Get(key)
}

func (r countingReader) GetAll(keys [][]byte) iter.Seq2[int, []byte] {
	r.rows.Add(int64(len(keys))) // GetAll only reads message rows
	return r.Reader.GetAll(keys)
}

func (r countingReader) Scan(lower, upper []byte) iter.Seq2[[]byte, []byte] {
	return func(yield func(k, v []byte) bool) {
		for k, v := range r.Reader.Scan(lower, upper) {
			if k[1] == tables.TabMessage {
				r.rows.Add(1)
			}
			if !yield(k, v) {
				return
			}
		}
	}
}

// countingFS counts the bytes written to files.
type countingFS struct {
	vfs.FS
	bytes atomic.Int64
}

// waitIdle waits for the state store to finish compacting.
func (fs *countingFS) waitIdle() {
	for was := int64(-1); was != fs.bytes.Load(); time.Sleep(300 * time.Millisecond) {
		was = fs.bytes.Load()
	}
}

type countingFile struct {
	vfs.File
	fs *countingFS
}

func (f countingFile) Write(p []byte) (int, error) {
	f.fs.bytes.Add(int64(len(p)))
	return f.File.Write(p)
}

func (fs *countingFS) Create(name string, c vfs.DiskWriteCategory) (vfs.File, error) {
	f, err := fs.FS.Create(name, c)
	return countingFile{f, fs}, err
}

func (fs *countingFS) ReuseForWrite(from, to string, c vfs.DiskWriteCategory) (vfs.File, error) {
	f, err := fs.FS.ReuseForWrite(from, to, c)
	return countingFile{f, fs}, err
}
