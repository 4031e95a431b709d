package status

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"mailraft/admin/admintest"
	"mailraft/admin/api"
	"mailraft/fsm/command"
	"mailraft/fsm/tables"
	"mailraft/internal/directory"
	"mailraft/internal/mail"
	"mailraft/internal/mail/ops"
)

var overQuota = mail.Reply{Code: 552, Enhanced: "5.2.2", Text: "Quota exceeded"}

// deliverToBen returns a cluster that has delivered a message for Ben to copy
// a. It's replicated to copy b only if isCopied is set.
func deliverToBen(t *testing.T, isCopied bool) *admintest.Boundary {
	b := admintest.NewSite(t)
	id := b.Accept(1, "ann@client.test", 1000, "ben@example.test")
	b.Report(id, mail.Outcome{Result: mail.Delivered, Reply: mail.Reply{Code: 250}, Copy: "a", Activation: 1})
	b.Pass(time.Second)
	if isCopied {
		b.ReportReplication(command.DatabaseChange{})
	}
	return b
}

// activateB activates copy b and reports result for every delivery in resubmit
// request 1.
func activateB(b *admintest.Boundary, result mail.Result) {
	b.Must(command.KindActivate, command.Activate{Database: "DB1", Copy: "b", From: "a", Activation: 1})
	finishRequest(b, 1, result)
}

func finishRequest(b *admintest.Boundary, id uint64, result mail.Result) {
	for b.Must(command.KindAdvance, command.Advance{Request: id, Rows: 64}).More {
	}

	v := b.View()
	defer v.Close()
	for m := range v.Active(admintest.M1) {
		b.Report(m.ID, mail.Outcome{Result: result, Reply: overQuota, Copy: "b", Activation: 2})
	}
}

func expectShortfall(t *testing.T, b *admintest.Boundary, texts ...string) {
	t.Helper()
	st := currentStatus(t, b)
	if st.Health == api.HealthName(api.Healthy) || st.Requests.Incomplete != 1 {
		t.Errorf("got health %s and %d incomplete requests", st.Health, st.Requests.Incomplete)
	}
	for _, text := range texts {
		if shown := fmt.Sprint(st.Reasons, st.Actions); !strings.Contains(shown, text) {
			t.Errorf("status is missing %q: %s", text, shown)
		}
	}
	if strings.Contains(fmt.Sprint(ForMonitor(st)), "ben@") {
		t.Error("a monitor sees the address")
	}
}

func expectNoShortfall(t *testing.T, b *admintest.Boundary) {
	t.Helper()
	if st := currentStatus(t, b); st.Requests.Incomplete > 0 || strings.Contains(fmt.Sprint(st.Reasons), "request") {
		t.Errorf("the status reports %q", st.Reasons)
	}
}

func TestRejectedFailoverMailIsReportedUntilRedelivered(t *testing.T) {
	b := deliverToBen(t, false)
	activateB(b, mail.Failed)
	refusedAt := b.Now
	repeat := "mailraft resubmit add --unrestored 1"
	expectShortfall(t, b, "1 message for ben@example.test: 552 5.2.2 Quota exceeded", refusedAt.Add(30*24*time.Hour).String(), repeat)

	again := command.RequestAdd{Recipients: []string{"ben@example.test"}, Start: refusedAt, End: refusedAt + 1}
	b.Must(command.KindRequestAdd, again)
	finishRequest(b, 2, mail.Failed)
	expectShortfall(t, b, repeat)

	b.Must(command.KindRequestAdd, again)
	finishRequest(b, 3, mail.Delivered)
	expectNoShortfall(t, b)
}

func TestRejectedFailoverMailIsReportedAfterExpiryUntilDismissed(t *testing.T) {
	b := deliverToBen(t, false)
	activateB(b, mail.Failed)
	v := b.View()
	for m := range v.Unrestored(1) {
		b.Must(command.KindDiscard, command.Discard{Member: m.Shadow, IDs: []mail.ID{m.ID}})
	}
	v.Close()

	b.Must(command.KindConfigure, command.Configure{Set: map[string]string{"request-retention": "60d"}})
	b.Pass(30 * 24 * time.Hour)
	b.Must(command.KindExpire, command.Limit{Rows: 64})
	b.ReportServer("a", admintest.HealthyServer())
	b.ReportServer("b", admintest.HealthyServer())
	b.SetHealth("DB1", "a", true)
	b.SetHealth("DB1", "b", true)
	expectShortfall(t, b, "is no longer in the Safety Net", "mailraft resubmit cancel 1")
	expectShortfall(t, b, "is no longer in the Safety Net", "mailraft message track --state "+string(api.StateResubmitFailed)+" --request 1")

	b.Must(command.KindRequestChange, command.RequestChange{Op: ops.Cancel, Request: 1, Dismiss: true})
	expectNoShortfall(t, b)
}

func TestRejectionOfReplicatedMailRaisesNoAlarm(t *testing.T) {
	b := deliverToBen(t, true)
	activateB(b, mail.Failed)
	if n := currentStatus(t, b).Requests.States[tables.RequestFailures.String()]; n != 1 {
		t.Fatalf("got %d requests that completed with failures", n)
	}
	expectNoShortfall(t, b)
}

func TestFailoverGapIsReportedWithoutSlack(t *testing.T) {
	b := admintest.NewSite(t)
	copiedAt := b.Now
	b.Pass(50 * time.Hour)
	heldSince := b.Now.Add(-48 * time.Hour)
	activateB(b, mail.Delivered)
	expectShortfall(t, b, fmt.Sprintf("from %s to %s", copiedAt, heldSince))
}

func TestUnreplicatedMailForRenamedUserIsReported(t *testing.T) {
	for _, isCopied := range []bool{false, true} {
		b := deliverToBen(t, isCopied)
		renamed := directory.Mailbox{Address: "benjamin@example.test", Database: "DB1", Aliases: []string{"ben@example.test"}}
		b.Must(command.KindDirectory, command.Directory{Mailboxes: []directory.Mailbox{renamed}})
		activateB(b, mail.Delivered)

		if isCopied {
			expectNoShortfall(t, b)
		} else {
			expectShortfall(t, b, "skipped mail for ben@example.test", "--resubmit-to NEW_ADDRESS")
		}
	}
}
