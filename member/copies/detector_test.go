package copies

import (
	"testing"

	"mailraft/fsm"
	"mailraft/fsm/tables"
	"mailraft/internal/directory"
	"mailraft/internal/mail"
	"mailraft/store/state"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/hashicorp/go-hclog"
)

func TestDetectorFindsCopyOnMemberHost(t *testing.T) {
	for _, tt := range []struct{ member, copy, want string }{
		{member: "mbx1:7000", copy: "lmtp://mbx1:2424", want: "mbx1:2424"},
		{member: "mbx1:7000", copy: "lmtp://mbx1", want: "mbx1:24"},
		{member: "mbx1:7000", copy: "smtp://MBX1/", want: "mbx1:25"},
		{member: "[2001:db8::1]:7000", copy: "lmtp://[2001:db8::1]", want: "[2001:db8::1]:24"},
		{member: "localhost:7000", copy: "lmtp://localhost"},
		{member: "mbx1:7000", copy: "lmtp:///run/dovecot/lmtp"},
	} {
		fatal := func(err error) { t.Error(err) }
		log := hclog.NewNullLogger()
		db, err := state.Open(state.Options{FS: vfs.NewMem(), Dir: "state", Fatal: fatal, Logger: log})
		if err != nil {
			t.Fatal(err)
		}

		b := db.NewBatch()
		tx := &tables.Tx{Reader: b, Fatal: fatal, Batch: b, Log: log}
		tx.PutBoundary(tables.Boundary{Voters: []mail.MemberID{1, 2}})
		tx.PutMember(tables.Member{ID: 1, Name: "m1", Addr: "other:7000"})
		tx.PutMember(tables.Member{ID: 2, Name: "m2", Addr: tt.member})
		tx.PutDatabase(tables.Database{Name: "DB1", Copies: []tables.Copy{{Name: "a", Addr: directory.Addr(tt.copy)}, {Name: "b", Addr: "maildir:/b"}}})
		b.Commit()

		d := Detector{Self: 1, State: fsm.New(db, fatal, log)}
		if got := d.listHosts()[2].copyAddr; got != tt.want {
			t.Errorf("%s: detector pings %q, want %q", tt.copy, got, tt.want)
		}
		d.State.Close()
		db.Close()
	}
}
