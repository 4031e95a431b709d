// Package prefill populates a stopped cluster's Safety Net with delivered
// messages, for use in benchmarks and tests. It can add a million messages in
// minutes, which would take hours over SMTP.
//
// [Fill] writes directly to one member's stores. It saves each message's
// content, then appends and applies the log entries that accept, deliver and
// discard it. Finally, it copies the resulting files to the other members.
package prefill

import (
	"context"
	"crypto/rand"
	"encoding/binary"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"time"

	"mailraft/fsm"
	"mailraft/fsm/command"
	"mailraft/internal/mail"
	"mailraft/store/content"
	"mailraft/store/raftlog"
	"mailraft/store/state"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
)

// storeDirs lists the subdirectories of a data directory that Fill writes and copies.
var storeDirs = []string{"state", "raft", "content"}

// Options describes the messages to generate.
type Options struct {
	Messages   int
	Size       int           // size of each message in bytes
	Recipients []string      // mailbox addresses, used round-robin
	Progress   func(int)     // optional; called with the number of messages added so far
	Text       func() []byte // returns at least Size bytes of body lines, different on each call

	// Edit, if set, may change the nth message and the outcome of its delivery. A
	// deferred message stays in the queue.
	Edit func(n int, s *mail.Submission, o *mail.Outcome)
}

// batchSize is the number of messages per log write.
const batchSize = 1000

// memberStores holds one member's open stores.
type memberStores struct {
	Options
	db      *state.DB
	fsm     *fsm.FSM
	log     *raftlog.Store
	content *content.Store
	index   uint64 // index of the last log entry
	term    uint64
	voters  []mail.MemberID
}

// Fill adds messages to the member whose data directory is dir, then replaces
// the stores in each of the data directories in others with a copy. All of
// these members must be stopped.
func Fill(ctx context.Context, dir string, others []string, o Options) error {
	h := &memberStores{Options: o}
	err := h.open(dir)
	if err == nil {
		err = h.fill(ctx)
	}
	if err = errors.Join(err, h.close()); err != nil {
		return fmt.Errorf("fill %s: %w", dir, err)
	}
	for _, to := range others {
		for _, name := range storeDirs {
			if err := replaceTree(filepath.Join(dir, name), filepath.Join(to, name)); err != nil {
				return fmt.Errorf("copy the stores to %s: %w", to, err)
			}
		}
	}
	return nil
}

func (h *memberStores) open(dir string) (err error) {
	fatal := func(err error) { panic(fmt.Errorf("fill %s: %w", dir, err)) }
	none := hclog.NewNullLogger()
	if h.db, err = state.Open(state.Options{FS: vfs.Default, Dir: filepath.Join(dir, "state"), Fatal: fatal, Logger: none}); err != nil {
		return err
	}
	h.fsm = fsm.New(h.db, fatal, none)
	if h.content, err = content.Open(content.Options{FS: vfs.Default, Dir: filepath.Join(dir, "content"), Fatal: fatal}); err != nil {
		return err
	}
	var salt [8]byte
	if _, err := rand.Read(salt[:]); err != nil {
		return err
	}
	h.log, err = raftlog.Open(raftlog.Options{
		Path:  filepath.Join(dir, "raft", "raft.db"),
		Salt:  binary.NativeEndian.Uint64(salt[:]),
		Fatal: fatal,
	})
	if err != nil {
		return err
	}
	return h.replayLog()
}

// replayLog applies any log entries that the state is missing, then initializes
// h.index, h.term and h.voters.
func (h *memberStores) replayLog() error {
	last, err := h.log.LastIndex()
	if err != nil {
		return err
	}
	for at, _ := h.fsm.Applied(); at < last; at++ {
		var l raft.Log
		if err := h.log.GetLog(at+1, &l); err != nil {
			return err
		}
		h.fsm.Apply(&l)
	}
	var l raft.Log
	if err := h.log.GetLog(last, &l); err != nil {
		return err
	}
	v := h.fsm.View()
	defer v.Close()
	b, _ := v.Boundary()
	h.index, h.term, h.voters = last, l.Term, b.Voters
	if len(h.voters) == 0 {
		return errors.New("cluster has no voters")
	}
	return nil
}

func (h *memberStores) close() error {
	var errs []error
	if h.log != nil {
		errs = append(errs, h.log.Close())
	}
	if h.content != nil {
		errs = append(errs, h.content.Close())
	}
	if h.fsm != nil {
		h.fsm.Sync()
		h.fsm.Close()
	}
	if h.db != nil {
		errs = append(errs, h.db.Close())
	}
	return errors.Join(errs...)
}

func (h *memberStores) fill(ctx context.Context) error {
	for done := 0; done < h.Messages && ctx.Err() == nil; {
		n := min(batchSize, h.Messages-done)
		if err := h.addMessages(done, n); err != nil {
			return err
		}
		if err := h.truncateLog(); err != nil {
			return err
		}
		if done += n; h.Progress != nil {
			h.Progress(done)
		}
	}
	return ctx.Err()
}

// maxLogSize matches a member's default log size limit, in bytes.
const maxLogSize = 1 << 30

// truncateLog removes old log entries, as a running member would.
func (h *memberStores) truncateLog() error {
	keep, over := h.log.EntriesToKeep(h.db.LiveSize(), maxLogSize)
	if !over || keep >= h.index {
		return nil
	}
	h.fsm.Sync() // make the state durable before removing the entries it was built from
	return h.log.DeleteRange(1, h.index-keep)
}

// addMessages adds n messages, numbered starting at from. Each is recorded as
// accepted, delivered, and then discarded by its shadow server.
func (h *memberStores) addMessages(from, n int) error {
	subs, err := h.storeContent(from, n)
	if err != nil {
		return err
	}
	accepts, outcomes := make([]any, n), make([]mail.Outcome, n)
	for i := range subs {
		outcomes[i] = mail.Outcome{
			Result:     mail.Delivered,
			Reply:      *mail.Replyf(250, "2.1.5", "delivered"),
			Remote:     "192.0.2.9:24",
			Copy:       "a",
			Activation: 1,
			Took:       3,
		}
		if h.Edit != nil {
			h.Edit(from+i, &subs[i], &outcomes[i])
		}
		accepts[i] = command.Accept{Submission: subs[i]}
	}
	results, err := h.apply(command.KindAccept, accepts)
	if err != nil {
		return err
	}
	reports := map[mail.MemberID][]mail.AttemptResult{}
	for i, a := range results {
		reports[subs[i].Primary] = append(reports[subs[i].Primary], mail.AttemptResult{ID: a.ID, Outcomes: outcomes[i : i+1]})
	}
	var bodies []any
	for _, m := range h.voters {
		bodies = append(bodies, command.Report{Member: m, Reports: reports[m]})
	}
	if _, err := h.apply(command.KindReport, bodies); err != nil {
		return err
	}
	bodies = nil
	v := h.fsm.View()
	for _, m := range h.voters {
		bodies = append(bodies, command.Discard{Member: m, IDs: slices.Collect(v.PendingDiscards(m))})
	}
	v.Close()
	_, err = h.apply(command.KindDiscard, bodies)
	return err
}

// storeContent generates and stores the content of n messages, numbered
// starting at from, and returns their submissions.
func (h *memberStores) storeContent(from, n int) ([]mail.Submission, error) {
	subs := make([]mail.Submission, n)
	done := make(chan error, n)
	now := h.now()
	for i := range subs {
		to := h.Recipients[(from+i)%len(h.Recipients)]
		f := mail.Fields{
			MessageID: fmt.Sprintf("<20260101100000.%012d@sender.example>", from+i),
			Date:      "Thu, 1 Jan 2026 10:00:00 +0000",
			Subject:   "Report of the northern branch",
		}
		text := fmt.Appendf(nil, "Date: %s\r\nFrom: <anna.svensson@sender.example>\r\nTo: <%s>\r\nSubject: %s\r\nMessage-ID: %s\r\n\r\n",
			f.Date, to, f.Subject, f.MessageID)
		text = append(append(text, h.Text()...)[:max(h.Size-2, len(text))], "\r\n"...)
		id, err := mail.NewContentID(now, rand.Reader)
		if err != nil {
			return nil, err
		}
		w, err := h.content.Create(id)
		if err != nil {
			return nil, err
		}
		if _, err := w.Write(text); err != nil {
			return nil, err
		}
		subs[i] = mail.Submission{Content: mail.Content{ID: id, Size: w.Size(), Sum: w.Sum(), NotAfter: now.Add(time.Minute)},
			Envelope: mail.Envelope{ReversePath: "anna.svensson@sender.example", Recipients: []string{to}}, Fields: f,
			Trace: mail.Trace{
				Helo:     "mx7.sender.example",
				Name:     "mx7.sender.example",
				Address:  "192.0.2.77",
				By:       "m1.example.test",
				Protocol: "ESMTPS",
				Session:  id.String()[:16],
			},
			Primary: h.voters[(from+i)%len(h.voters)], Holders: h.voters}
		w.Commit(subs[i].Content.NotAfter, func(err error) { done <- err })
	}
	var errs error
	for range n {
		errs = errors.Join(errs, <-done)
	}
	return subs, errs
}

// apply appends one command of kind k for each of bodies to the log, and
// applies them to the state. It fails if any command is rejected.
func (h *memberStores) apply(k command.Kind, bodies []any) ([]command.Result, error) {
	logs := make([]*raft.Log, len(bodies))
	for i, body := range bodies {
		e, err := command.Encode(k, body)
		if err != nil {
			return nil, err
		}
		command.SetTimestamp(e, h.now())
		h.index++
		logs[i] = &raft.Log{Index: h.index, Term: h.term, Type: raft.LogCommand, Data: e, AppendedAt: time.Now()}
	}
	if err := h.log.StoreLogs(logs); err != nil {
		return nil, err
	}
	results := make([]command.Result, len(logs))
	for i, a := range h.fsm.ApplyBatch(logs) {
		b, _ := a.([]byte)
		var err error
		if results[i], err = command.DecodeResult(b); err != nil {
			return nil, err
		}
		if r := results[i].Rejected; r != nil {
			return nil, fmt.Errorf("entry %d of kind %d: %w", logs[i].Index, k, r)
		}
	}
	return results, nil
}

// now returns the timestamp that a leader would assign to the next entry.
func (h *memberStores) now() mail.Time {
	_, at := h.fsm.Applied()
	return max(at, mail.At(time.Now()))
}

// replaceTree replaces the directory dst with a copy of src.
func replaceTree(src, dst string) error {
	if err := os.RemoveAll(dst); err != nil {
		return err
	}
	if err := os.CopyFS(dst, os.DirFS(src)); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return os.Chmod(dst, 0o700)
}
