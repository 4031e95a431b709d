package queue

import (
	"errors"
	"fmt"
	"testing"

	"mailraft/cluster/replica"
	"mailraft/fsm"
	"mailraft/internal/mail"
	"mailraft/internal/mail/reply"
	"mailraft/store/state"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/hashicorp/go-hclog"
)

type testLease bool

func (l testLease) Valid() bool { return bool(l) }

// Each kind of storage failure has its own SMTP reply.
func TestStorageErrorsHaveReplies(t *testing.T) {
	const host = "mx.example.test"
	fatal := func(err error) { t.Error(err) }
	db, err := state.Open(state.Options{FS: vfs.NewMem(), Dir: "state", Fatal: fatal, Logger: hclog.NewNullLogger()})
	if err != nil {
		t.Fatal(err)
	}
	defer db.Close()
	s := fsm.New(db, fatal, hclog.NewNullLogger())
	defer s.Close()
	withLease := New(t.Context(), Config{Hostname: host, State: s, Lease: testLease(true)})
	withoutLease := New(t.Context(), Config{Hostname: host, State: s, Lease: testLease(false)})
	for name, c := range map[string]struct {
		got  error
		want *mail.Reply
	}{
		"the disk is full":                 {withLease.shortageReply("disk"), reply.DiskFull.Reply(host)},
		"the disk is full while receiving": {withLease.uploadError(fmt.Errorf("write: %w", replica.ErrFull)), reply.DiskFull.Reply(host)},
		"memory is short":                  {withLease.shortageReply("memory"), reply.MemoryLow.Reply(host)},
		"the queue is long":                {withLease.shortageReply("queue"), reply.QueueFull.Reply(host)},
		"too few members have the content": {withLease.uploadError(replica.ErrNoMajority), reply.NoMajority.Reply()},
		"the member has no lease":          {withoutLease.uploadError(replica.ErrNoMajority), reply.NoQuorum.Reply()},
	} {
		if r := (*mail.Reply)(nil); !errors.As(c.got, &r) || *r != *c.want {
			t.Errorf("%s: %v, want %v", name, c.got, c.want)
		}
	}
}
