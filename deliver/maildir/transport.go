package maildir

import (
	"cmp"
	"context"
	"errors"
	"io"
	"slices"
	"strings"
	"sync"

	"mailraft/deliver"
	"mailraft/internal/mail"
)

// Scheme begins the address of a copy that is a directory.
const Scheme = "maildir"

// Transport lets the queue deliver straight into local Maildirs, without a mailbox server, at
// addresses such as "maildir:/srv/mail". It answers for each recipient as an LMTP server would.
// It implements deliver.Transport and deliver.Prober.
type Transport struct {
	Host   string                 // it becomes a part of file names
	Create func(path string) bool // reports whether a missing directory may be created; nil: never

	mu        sync.Mutex
	probes    map[string]*runningProbe  // by path
	passed    map[string]int            // probes in a row that have succeeded, by path
	probePath func(mustSync bool) error // replaced by tests; nil: Store.Probe
}

func (t *Transport) openStore(path string) *Store {
	return New(Options{Dir: path, Host: t.Host, Create: t.Create != nil && t.Create(path)})
}

// Deliver implements deliver.Transport. If several recipients have the same mailbox, it gets
// the message once.
func (t *Transport) Deliver(ctx context.Context, a *deliver.Attempt) []deliver.RecipientResult {
	s := t.openStore(strings.TrimPrefix(a.Destination.Addr, Scheme+":"))
	content, err := a.Open()
	if err != nil {
		return slices.Repeat([]deliver.RecipientResult{unreadableAnswer(err)}, len(a.Recipients))
	}
	defer content.Close()

	answers := make([]deliver.RecipientResult, len(a.Recipients))
	header := a.AddedHeader()
	byMailbox := make(map[string]deliver.RecipientResult)
	for i, r := range a.Recipients {
		if ctx.Err() != nil {
			break
		}
		to, err := mail.ParseAddress(r.Address)
		if err != nil {
			answers[i].Reply = *mail.Replyf(553, "5.1.3", "malformed address")
			continue
		}

		id := mailboxID(to)
		if _, done := byMailbox[id]; !done {
			skipsDuplicate := r.Repeated && !a.Again
			byMailbox[id] = s.deliverTo(to, skipsDuplicate, a, header, content)
		}
		answers[i] = byMailbox[id]
	}
	return answers
}

// deliverTo stores the message in one mailbox. With skipsDuplicate, it first searches the mailbox for the message.
// The answer is empty if Attempt.Final has denied the delivery, so that the recipient stays due.
func (s *Store) deliverTo(
	to mail.Address, skipsDuplicate bool, a *deliver.Attempt, header []byte, content io.ReadSeeker,
) deliver.RecipientResult {
	if _, err := content.Seek(0, io.SeekStart); err != nil {
		return unreadableAnswer(err)
	}
	var denied error
	final := func() error {
		denied = a.Final()
		return denied
	}
	id, _ := a.Source()
	r, err := s.Deliver(Message{
		Mailbox:     to,
		ID:          id,
		Repeated:    skipsDuplicate,
		ReversePath: a.ReversePath,
		Header:      header,
		Content:     content,
		Final:       final,
	})
	answer := deliver.RecipientResult{Remote: cmp.Or(r.Dir, s.dir), Duplicate: r.Duplicate}
	switch {
	case err == nil && r.Duplicate:
		answer.Reply = mail.Reply{Code: 250, Enhanced: "2.0.0", Text: deliver.DuplicateText}
	case err == nil:
		answer.Reply = mail.Reply{Code: 250, Enhanced: "2.0.0", Text: "delivered to " + r.Dir}
		answer.Missing = skipsDuplicate // only then was the mailbox searched for the message
	case denied != nil && errors.Is(err, denied):
		return deliver.RecipientResult{}
	default:
		answer.Reply, answer.Down = s.Reply(err)
	}
	return answer
}

func unreadableAnswer(err error) deliver.RecipientResult {
	return deliver.RecipientResult{Reply: *mail.Replyf(451, "4.3.0", "cannot read the stored content: %v", err)}
}
