//go:build e2e

package hosts

import (
	"context"
	"errors"
	"fmt"
	"net"
	"path/filepath"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"

	"mailraft/deliver/mailbox"
	"mailraft/internal/ledger"
)

// mailboxServer stands in for the mailbox server in the docs. It runs on the
// "client" machine.
type mailboxServer struct{ dir string }

func startMailboxServer(t *testing.T) mailboxServer {
	t.Helper()
	l, err := net.Listen("tcp", "mbx1.example.org:24")
	if err != nil {
		t.Fatal(err)
	}
	dir := t.TempDir()
	s := mailbox.New(mailbox.Options{Dir: dir, Host: "mbx1.example.org", Logger: hclog.NewNullLogger()})
	go func() { _ = s.Serve(l) }()
	t.Cleanup(func() { _ = s.Close(context.Background()) })
	return mailboxServer{dir}
}

// checkAnyMessage returns nil if a message was delivered.
func (s mailboxServer) checkAnyMessage() error {
	if found, err := filepath.Glob(s.dir + "/*/*/new/*"); err != nil || len(found) == 0 {
		return errors.Join(errors.New("no message was delivered"), err)
	}
	return nil
}

// send keeps sending messages to all machines until stop is called. stop waits
// for every accepted message to reach its mailbox.
func (s mailboxServer) send(t *testing.T) (stop func()) {
	sender := &ledger.Sender{Ledger: ledger.New(), Targets: []string{"host1:25", "host2:25", "host3:25"}, From: "you@example.net", Sessions: 3,
		Recipient: func(int) string { return "anna@example.org" }, Size: func(int) int { return 2000 },
		RetryDelay: 100 * time.Millisecond, Interval: 300 * time.Millisecond}
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan struct{})
	go func() { sender.Run(ctx); close(done) }()
	return func() {
		t.Helper()
		cancel()
		<-done
		retry(t, func() error {
			a, err := sender.Ledger.Audit(s.dir)
			if err != nil || a.Accepted == 0 || len(a.Lost) > 0 || len(a.Corrupted) > 0 {
				return fmt.Errorf("%d messages were accepted, %d are missing, %d are damaged: %w", a.Accepted, len(a.Lost), len(a.Corrupted), err)
			}
			t.Logf("%d messages were accepted and delivered, %d of them more than once", a.Accepted, a.Duplicates)
			return nil
		})
		if r := sender.Ledger.Rejections(); len(r) > 0 {
			t.Errorf("%d messages were rejected permanently, such as: %s", len(r), r[0])
		}
	}
}
