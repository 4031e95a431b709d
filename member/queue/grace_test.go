package queue

import (
	"testing"
	"time"

	"mailraft/admin/admintest"
	"mailraft/deliver"
	"mailraft/fsm/command"
	"mailraft/internal/mail"
	"mailraft/internal/mail/ops"
)

func TestResumedMailGetsAGracePeriod(t *testing.T) {
	b := admintest.New(t)
	id := b.Accept(1, "ann@client.test", 1000, "bob@example.test")
	expectOverdue := func(when string, want bool) {
		t.Helper()
		v := b.View()
		defer v.Close()
		m, _ := v.Message(id)
		q := dueQuery{v: v, now: b.Now, params: v.Params()}
		if got := q.newJob(m, deliver.Destination{Key: "db/DB1"}).Expires <= b.Now; got != want {
			t.Errorf("%s: overdue = %t, want %t", when, got, want)
		}
	}
	cycleQueue := func(key mail.QueueKey) {
		b.Must(command.KindQueue, command.QueueChange{Key: key, Suspend: true})
		b.Must(command.KindQueue, command.QueueChange{Key: key})
	}
	change := func(op ops.Op) { b.Must(command.KindMessage, command.MessageChange{Op: op, IDs: []mail.ID{id}}) }

	b.Pass(49 * time.Hour)
	cycleQueue("db/DB2")
	change(ops.Resume)
	expectOverdue("never suspended", true)

	for name, resume := range map[string]func(){
		"queue":      func() { cycleQueue("db/DB1") },
		"all queues": func() { cycleQueue(mail.EveryQueue) },
		"message":    func() { change(ops.Suspend); change(ops.Resume) },
	} {
		resume()
		b.Pass(59 * time.Minute)
		expectOverdue(name, false)
		b.Pass(time.Minute)
		expectOverdue(name+", an hour later", true)
	}
}
