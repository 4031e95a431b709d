package queue

import (
	"testing"

	"mailraft/fsm"
	"mailraft/internal/mail"
	"mailraft/internal/mail/reply"
	"mailraft/store/state"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/hashicorp/go-hclog"
)

// A client mustn't be able to fill the disk by starting many messages and never
// finishing them.
func TestUnfinishedUploadsAreChargedToTheirClient(t *testing.T) {
	fatal := func(err error) { t.Error(err) }
	db, err := state.Open(state.Options{FS: vfs.NewMem(), Dir: "state", Fatal: fatal, Logger: hclog.NewNullLogger()})
	if err != nil {
		t.Fatal(err)
	}
	defer db.Close()
	s := fsm.New(db, fatal, hclog.NewNullLogger())
	defer s.Close()
	space := mail.Space{Free: 18 << 20, Min: 10 << 20, Medium: 20 << 20} // leaves 3 MiB for untrusted clients
	q := New(t.Context(), Config{State: s, Space: func() mail.Space { return space }})
	flood := mail.Client{Kind: mail.UntrustedClient, Name: "192.0.2.0/24"}
	first := &upload{q: q, client: flood}
	second := &upload{q: q, client: flood}

	first.setArrivingBytes(2 << 20)
	if _, err := second.Write(make([]byte, 2<<20)); err == nil || err.Error() != reply.ShareUsed.Reply().String() {
		t.Errorf("second upload got %v, want the ShareUsed reply", err)
	}
	if err := q.checkSpace(mail.Client{Kind: mail.UntrustedClient, Name: "198.51.100.0/24"}); err != nil {
		t.Errorf("another network got %v, want no error", err)
	}
	first.setArrivingBytes(0)
	second.setArrivingBytes(0)
	if len(q.arrivingBytes) != 0 {
		t.Errorf("finished uploads are still charged: %v", q.arrivingBytes)
	}
}
