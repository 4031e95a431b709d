package alert

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"mailraft/deliver"
	"mailraft/fsm/tables"
	"mailraft/internal/directory"
	"mailraft/internal/mail"
	"mailraft/member/queue"

	"github.com/emersion/go-msgauth/dkim"
	"github.com/hashicorp/go-hclog"
)

// Mailer delivers alerts directly to the mailbox server or the next hop. It bypasses the queue, because the
// queue accepts no mail without a quorum, and that is when an alert matters most.
type Mailer struct {
	Hostname   string
	State      interface{ View() *tables.View }
	Transports map[string]deliver.Transport      // by the scheme of the address
	SigningKey func() (*dkim.SignOptions, error) // returns nil if there is no key
	Logger     hclog.Logger
}

// membersMax limits to how many members of a group an alert is sent.
const membersMax = 100

// Send delivers a mail to an address, which may be an alias or a group. It returns the replies of the servers.
func (m *Mailer) Send(ctx context.Context, to string, text []byte) (string, error) {
	v := m.State.View()
	// The address may be outside of the own domains. Recipients with the same destination share one attempt.
	const mayRelay = true
	resolved, _ := directory.Resolve(v.NoticeDirectory(), []string{to}, mayRelay, membersMax)

	jobs := map[mail.QueueKey]*deliver.Attempt{}
	var replies []string
	var errs []error
	signed := m.sign(text)
	for _, r := range resolved {
		key := mail.QueueRelay.Key(r.NextHop)
		switch r.Kind {
		case directory.Failed:
			errs = append(errs, fmt.Errorf("%s: %w", r.Address, r.Reply))
			continue
		case directory.ToMailbox:
			key = mail.QueueDatabase.Key(r.Database)
		}

		if jobs[key] == nil {
			destination, ok := queue.ResolveDestination(v, key)
			if !ok {
				errs = append(errs, fmt.Errorf("%s: database %s has no active copy", r.Address, r.Database))
				continue
			}
			jobs[key] = m.newDirectAttempt(destination, to, signed)
		}
		job := jobs[key]
		recipient := deliver.Recipient{Index: len(job.Recipients), Address: r.Address, Original: to}
		job.Recipients = append(job.Recipients, recipient)
	}
	v.Close()

	for _, a := range jobs {
		scheme, _, _ := strings.Cut(a.Destination.Addr, ":")
		for i, answer := range m.Transports[scheme].Deliver(ctx, a) {
			reply := fmt.Sprintf("%s, %s: %s", a.Recipients[i].Address, a.Destination.Addr, &answer.Reply)
			if answer.Reply.Code/100 == 2 {
				replies = append(replies, reply)
			} else {
				errs = append(errs, errors.New(reply))
			}
		}
	}

	slices.Sort(replies)
	return strings.Join(replies, "; "), errors.Join(errs...)
}

// newDirectAttempt returns an attempt to deliver a mail that is not in the queue.
func (m *Mailer) newDirectAttempt(to deliver.Destination, address string, text []byte) *deliver.Attempt {
	now := mail.At(time.Now())
	return &deliver.Attempt{
		Job: deliver.Job{
			ID:          mail.NewID(now, 0, 0),
			Content:     mail.Content{Size: int64(len(text))},
			Accepted:    now,
			Expires:     now,
			Destination: to,
			All:         []string{address},
			Trace:       mail.Trace{Helo: m.Hostname, Address: "127.0.0.1", By: m.Hostname, Protocol: "local"},
		},
		Open:  func() (io.ReadSeekCloser, error) { return textReader{bytes.NewReader(text)}, nil },
		Final: func() error { return nil }, // no lease is needed, because no other member has this mail
		Last:  true,                        // contact the server even if it is known to be down
	}
}

type textReader struct{ *bytes.Reader }

func (textReader) Close() error { return nil }

// sign adds a DKIM signature if there is a key. Without one, the mail is sent unsigned.
func (m *Mailer) sign(text []byte) []byte {
	key, err := m.SigningKey()
	if key == nil || err != nil {
		return text // the status of the member reports the error
	}
	var signed bytes.Buffer
	if err := dkim.Sign(&signed, bytes.NewReader(text), key); err != nil {
		m.Logger.Warn("cannot sign alert, sending it without a DKIM signature", "error", err)
		return text
	}
	return signed.Bytes()
}
