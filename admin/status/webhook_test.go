package status

import (
	"strings"
	"testing"
	"time"

	"mailraft/fsm/command"
	"mailraft/internal/mail"
)

func TestOneStuckEventIsReported(t *testing.T) {
	const queue = "relay/webhook:shop"
	r := newRelay(t)
	event := r.submission("" /* from */)
	event.Envelope.Webhook = "shop"
	id := r.Must(command.KindAccept, command.Accept{Submission: *event, Origin: r.send(relayed)}).ID
	gone := mail.Reply{Code: 451, Text: "status 410"}
	r.Report(id, mail.Outcome{Result: mail.Deferred, Queue: queue, Reply: gone, Next: r.Now.Add(time.Hour)})
	check := func(when, want string) {
		t.Helper()
		st := currentStatus(t, r.Boundary)
		got := strings.Join(st.Reasons, "\n")
		if !strings.Contains(got, want) || len(st.Reasons) != min(len(want), 1) || (st.Health == "healthy") != (want == "") {
			t.Errorf("%s: got %s: %q, want %q", when, st.Health, st.Reasons, want)
		}
	}

	r.Pass(14 * time.Minute)
	check("at first", "")
	r.Pass(2 * time.Minute)
	check("after 16 minutes", "webhook shop is not accepting events: 1 event has been queued for up to 16m1s: status 410")
	r.Report(id, mail.Outcome{Result: mail.Relayed, Queue: queue, Reply: mail.Reply{Code: 250}})
	check("once it's posted", "")
}
