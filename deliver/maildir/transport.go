package maildir

import (
	"cmp"
	"context"
	"errors"
	"io"
	"slices"
	"sync"

	"mailraft/deliver"
	"mailraft/internal/mail"
)

// Transport delivers queued mail directly to local Maildirs. Like an LMTP
// server, it produces a separate reply for each recipient. It implements
// deliver.Transport and deliver.Prober, and is safe for concurrent use.
type Transport struct {
	Host   string                 // hostname to use in filenames
	Create func(path string) bool // reports whether a missing root directory may be created; nil means never

	mu           sync.Mutex
	probes       map[string]*runningProbe  // by path
	passedProbes map[string]int            // consecutive successful probes, by path
	testProbe    func(mustSync bool) error // overrides Store.Probe in tests
}

func (t *Transport) openStore(path string) *Store {
	return New(Options{Dir: path, Host: t.Host, Create: t.Create != nil && t.Create(path)})
}

// Deliver implements deliver.Transport. A mailbox shared by several recipients
// gets the message only once. Once ctx is done, the remaining recipients get a
// zero result, which leaves them queued as untried.
func (t *Transport) Deliver(ctx context.Context, a *deliver.Attempt) []deliver.RecipientResult {
	s := t.openStore(a.Destination.Addr.Target())
	content, err := a.Open()
	if err != nil {
		return slices.Repeat([]deliver.RecipientResult{unreadableResult(err)}, len(a.Recipients))
	}
	defer content.Close()

	results := make([]deliver.RecipientResult, len(a.Recipients))
	header := a.AddedHeader()
	byMailbox := make(map[string]deliver.RecipientResult)
	for i, r := range a.Recipients {
		if ctx.Err() != nil {
			break
		}
		to, err := mail.ParseAddress(r.Address)
		if err != nil {
			results[i].Reply = *mail.Replyf(553, "5.1.3", "malformed address")
			continue
		}

		id := canonicalAddress(to)
		if _, done := byMailbox[id]; !done {
			skipDuplicate := r.MayBeDuplicate && !a.AllowDuplicates
			byMailbox[id] = s.deliverTo(to, skipDuplicate, a, header, content)
		}
		results[i] = byMailbox[id]
	}
	return results
}

// deliverTo stores the message in one mailbox. If skipDuplicate is set, it
// first checks whether the message is already there.
//
// deliverTo returns a zero result if a.BeginFinalStep fails just before the
// message would become visible.
func (s *Store) deliverTo(
	to mail.Address, skipDuplicate bool, a *deliver.Attempt, header []byte, content io.ReadSeeker,
) deliver.RecipientResult {
	if _, err := content.Seek(0, io.SeekStart); err != nil {
		return unreadableResult(err)
	}
	var denied error
	final := func() error {
		denied = a.BeginFinalStep()
		return denied
	}
	// A resubmission has its own queue ID. Use the original message's, so that
	// we can recognize an earlier delivery.
	id, _ := a.OriginalIDAndTime()
	r, err := s.Deliver(Message{
		Mailbox:       to,
		ID:            id,
		SkipDuplicate: skipDuplicate,
		ReversePath:   a.ReversePath,
		Header:        header,
		Content:       content,
		BeforePublish: final,
	})
	result := deliver.RecipientResult{Remote: cmp.Or(r.Dir, s.dir), Duplicate: r.Duplicate}
	switch {
	case err == nil && r.Duplicate:
		result.Reply = mail.Reply{Code: 250, Enhanced: "2.0.0", Text: deliver.DuplicateText}
	case err == nil:
		result.Reply = mail.Reply{Code: 250, Enhanced: "2.0.0", Text: "delivered to " + r.Dir}
		result.ConfirmedMissing = skipDuplicate // searched for and not found; counted in a resubmit request's totals
	case denied != nil && errors.Is(err, denied):
		return deliver.RecipientResult{}
	default:
		// A mailbox can have a quota or a file system of its own, so check that
		// the rest of the copy is affected too.
		reply, mayBeDown := s.Reply(err)
		result.Reply, result.Down = reply, mayBeDown && s.Probe(true /* mustSync */) != nil
	}
	return result
}

func unreadableResult(err error) deliver.RecipientResult {
	return deliver.RecipientResult{Reply: *mail.Replyf(451, "4.3.0", "cannot read the stored content: %v", err)}
}
