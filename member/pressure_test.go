//go:build e2e

package member

import (
	"context"
	"regexp"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"mailraft/fsm/command"
	"mailraft/fsm/tables"
	"mailraft/internal/ledger"
	"mailraft/internal/mail"
	"mailraft/internal/pressure"
	"mailraft/member/config"
)

// The queue grows while mail can't be delivered. Resubmit requests are
// suspended at medium pressure, and new mail is deferred at high pressure. Once
// delivery resumes, all requests and messages complete.
func TestPressure(t *testing.T) {
	h := newTestBoundary(t, 1, func(c *config.Config) {
		c.Pressure.MaxMemory, c.Pressure.QueueMedium, c.Pressure.QueueHigh = "1GiB", 5, 10
	})
	m := h.members[0]
	resource := func(name string) pressure.Resource {
		p := m.Pressure()
		i := slices.IndexFunc(p.Resources, func(r pressure.Resource) bool { return r.Name == name })
		if i < 0 {
			return pressure.Resource{}
		}
		return p.Resources[i]
	}
	runtime.GC()
	h.until("the resources are measured", func() bool { return resource("memory").Value > 0 })
	if d := resource("disk"); d.Value <= 0 || d.High != 1<<20 || d.Medium != 2<<20 {
		t.Errorf("disk: %+v", d)
	}
	if m := resource("memory"); m.Medium != (1<<30)/100*50 || m.High != (1<<30)/100*75 {
		t.Errorf("memory: %+v", m)
	}
	h.until("the copy is found healthy", func() bool {
		found := m.mailboxWatch.Findings()
		return len(found) == 1 && found[0].Healthy && found[0].Database == "DB1" && found[0].Copy == "a"
	})

	h.propose(command.KindConfigure, command.Configure{Set: map[string]string{"reject-message-on-shadow-failure": "false"}})
	h.send(3)
	h.propose(command.KindQueue, command.QueueChange{Key: "db/DB1", Suspend: true})
	l := ledger.New()
	post := func(ctx context.Context, n int) {
		s := &ledger.Sender{Ledger: l, From: "s@example.org", Targets: []string{m.smtpPorts.Addrs()[0]}, Count: n, Sessions: 1, RetryDelay: 50 * time.Millisecond,
			Recipient: func(int) string { return "u@example.test" }, Size: func(int) int { return 100 }}
		s.Run(ctx)
	}
	post(h.ctx, 7)
	h.until("all of the queue is counted", func() bool { return resource("queue").Value == 7 })
	a := h.propose(command.KindRequestAdd, command.RequestAdd{Database: "DB1"})
	request := func() tables.Request {
		v := m.fsm.View()
		defer v.Close()
		id, _ := strconv.ParseUint(a.Text, 10, 64)
		r, _ := v.Request(id)
		return r
	}
	h.until("the request is suspended", func() bool { r := request(); return r.State == tables.RequestSuspended && r.ByBackPressure })
	// The leader may have measured while the queue was still growing.
	if r := request(); r.Counts.Sent != 0 || !regexp.MustCompile(`m1: queue: [567], medium threshold is 5`).MatchString(r.StateReason) {
		t.Errorf("suspended: %+v", r)
	}
	post(h.ctx, 3)
	h.until("the queue is too long", func() bool { return resource("queue").Level == pressure.High })
	if _, err := m.queue.Begin(h.ctx, mail.Client{}); err == nil || !strings.HasPrefix(err.Error(), "452 4.3.1 Queue on m1.example.test is full") {
		t.Errorf("Begin returned %v, want a 452 reply for a full queue", err)
	}
	if _, _, err := m.queue.Upload(h.ctx, strings.NewReader("a report to a sender")); err != nil {
		t.Errorf("uploading a DSN: %v", err)
	}
	h.propose(command.KindQueue, command.QueueChange{Key: "db/DB1"})
	h.until("the request is completed", func() bool { return request().State == tables.RequestCompleted })
	if r := request(); r.Counts.Delivered != 3 || r.Counts.Duplicates != 3 {
		t.Errorf("completed: %+v", r)
	}
	post(h.ctx, 1)
}
