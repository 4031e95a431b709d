//go:build e2e

package member

import (
	"bytes"
	"errors"
	"fmt"
	"net/smtp"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"mailraft/admin/api"
	"mailraft/fsm"
	"mailraft/fsm/command"
	"mailraft/fsm/tables"
	"mailraft/internal/directory"
	"mailraft/internal/mail"
	"mailraft/internal/mail/ops"
	"mailraft/member/datadir"
	"mailraft/member/recovery"

	"github.com/hashicorp/go-hclog"
)

// Behind Postfix, the default route points to Dovecot, so a salvaged bounce
// must still use notification-next-hop.
func TestSalvagedBounceUsesNoticeNextHop(t *testing.T) {
	h := newLoneMember(t)
	hop := "smtp://" + freeAddr(t) // Postfix is down
	h.propose(command.KindConfigure, command.Configure{Set: map[string]string{"notification-next-hop": hop}})
	h.propose(command.KindDirectory, command.Directory{
		Domains: []directory.Domain{{Name: directory.DefaultRoute, Kind: directory.Accepted, AnyMailbox: true, Database: "DB1"}},
	})
	h.propose(command.KindQueue, command.QueueChange{Key: "db/DB1", Suspend: true})

	salvaged := h.salvageAfterRestore(func() {
		if err := smtp.SendMail(h.configs[0].SMTP.Listen, nil, "info@far.example", []string{"u@example.test"}, []byte("Subject: a\r\n\r\n")); err != nil {
			t.Fatal(err)
		}
		h.propose(command.KindMessage, command.MessageChange{Op: ops.Bounce, IDs: []mail.ID{h.allRows(0)[0].ID}})
		h.until("the bounce is queued for Postfix", func() bool {
			rows := h.allRows(0)
			return len(rows) == 2 && rows[1].Recipients[0].NextHop.String() == hop
		})
	})
	if r := salvaged.Recipients[0]; r.NextHop.String() != hop {
		t.Errorf("the bounce for %s is in queue %s, want relay/%s", r.Address, r.Destination(), hop)
	}
}

// Anna forwards to Bob and keeps a copy. If only her copy was still pending,
// salvage must not send the message to Bob again.
func TestSalvageDoesNotForwardAgain(t *testing.T) {
	h := newLoneMember(t)
	h.propose(command.KindDatabase, command.DatabaseChange{Op: ops.Put, Name: "DB2", Copies: []tables.Copy{{Name: "a", Addr: directory.Addr("lmtp://" + freeAddr(t))}}})
	h.propose(command.KindDirectory, command.Directory{
		Mailboxes: []directory.Mailbox{{Address: "anna@example.test", Database: "DB2"}},
		Groups:    []directory.Group{{Address: "anna@example.test", Members: []string{"anna@example.test", "bob@example.test"}}},
	})

	salvaged := h.salvageAfterRestore(func() {
		id := h.submit(0, []byte("Subject: a\r\n\r\n"), "anna@example.test").ID
		h.until("Bob has the message", func() bool { m, _ := h.row(0, id); return m.Recipients[1].State == tables.Delivered })
	})
	for _, r := range salvaged.Recipients {
		if r.Address != "anna@example.test" {
			t.Errorf("message was queued again for %s", r.Address)
		}
	}
}

// The restored directory is older than the salvaged message. Each recipient
// must still be delivered to the same person or bounced, rather than go to the
// catch-all.
func TestSalvageKeepsRecipients(t *testing.T) {
	h := newLoneMember(t)
	h.propose(command.KindDirectory, command.Directory{
		Domains:   []directory.Domain{{Name: "corp.test", Kind: directory.Accepted, Database: "DB1", Delimiters: "+"}},
		Mailboxes: []directory.Mailbox{{Address: "anna@corp.test"}, {Address: "boss@corp.test"}},
		Groups:    []directory.Group{{Address: "*@corp.test", Members: []string{"boss@corp.test"}}},
	})
	h.propose(command.KindQueue, command.QueueChange{Key: "db/DB1", Suspend: true})
	newHire := command.Directory{Mailboxes: []directory.Mailbox{{Address: "new@corp.test"}}}

	m := h.salvageAfterRestore(func() {
		h.propose(command.KindDirectory, newHire)
		h.submit(0, []byte("Subject: a\r\n\r\n"), "new@corp.test", "anna+shop@corp.test", "sales@corp.test")
	})
	var got []string
	for _, r := range m.Recipients {
		got = append(got, fmt.Sprintf("%s detail=%s original=%s unrouted=%v", r.Address, r.Detail, r.Original, r.Unrouted))
	}
	want := []string{
		"new@corp.test detail= original= unrouted=true",
		"anna@corp.test detail=+shop original=anna+shop@corp.test unrouted=false",
		"boss@corp.test detail= original=sales@corp.test unrouted=false",
	}
	if !slices.Equal(got, want) {
		t.Fatalf("recipients = %q, want %q", got, want)
	}

	h.propose(command.KindDirectory, newHire)
	h.until("the mail is routed", func() bool { m, _ := h.row(1, m.ID); return m.Recipients[0].Destination() == "db/DB1" })
}

func TestSalvageAcceptsMoreRecipientsThanAnEnvelope(t *testing.T) {
	h := newLoneMember(t)
	team := directory.Group{Address: "team@example.test"}
	for n := range mail.MaxAddedRecipients + 2 {
		team.Members = append(team.Members, fmt.Sprintf("t%d@example.test", n))
	}
	h.propose(command.KindDirectory, command.Directory{Groups: []directory.Group{team}})
	h.propose(command.KindQueue, command.QueueChange{Key: "db/DB1", Suspend: true})
	to := []string{"team@example.test"}
	for len(to) < command.RecipientsPerRow {
		to = append(to, fmt.Sprintf("u%d@example.test", len(to)))
	}

	m := h.salvageAfterRestore(func() { h.submit(0, []byte("Subject: a\r\n\r\n"), to...) })
	if want := len(to) - 1 + len(team.Members); len(m.Recipients) != want {
		t.Errorf("salvaged %d of %d recipients", len(m.Recipients), want)
	}
}

// The restored state holds addresses and subjects, so it must be private even
// before the member first starts.
func TestRestoredStateIsPrivate(t *testing.T) {
	h := newLoneMember(t)
	var saved bytes.Buffer
	if err := h.members[0].newSaver().Save(h.ctx, &saved); err != nil {
		t.Fatal(err)
	}
	i := h.configure()
	c := h.configs[i]
	if err := os.Mkdir(c.Dir, 0o755); err != nil { // as for a new mount point
		t.Fatal(err)
	}
	if _, err := recovery.Restore(c, &saved, recovery.RestoreRequest{}, hclog.NewNullLogger()); err != nil {
		t.Fatal(err)
	}
	for _, dir := range []string{c.Dir, c.Path(datadir.DirState)} {
		if info, err := os.Stat(dir); err != nil {
			t.Fatal(err)
		} else if info.Mode().Perm()&0o007 == 0 {
			return
		}
	}
	t.Error("any local user can read the restored state")
}

// newLoneMember returns a single-member cluster that accepts mail.
func newLoneMember(t *testing.T) *testBoundary {
	h := newTestBoundary(t, 1)
	h.propose(command.KindConfigure, command.Configure{Set: map[string]string{"reject-message-on-shadow-failure": "false"}})
	return h
}

func (h *testBoundary) allRows(i int) []*tables.Message {
	v := h.members[i].fsm.View()
	defer v.Close()
	return slices.Collect(v.Messages(mail.ID{}))
}

// salvageAfterRestore takes a backup, calls queueOne to leave one undelivered
// message, and restores the backup on a new member. It then salvages the old
// data directory and returns the resulting message.
func (h *testBoundary) salvageAfterRestore(queueOne func()) *tables.Message {
	h.t.Helper()
	check := func(err error) {
		h.t.Helper()
		if err != nil {
			h.t.Fatal(err)
		}
	}
	var saved bytes.Buffer
	check(h.members[0].newSaver().Save(h.ctx, &saved))
	queueOne()
	h.stop(0)

	i := h.configure()
	_, err := recovery.Restore(h.configs[i], &saved, recovery.RestoreRequest{}, hclog.NewNullLogger())
	check(err)
	h.start(i)
	h.ready()

	old, err := recovery.OpenSalvage(h.configs[0].Dir, hclog.NewNullLogger())
	check(err)
	defer old.Close()
	client := api.NewClient(h.configs[i].Socket)
	_, list, err := old.Offer(h.ctx, client, api.ChangeRequest{})
	check(err)
	if len(list) != 1 {
		h.t.Fatalf("salvage found %d messages, want 1", len(list))
	}
	check(old.Send(h.ctx, client, &list[0]))
	m, ok := h.row(i, list[0].NewID)
	if !ok {
		h.t.Fatalf("the message was not salvaged: %s", list[0].Refused)
	}
	return m
}

// A corrupt Raft log is a reason to salvage a data directory. It must not hide
// the mail in an intact state and content store.
func TestSalvageSurvivesCorruptLog(t *testing.T) {
	h := newLoneMember(t)
	h.propose(command.KindQueue, command.QueueChange{Key: "db/DB1", Suspend: true})
	h.submit(0, []byte("Subject: waits\r\n\r\n"))
	h.stop(0)

	path := h.configs[0].Path(datadir.DirLog, "raft.db")
	data, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	clear(data[:2*os.Getpagesize()])
	if err := os.WriteFile(path, data, 0o600); err != nil {
		t.Fatal(err)
	}

	old, err := recovery.OpenSalvage(h.configs[0].Dir, hclog.NewNullLogger())
	if err != nil {
		t.Fatalf("salvage failed before --force could apply: %v", err)
	}
	defer old.Close()
	if list := old.All(); len(list) != 1 || old.Damage() == nil {
		t.Errorf("found %d messages with damage %v, want 1 and an error", len(list), old.Damage())
	}
}

// If the state can't be opened, the messages are rebuilt from the log. If that's
// gone too, the directory can still supply content.
func TestSalvageSurvivesLostState(t *testing.T) {
	h := newLoneMember(t)
	h.propose(command.KindQueue, command.QueueChange{Key: "db/DB1", Suspend: true})
	m := h.submit(0, []byte("Subject: waits\r\n\r\n"))
	h.stop(0)
	old := cloneDataDir(t, h.configs[0])
	check := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	open := func(wantMessages int) *recovery.Salvage {
		t.Helper()
		sv, err := recovery.OpenSalvage(old.Dir, hclog.NewNullLogger())
		check(err)
		if list := sv.All(); len(list) != wantMessages || sv.Damage() == nil {
			t.Errorf("found %d messages with damage %v, want %d and an error", len(list), sv.Damage(), wantMessages)
		}
		return sv
	}

	manifests, err := filepath.Glob(old.Path(datadir.DirState, "MANIFEST-*"))
	check(err)
	for _, path := range manifests {
		check(os.Truncate(path, 0))
	}
	open(1).Close()

	check(os.RemoveAll(old.Path(datadir.DirState)))
	check(os.RemoveAll(old.Path(datadir.DirLog)))
	sv := open(0)
	defer sv.Close()

	check(os.RemoveAll(h.configs[0].Path(datadir.DirContent)))
	h.start(0)
	h.ready()
	client := api.NewClient(h.configs[0].Socket)
	var list []recovery.SalvagedMessage
	h.until("the cluster asks for the content", func() bool {
		_, list, err = sv.Offer(h.ctx, client, api.ChangeRequest{})
		check(err)
		return len(list) == 1
	})
	check(sv.Send(h.ctx, client, &list[0]))
	check(h.members[0].content.Verify(m.Content.ID))
}

func TestSalvageChecksTheFormatOfARebuiltState(t *testing.T) {
	h := newLoneMember(t)
	h.propose(command.KindUseFormat, command.UseFormat{Format: fsm.Format + 1})
	h.stop(0)
	old := cloneDataDir(t, h.configs[0])
	if err := os.RemoveAll(old.Path(datadir.DirState)); err != nil {
		t.Fatal(err)
	}

	if _, err := recovery.OpenSalvage(old.Dir, hclog.NewNullLogger()); !errors.Is(err, datadir.ErrTooOld) {
		t.Errorf("got %v, want %v", err, datadir.ErrTooOld)
	}
}
