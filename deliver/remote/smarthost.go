package remote

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"slices"

	"mailraft/deliver"
	"mailraft/deliver/dsn"
	"mailraft/internal/directory"
	"mailraft/internal/mail"
)

// This file changes messages that a smart host would otherwise reject. The
// changes are made as the message is sent, so the queue keeps the original for
// other destinations.

// deliverOwnDSN sends a DSN for one of our own clients through a smart host. If
// that's rejected, it's sent again in forms that are less likely to be. An
// outsider's DSN must never be, since its recipient may be forged.
func (t *Transport) deliverOwnDSN(ctx context.Context, a *deliver.Attempt) []deliver.RecipientResult {
	results := t.deliverAs(ctx, a)

	// Some providers refuse the null sender, at any stage, but they normally
	// accept the address that the client used.
	mayBlameSender := func(res deliver.RecipientResult) bool {
		return res.RejectsMessage || res.MayConcernAccount()
	}
	if a.AlertSender.Address == "" && areAllRejected(results, mayBlameSender) {
		substituted := *a
		substituted.AlertSender.Address, substituted.AlertSender.IsBorrowed = a.EnvelopeRecipients[0], true
		a = &substituted
		results = t.deliverAs(ctx, a)
	}

	// Whatever got the original rejected, such as an attachment, is in the bounce too.
	if areAllRejected(results, func(res deliver.RecipientResult) bool { return res.AfterContent }) {
		if shortened, err := withoutOriginal(a); err == nil {
			results = t.deliverAs(ctx, shortened)
		}
	}
	return results
}

// areAllRejected reports whether the next hop rejected every recipient, in a way that matches.
func areAllRejected(results []deliver.RecipientResult, matches func(deliver.RecipientResult) bool) bool {
	return !slices.ContainsFunc(results, func(res deliver.RecipientResult) bool { return !res.Rejection.Permanent() || !matches(res) })
}

// withoutOriginal returns a copy of a, one of our DSNs, that doesn't quote the
// message that it's about.
func withoutOriginal(a *deliver.Attempt) (*deliver.Attempt, error) {
	content, err := a.Open()
	if err != nil {
		return a, err
	}
	defer content.Close()

	text, err := io.ReadAll(content)
	if err != nil {
		return a, err
	}
	return withContent(a, func(io.ReadSeeker) io.ReadSeeker { return bytes.NewReader(dsn.WithoutOriginal(text)) })
}

// withAlertSender returns a copy of a, which is one of our DSNs or alerts, that
// comes from a.AlertSender. Without the null sender, what prevents loops is
// NOTIFY=NEVER and the Auto-Submitted field that these messages always have.
func withAlertSender(a *deliver.Attempt) (*deliver.Attempt, error) {
	sender := a.AlertSender
	overlay := &mail.Overlay{
		Omit:  []string{"From", "DKIM-Signature"}, // our signature covers the old From field
		Added: fmt.Sprintf("From: %s <%s>\r\n", sender.Name, mail.NormalizeAddress(sender.Address)),
	}

	substituted := *a
	substituted.ReversePath, substituted.SuppressDSN = sender.Address, true
	if author, err := mail.ParseAddress(sender.Address); err == nil && !sender.IsBorrowed {
		substituted.Trace.AuthorDomain = directory.DomainKey(author.Domain)
	}
	return withContent(&substituted, overlay.Apply)
}

// withFoldedLines returns a copy of a whose long lines are folded, or a itself
// if that would invalidate a signature.
func withFoldedLines(a *deliver.Attempt) (*deliver.Attempt, error) {
	content, err := a.Open()
	if err != nil {
		return a, err
	}
	defer content.Close()

	if signed, err := isSigned(content); signed || err != nil {
		return a, err
	}
	return withContent(a, newFolder)
}

// withContent returns a copy of a whose content is read through edit. It reads
// the result once, because the SIZE parameter has to be sent first.
func withContent(a *deliver.Attempt, edit func(io.ReadSeeker) io.ReadSeeker) (*deliver.Attempt, error) {
	edited := *a
	edited.Overlay = nil // a.Open applies it, so it's included in the new size
	edited.Open = func() (io.ReadSeekCloser, error) {
		content, err := a.Open()
		if err != nil {
			return nil, err
		}
		return struct {
			io.ReadSeeker
			io.Closer
		}{edit(content), content}, nil
	}

	content, err := edited.Open()
	if err != nil {
		return a, err
	}
	defer content.Close()
	edited.Content.Size, err = io.Copy(io.Discard, content)
	return &edited, err
}
