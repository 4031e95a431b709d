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

// Verifying recipients is pointless if the server accepts every address. This
// file detects such catch-all servers by querying a made-up recipient. We run
// that test when an administrator enables verification (Check), and before
// newly verified recipients are stored in the replicated state
// (filterShareable).

// checkTimeout is the time limit for a check. It's short because an
// administrator may be waiting.
const checkTimeout = 15 * time.Second

// Check tests whether server can verify recipients in domain, by querying a
// made-up address. It returns nil if the server rejects the address as unknown.
// Otherwise it returns an error that explains the problem to an administrator.
func (v *Verifier) Check(ctx context.Context, server, domain string) error {
	ctx, cancel := context.WithTimeout(ctx, checkTimeout)
	defer cancel()
	fake := randomRecipient(domain)
	r, err := v.SendRcpt(ctx, server, fake)
	if err != nil {
		return fmt.Errorf("cannot verify recipients with %s: %w; fix this and rerun the command", server, err)
	}
	switch interpret(r) {
	case missing:
		return nil
	case exists:
		return fmt.Errorf("cannot verify recipients with %s: it accepts every address, including the nonexistent address %s. "+
			"This would cause backscatter (bounces to forged senders). "+
			"Add the mailboxes to the directory, or configure the server to reject unknown recipients at RCPT", server, fake)
	}
	return fmt.Errorf("cannot verify recipients with %s: it replied %q for the nonexistent address %s "+
		"instead of rejecting it as unknown. "+
		"The server must accept the domain and allow the null sender from all members, without greylisting", server, r.String(), fake)
}

// IsUnknown reports whether server rejects address as nonexistent, bypassing
// the cache. It returns false if the result is inconclusive.
func (v *Verifier) IsUnknown(ctx context.Context, server, address string) bool {
	ctx, cancel := context.WithTimeout(ctx, checkTimeout)
	defer cancel()
	_, res, _ := v.queryOnce(ctx, server, address)
	return res == missing
}

func randomRecipient(domain string) string {
	return mail.Address{Local: randomName(), Domain: domain}.String()
}

func randomName() string { return "no-such-user-" + strings.ToLower(rand.Text()[:12]) }

// filterShareable decides which recent callout results to store in the
// replicated state. It returns those that are ready now and those that the
// caller should pass in again later, and drops the rest.
//
// If a server accepts every address in a domain, untrusted clients could fill
// the replicated state with made-up recipients. Before sharing a new recipient,
// we therefore query made-up addresses:
//
//   - The server must reject a made-up user in the same domain.
//   - For a subaddress such as anna+lists@example.org, it must also accept a
//     made-up detail (the part after "+") for the same user. All of anna's
//     subaddresses share one record, so storing any one of them vouches for the
//     rest.
func (v *Verifier) filterShareable(candidates []Verification) (ready, later []Verification) {
	ctx, cancel := context.WithTimeout(v.ctx, checkTimeout)
	defer cancel()

	domainResults := map[string]result{} // result for a made-up recipient, by server and domain
	skipServer := map[string]bool{}      // servers that gave an inconclusive result, so we don't query them again
	for _, c := range candidates {
		a, err := mail.ParseAddress(c.Address)
		if err != nil {
			continue
		}
		// Find the recipient's server and its record in the replicated state.
		r, ok := v.lookup(a)
		if !ok {
			continue // needs no verification, for example because it's now listed in the directory
		}

		if c.Rejection != "" || r.wasAccepted() {
			// Only a result that would add a record to the state needs testing.
			// A rejection never adds one, and a recipient that wasAccepted
			// already has one.
			ready = append(ready, c)
			continue
		}
		if skipServer[r.Server] {
			later = append(later, c)
			continue
		}

		key := r.Server + " " + directory.DomainKey(a.Domain)
		if _, checked := domainResults[key]; !checked {
			domainResults[key] = v.checkDomain(ctx, &r, a.Domain)
		}
		probeResult := domainResults[key]
		required := missing
		if madeUp, ok := directory.ReplaceDetail(a, randomName()); ok && probeResult == missing {
			// Share the made-up subaddress in place of the original. Members
			// use the stored address when they recheck the record, so they'll
			// keep testing that the server accepts any detail, not just the one
			// that a client happened to use.
			c.Address = madeUp.String()
			_, probeResult, _ = v.queryOnce(ctx, r.Server, c.Address)
			required = exists
		}

		// Share the candidate if the last made-up query had the required
		// result. The opposite result means that the server failed the test, so
		// the candidate is dropped.
		switch probeResult {
		case required:
			ready = append(ready, c)
		case inconclusive:
			skipServer[r.Server] = true
			later = append(later, c)
		}
	}
	return ready, later
}

// checkDomain queries r's server for a made-up recipient in domain and returns
// the result. If the server accepts it, we record an anomaly, which makes
// Problems warn the administrator that the server accepts every address. A
// rejection clears that warning.
func (v *Verifier) checkDomain(ctx context.Context, r *Recipient, domain string) result {
	_, res, _ := v.queryOnce(ctx, r.Server, randomRecipient(domain))
	key := directory.DomainKey(domain)
	v.mu.Lock()
	defer v.mu.Unlock()
	switch res {
	case exists:
		v.ensureServer(r).setAnomaly(key, exists)
	case missing:
		v.ensureServer(r).clearAnomaly(key, exists /* res */)
	}
	return res
}

// queryOnce sends a single callout, bypassing the cache and the concurrency
// limit. The reply is zero if the server didn't reply to RCPT.
func (v *Verifier) queryOnce(ctx context.Context, server, address string) (mail.Reply, result, error) {
	r, err := v.SendRcpt(ctx, server, address)
	if err != nil {
		return mail.Reply{}, inconclusive, err
	}
	return r, interpret(r), nil
}
