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
)

func TestCopyThatSeemsToStoreNothing(t *testing.T) {
	for _, tt := range []struct {
		name      string
		suspicion api.Suspicion
		age       time.Duration
		delivered string
		headline  string
		commands  []string
	}{
		{"for a moment", api.Suspicion{SeveralMailboxes: true}, minSuspicionTime / 2, "Yes", "Mail is flowing", nil},
		{"one mailbox", api.Suspicion{}, minSuspicionTime, "Yes, but", "one mailbox in DB1", []string{"--test-mailbox"}},
		{"several mailboxes", api.Suspicion{SeveralMailboxes: true}, minSuspicionTime, "No", faultCannotStoreMail, []string{"activate DB1 --copy b", "--test-mailbox"}},
		{"the test message", api.Suspicion{TestRejected: true}, time.Second, "No", faultCannotStoreMail, nil},
	} {
		b := admintest.New(t)
		b.Must(command.KindDatabase, command.DatabaseChange{Op: "put", Name: "DB1", Copies: []tables.Copy{{Name: "b", Addr: "lmtp://mbx2:24", Live: true}}})
		b.SetHealth("DB1", "a", true)
		b.SetHealth("DB1", "b", true)
		b.Accept(1, "ann@client.test", 1000, "bob@example.test")
		tt.suspicion.Since = b.Now.Add(-tt.age)
		b.LeaderView.Suspicions = map[string]api.Suspicion{"DB1": tt.suspicion}
		st := currentStatus(t, b)
		if st.Answers.Delivered.Short != tt.delivered || !strings.Contains(st.Headline.Text, tt.headline) {
			t.Errorf("%s: delivered: %s; %s", tt.name, st.Answers.Delivered.Short, st.Headline.Text)
		}
		for _, command := range tt.commands {
			if !strings.Contains(fmt.Sprint(st.Actions), command) {
				t.Errorf("%s: %q was not suggested: %v", tt.name, command, st.Actions)
			}
		}
	}
}
