package mailbox

import (
	"bytes"
	"context"
	"io"
	"strings"
	"testing"

	"mailraft/deliver"
	"mailraft/deliver/remote"
	"mailraft/internal/directory"
	"mailraft/internal/mail"
)

type nopCloser struct{ *bytes.Reader }

func (nopCloser) Close() error { return nil }

func TestResubmissionIsStoredOnce(t *testing.T) {
	_, addr, dir := startServer(t)
	transport := &remote.Transport{Host: "m1.example.test"}
	defer transport.Close()
	a := &deliver.Attempt{
		ID:          mail.NewID(1e12, 5, 0),
		ReversePath: "s@example.org",
		Accepted:    1e12,
		EightBit:    true,
		UTF8:        true,
		Destination: deliver.Destination{Addr: directory.Addr("lmtp://" + addr), Database: "DB1"},
		Recipients: []deliver.Recipient{
			{Index: 0, Address: "alice@example.test"},
			{Index: 1, Address: `"a b"@example.test`},
			{Index: 2, Address: "jörg@example.test"},
		},
		Open:           func() (io.ReadSeekCloser, error) { return nopCloser{bytes.NewReader([]byte(dottedMessage))}, nil },
		BeginFinalStep: func() error { return nil },
	}
	for _, resubmitted := range []bool{false, true} {
		if resubmitted {
			a.Header = []byte("X-Mailraft-Resubmit: 9\r\n")
			a.Recipients[0].MayBeDuplicate = true
		}
		for i, answer := range transport.Deliver(context.Background(), a) {
			if answer.Reply.Code != 250 {
				t.Errorf("recipient %d, resubmitted %t: got reply %s", i, resubmitted, answer.Reply.String())
			}
		}
	}
	for _, folder := range []string{"alice", "a%20b", "j%c3%b6rg"} {
		expectMessages(t, dir, folder, 1)
	}

	a.AllowDuplicates = true
	transport.Deliver(t.Context(), a)
	expectMessages(t, dir, "alice", 2)
}

// Members accept lines of any length, so this server must store them too.
func TestLongLineIsDelivered(t *testing.T) {
	_, addr, _ := startServer(t)
	transport := &remote.Transport{Host: "m1.example.test"}
	defer transport.Close()
	text := []byte("Subject: inline image\r\n\r\n" + strings.Repeat("x", 1200<<10) + "\r\n")
	results := transport.Deliver(t.Context(), &deliver.Attempt{
		ID:             mail.NewID(1e12, 5, 0),
		ReversePath:    "s@example.org",
		Destination:    deliver.Destination{Addr: directory.Addr("lmtp://" + addr), Database: "DB1"},
		Recipients:     []deliver.Recipient{{Address: "alice@example.test"}},
		Open:           func() (io.ReadSeekCloser, error) { return nopCloser{bytes.NewReader(text)}, nil },
		BeginFinalStep: func() error { return nil },
	})
	if r := results[0].Reply; r.Code != 250 {
		t.Errorf("got %s, want 250", r.String())
	}
}
