package admin

import (
	"strings"
	"testing"

	"mailraft/admin/admintest"
	"mailraft/admin/api"
	"mailraft/internal/mail"
)

func TestPurgeNeedsConfirmationAndKeepsOtherMail(t *testing.T) {
	b := admintest.New(t)
	c := newClient(t, b)
	delivered := mail.Outcome{Result: mail.Delivered, Copy: "a", Activation: 1}
	flood := b.Accept(1, "bomber@client.test", 1000, "bob@example.test")
	queued := b.Accept(2, "bomber@client.test", 1000, "bob@example.test")
	other := b.Accept(3, "ann@client.test", 1000, "bob@example.test")
	b.Report(flood, delivered)
	b.Report(other, delivered)
	exists := func(id mail.ID) bool {
		v := b.View()
		defer v.Close()
		_, ok := v.Message(id)
		return ok
	}
	const path = "/v1/safetynet/purge"
	bomber := query("sender", "bomber@client.test")

	if err := c.Post(t.Context(), path, query("older_than", "1s"), api.PurgeRequest{Confirm: "test"}, nil); err == nil {
		t.Error("mail was purged without a client or sender")
	}
	if err := c.Post(t.Context(), path, bomber, api.PurgeRequest{}, nil); err == nil || !strings.Contains(err.Error(), "deletes 1 message") {
		t.Errorf("without confirmation: %v", err)
	}
	preview := post[api.Change](t, c, path, bomber, api.PurgeRequest{DryRun: true})
	if preview.Count != 1 || len(preview.Items) != 2 {
		t.Errorf("got preview %+v", preview)
	}
	if !exists(flood) {
		t.Fatal("mail was purged without confirmation")
	}
	post[api.Change](t, c, path, bomber, api.PurgeRequest{Confirm: "test"})
	for id, want := range map[mail.ID]bool{flood: false, queued: true, other: true} {
		if exists(id) != want {
			t.Errorf("message %s exists: %t, want %t", id, !want, want)
		}
	}
}
