package remote

import (
	"io"
	"slices"
	"strings"

	"github.com/emersion/go-msgauth/dkim"

	"mailraft/deliver"
	"mailraft/internal/directory"
	"mailraft/internal/mail"
)

// This file gives relayed mail its final form, as the next hop's settings require.
// The order matters: header fields are removed and added, then long lines are
// folded, and the result is signed.

// prepareForRelay updates d.attempt and d.header for hop. If it can't, it defers
// the recipients and returns false.
func (t *Transport) prepareForRelay(d *delivery, hop directory.NextHop) bool {
	a, err := editContent(d.attempt, hop)
	if err != nil {
		d.failUnreadable(err)
		return false
	}
	d.attempt, d.header = a, addedHeader(a, hop)

	domain := directory.SigningDomain(hop.DKIM, a.Trace.AuthorDomain)
	if domain == "" {
		return true
	}
	key, err := t.SigningKey(domain)
	switch {
	case err != nil && (a.IsDSN || a.AlertSender.Address != ""):
		return true // it may be the only notice of a failure, or the alert about the missing key
	case err != nil:
		postponed := deliver.RecipientResult{Reply: *mail.Replyf(451, "4.3.5", "cannot sign the message: %v", err), Postponed: true}
		d.results = slices.Repeat([]deliver.RecipientResult{postponed}, len(d.results))
		return false
	}

	signature, err := signContent(a, key)
	if err != nil {
		d.failUnreadable(err)
		return false
	}
	d.header = append([]byte(signature), d.header...)
	return true
}

// editContent returns a copy of a with all of hop's changes to the content, or a
// itself if there are none. It only fails if the content can't be read.
func editContent(a *deliver.Attempt, hop directory.NextHop) (_ *deliver.Attempt, err error) {
	isSmartHost := !hop.Address.IsMX()
	if isSmartHost && a.AlertSender.Address != "" {
		if a, err = withAlertSender(a); err != nil {
			return nil, err
		}
	}
	if overlay := hop.Overlay(); overlay != nil {
		// The changes may invalidate the signature that our own DSN was stored with.
		author := a.Trace.AuthorDomain
		if host := directory.DomainKey(a.Trace.By); a.IsDSN && a.ReversePath == "" && directory.SigningDomain(hop.DKIM, host) != "" {
			author, overlay.Omit = host, append(overlay.Omit, "DKIM-Signature")
		}
		if a, err = withContent(a, overlay.Apply); err != nil {
			return nil, err
		}
		a.Trace.AuthorDomain = author
	}

	// An MX host that folded the lines itself would invalidate our signature.
	if a.MayFold && (isSmartHost || directory.SigningDomain(hop.DKIM, a.Trace.AuthorDomain) != "") {
		return withFoldedLines(a)
	}
	return a, nil
}

// addedHeader returns our own fields for a, without what hop removes.
func addedHeader(a *deliver.Attempt, hop directory.NextHop) []byte {
	id, at := a.OriginalIDAndTime()
	received := a.Trace.Received
	if hop.Removes("Received") {
		received = a.Trace.AnonymousReceived
	}

	header := received(id, at, a.EnvelopeRecipients)
	if !hop.Removes(mail.ResubmitField) {
		header = append(header, a.Header...)
	}
	return header
}

// signContent returns the DKIM-Signature field for a's content.
func signContent(a *deliver.Attempt, key *dkim.SignOptions) (string, error) {
	content, err := a.Open()
	if err != nil {
		return "", err
	}
	defer content.Close()
	signer, err := dkim.NewSigner(key)
	if err != nil {
		return "", err
	}
	defer signer.Close()

	// The signer needs a blank line even if the message has no body. Blank lines at
	// the end aren't part of the signature (RFC 6376 §3.4.4).
	if _, err := io.Copy(signer, io.MultiReader(content, strings.NewReader("\r\n\r\n"))); err != nil {
		return "", err
	}
	if err := signer.Close(); err != nil {
		return "", err
	}
	return signer.Signature(), nil
}
