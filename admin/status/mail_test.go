package status

import (
	"testing"
	"time"

	"mailraft/admin/admintest"
	"mailraft/admin/api"
	"mailraft/fsm/command"
	"mailraft/internal/mail"
)

func TestUnroutedMailIsNotOverdue(t *testing.T) {
	b := admintest.New(t)
	id := b.Accept(1, "ann@client.test", 1000, "bob@example.test")
	b.Must(command.KindDirectory, command.Directory{Domains: []api.Domain{{Name: "example.test", Kind: api.Accepted, Database: "DB1"}}})
	b.Must(command.KindReroute, command.Reroute{IDs: []mail.ID{id}})
	b.Pass(maxOverdue + time.Minute)

	if st := currentStatus(t, b); st.Queue.Unrouted != 1 || st.Health != "degraded" {
		t.Errorf("got %s with %d unrouted messages: %q", st.Health, st.Queue.Unrouted, st.Reasons)
	}
}
