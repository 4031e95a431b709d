package callout

import (
	"context"
	"crypto/rand"
	"fmt"
	"strings"
	"time"

	"mailraft/internal/directory"
	"mailraft/internal/mail"
)

// Asking a server whether a recipient exists is useless if the server accepts every address. This
// file detects such a server by asking it for an invented recipient: when an administrator sets up the
// verification (Check), and before new recipients are stored for all members (checkAnswers).

// checkMax limits the time of Check, because an administrator waits for it.
const checkMax = 15 * time.Second

// Check asks a server for an invented recipient of a domain. It returns nil if the server refuses it.
// Otherwise the server cannot be asked, and the error explains the reason to an administrator.
func (v *Verifier) Check(ctx context.Context, server, domain string) error {
	ctx, cancel := context.WithTimeout(ctx, checkMax)
	defer cancel()
	invented := inventRecipient(domain)
	r, err := v.Ask(ctx, server, invented)
	if err != nil {
		return fmt.Errorf("cannot verify recipients with %s: %w; fix this and rerun the command", server, err)
	}
	switch interpret(r) {
	case missing:
		return nil
	case exists:
		return fmt.Errorf("cannot verify recipients with %s: it accepts every address, including the nonexistent address %s. "+
			"This would cause backscatter (bounces to forged senders). "+
			"Add the mailboxes to the directory, or configure the server to reject unknown recipients at RCPT", server, invented)
	}
	return fmt.Errorf("cannot verify recipients with %s: it replied %q for the nonexistent address %s "+
		"instead of rejecting it as unknown. "+
		"The server must accept the domain and allow the null sender from all members, without greylisting", server, r.String(), invented)
}

// IsUnknown reports whether a server says that a recipient does not exist. It returns false without a clear answer.
func (v *Verifier) IsUnknown(ctx context.Context, server, address string) bool {
	ctx, cancel := context.WithTimeout(ctx, checkMax)
	defer cancel()
	_, answer, _ := v.askOnce(ctx, server, address)
	return answer == missing
}

func inventRecipient(domain string) string {
	return mail.Address{Local: inventName(), Domain: domain}.String()
}

func inventName() string { return "no-such-user-" + strings.ToLower(rand.Text()[:12]) }

// checkAnswers decides which answers about recipients are shared, that is, stored in the replicated state.
// It returns those that can be shared now, and those that must be checked again later. It drops the rest.
//
// Strangers could fill the replicated state with invented recipients if a server accepts every address of
// a domain, or every detail of a user (user+detail@domain). So checkAnswers first asks for invented ones:
//
//   - It drops new recipients of a domain in which the server accepts everybody.
//   - It shares an address with a detail only if the server accepts every detail of this user, because
//     all of them are remembered as one recipient.
//   - It does not ask a server again in this call after an unclear answer.
func (v *Verifier) checkAnswers(answers []Verification) (list, later []Verification) {
	ctx, cancel := context.WithTimeout(v.ctx, checkMax)
	defer cancel()

	domains := map[string]result{} // answers for an invented recipient, by server and domain
	silent := map[string]bool{}    // servers without a clear answer
	for _, answer := range answers {
		a, err := mail.ParseAddress(answer.Address)
		if err != nil {
			continue
		}
		r, ok := v.find(a)
		if !ok {
			continue // the directory lists it now
		}

		if answer.Refusal != "" || r.wasAccepted() {
			// This adds no new recipient to the state, so it needs no check.
			list = append(list, answer)
			continue
		}
		if silent[r.Server] {
			later = append(later, answer)
			continue
		}

		key := r.Server + " " + directory.DomainKey(a.Domain)
		if _, asked := domains[key]; !asked {
			domains[key] = v.checkDomain(ctx, &r, a.Domain)
		}
		got := domains[key]
		want := missing // an invented user must be refused
		if detail, ok := directory.ReplaceDetail(a, inventName()); ok && got == missing {
			answer.Address = detail.String()
			_, got, _ = v.askOnce(ctx, r.Server, answer.Address)
			want = exists // an invented detail must be accepted
		}

		switch got {
		case want:
			list = append(list, answer)
		case unclear:
			silent[r.Server] = true
			later = append(later, answer)
		}
	}
	return list, later
}

// checkDomain asks the server of a recipient for an invented one of the same domain.
func (v *Verifier) checkDomain(ctx context.Context, r *Recipient, domain string) result {
	_, answer, _ := v.askOnce(ctx, r.Server, inventRecipient(domain))
	key := directory.DomainKey(domain)
	v.mu.Lock()
	defer v.mu.Unlock()
	switch answer {
	case exists:
		v.findServer(r).setFault(key, exists)
	case missing:
		v.findServer(r).endFault(key, exists)
	}
	return answer
}

// askOnce asks a server, and does not remember its answer. The reply is zero if the server has not replied
// to RCPT.
func (v *Verifier) askOnce(ctx context.Context, server, address string) (mail.Reply, result, error) {
	r, err := v.Ask(ctx, server, address)
	if err != nil {
		return mail.Reply{}, unclear, err
	}
	return r, interpret(r), nil
}
