//go:build e2e

package member

import (
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"mailraft/deliver"
	"mailraft/fsm/command"
	"mailraft/fsm/tables"
	"mailraft/internal/mail"
	"mailraft/member/queue"
)

// All of a database's mailboxes are lost, and a resubmit request redelivers
// their messages. These are unchanged except for a header with the request
// number. Suspending the database's queue also suspends its resubmissions.
func TestResubmission(t *testing.T) {
	h := newTestBoundary(t, 1)
	h.propose(command.KindConfigure, command.Configure{Set: map[string]string{"reject-message-on-shadow-failure": "false"}})
	h.send(5)
	h.awaitFinished()
	before := h.messages()
	mailboxes, err := filepath.Glob(filepath.Join(h.mail(), "*")) // keep the copy's directory itself, or nothing would be delivered
	if err != nil || len(mailboxes) == 0 {
		t.Fatalf("%d mailboxes: %v", len(mailboxes), err)
	}
	for _, dir := range mailboxes {
		if err := os.RemoveAll(dir); err != nil {
			t.Fatal(err)
		}
	}
	h.propose(command.KindQueue, command.QueueChange{Key: "db/DB1", Suspend: true})
	h.propose(command.KindRequestAdd, command.RequestAdd{Database: "DB1"})
	h.propose(command.KindAdvance, command.Advance{Request: 1, Rows: 64})

	m := h.members[0]
	work := func() (jobs []deliver.Job) {
		limits := deliver.Limits{
			Jobs: 99, Capacity: func(deliver.Destination) int { return 99 }, Skip: func(mail.ID, deliver.Destination) bool { return false },
			Mailboxes: map[string]int{},
		}
		schedule := queue.NewSchedule(m.id.ID, withoutScheduled{m.fsm}, m.queue.Reroute, nil)
		jobs, _, err := schedule.Due(mail.At(time.Now().Add(time.Hour)), limits)
		if err != nil {
			t.Fatal(err)
		}
		return jobs
	}
	if jobs := work(); len(jobs) > 0 {
		t.Errorf("%d jobs are due for %+v although the database is suspended", len(jobs), jobs[0].Destination)
	}
	h.propose(command.KindQueue, command.QueueChange{Key: "resubmit/DB1", Suspend: true})
	h.propose(command.KindQueue, command.QueueChange{Key: "db/DB1"})
	jobs := work()
	if len(jobs) > 0 {
		t.Errorf("%d jobs are due for %+v although resubmissions are suspended", len(jobs), jobs[0].Destination)
	}
	h.propose(command.KindQueue, command.QueueChange{Key: "resubmit/DB1"})
	var after map[string]string
	h.until("all messages were delivered again", func() bool { after = h.messages(); return len(after) == 5 })
	for id, text := range after {
		if got := strings.Replace(text, "; repeated\r\nX-Mailraft-Resubmit: 1", "", 1); got == text || got != strings.Replace(before[id], "; repeated", "", 1) {
			t.Errorf("%s was resubmitted as\n%.500s\nbut the original was\n%.500s", id, text, before[id])
		}
	}
	h.until("the request is completed", func() bool {
		v := m.fsm.View()
		defer v.Close()
		r, _ := v.Request(1)
		return r.State == tables.RequestCompleted && r.Counts.Delivered == 5
	})
}

// withoutScheduled stubs out TakeScheduled. The real method reports each update
// to only one caller, which must be the member's own scheduler.
type withoutScheduled struct{ queue.State }

func (withoutScheduled) TakeScheduled(mail.MemberID) map[tables.Lane]mail.Time { return nil }

// messages returns all delivered messages by Message-ID.
func (h *testBoundary) messages() map[string]string {
	h.t.Helper()
	all := map[string]string{}
	err := filepath.WalkDir(h.mail(), func(path string, d fs.DirEntry, err error) error {
		if err != nil || d.IsDir() || filepath.Base(filepath.Dir(path)) != "new" {
			return err
		}
		b, err := os.ReadFile(path)
		if _, rest, ok := strings.Cut(string(b), "\nMessage-ID: "); ok {
			id, _, _ := strings.Cut(rest, "\r")
			all[id] = string(b)
		}
		return err
	})
	if err != nil && !os.IsNotExist(err) {
		h.t.Fatal(err)
	}
	return all
}
