package admin

import (
	"context"

	"mailraft/admin/api"
	"mailraft/fsm/command"
	"mailraft/internal/directory"
	"mailraft/internal/mail"
	"mailraft/internal/mail/ops"
	"mailraft/internal/phrase"
)

// This file administers recipient verification. In a verified domain, members
// ask the mailbox server about any recipient that isn't in the directory, and
// cache its reply. The code here shows and flushes the cached replies.

// verifier implements planner.Verifier for the duration of ctx.
type verifier struct {
	server *Server
	ctx    context.Context
}

// Check connects to addr from this member, so it fails on a witness.
func (v verifier) Check(addr directory.Addr, d api.Domain) *api.Problem {
	if err := v.server.rejectOnWitness("does not connect to mailbox servers"); err != nil {
		return problemFromError(err)
	}
	if err := v.server.Recipients.Check(v.ctx, addr, d.Key()); err != nil {
		return api.Conflictf("domain %s: no changes made: %v. Alternatively, turn verify off and list the mailboxes", d.Name, err)
	}
	return nil
}

func (v verifier) IsUnknown(addr directory.Addr, recipient string) bool {
	return v.server.Recipients.IsUnknown(v.ctx, addr, recipient)
}

// mailboxServerReplies returns what's known of the mailbox server's replies about
// address. It combines the cluster's cached result with the last reply that
// this member received. It returns nil if the address is invalid or isn't
// subject to verification.
func (c *call) mailboxServerReplies(address string) *api.RecipientVerification {
	a, err := mail.ParseAddress(address)
	if err != nil {
		return nil
	}
	if _, needsVerification := directory.NeedsVerification(c.view, a); !needsVerification {
		return nil
	}
	known, _ := c.view.KnownRecipient(directory.RecipientKey(a))
	result := &api.RecipientVerification{
		Since:    known.Since,
		Accepted: known.Accepted,
		Refused:  known.RejectedSince,
		Refusal:  known.Reply,
	}
	result.Last, result.LastTime = c.Recipients.LastReply(a)
	return result
}

// planCacheFlush plans flushing the cached verification results for req.Addresses.
func planCacheFlush(p *plan, req api.RecipientsRequest) error {
	// To limit the work per log entry, the state machine would ignore any
	// further addresses.
	if len(req.Addresses) == 0 || len(req.Addresses) > command.RecipientsPerRow {
		return api.BadRequestf("want 1 to %d addresses", command.RecipientsPerRow)
	}
	for _, text := range req.Addresses {
		a, err := mail.ParseAddress(text)
		if err != nil {
			return api.BadRequestf("%q is not a valid address", text)
		}
		if _, needsVerification := directory.NeedsVerification(p.view, a); !needsVerification {
			return api.Conflictf("%s is not verified against a mailbox server; see: %s",
				text, phrase.ShellCommand("mailraft directory resolve", text))
		}
		p.AddItems(newItem(ops.Recipient, text, ops.FlushCache))
	}
	p.AddStep(command.KindRecipients, command.RecipientAnswers{Flush: req.Addresses, By: req.By, Reason: req.Reason})
	return nil
}
