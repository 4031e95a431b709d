package callout

import (
	"context"
	"crypto/rand"
	"fmt"
	"iter"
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

// checkTimeout is the time limit for each query in this file. It's short because
// an administrator may be waiting.
const checkTimeout = 15 * time.Second

// Check tests whether server can verify recipients in domain, by querying a
// made-up address. It returns nil if the server rejects the address as unknown.
// Otherwise it returns an error that explains the problem to an administrator.
func (v *Verifier) Check(ctx context.Context, server directory.Addr, domain string) error {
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
func (v *Verifier) IsUnknown(ctx context.Context, server directory.Addr, address string) bool {
	_, res, _ := v.probe(ctx, server, address)
	return res == missing
}

// probe is like queryOnce, but gives up after checkTimeout.
func (v *Verifier) probe(ctx context.Context, server directory.Addr, address string) (mail.Reply, result, error) {
	ctx, cancel := context.WithTimeout(ctx, checkTimeout)
	defer cancel()
	return v.queryOnce(ctx, server, address)
}

func randomRecipient(domain string) string {
	return mail.Address{Local: "no-such-user-" + strings.ToLower(rand.Text()[:12]), Domain: domain}.String()
}

// madeUpDetail stands for all of a user's subaddresses.
const madeUpDetail = "nosuchdetail"

// madeUpSubaddresses yields each character of a that could start a detail,
// along with a's address if that detail were madeUpDetail. It considers every
// supported delimiter, because the server's may differ from the directory's. It
// stops after "+", where directory.RecipientKey ends.
func madeUpSubaddresses(a mail.Address) iter.Seq2[rune, mail.Address] {
	return func(yield func(rune, mail.Address) bool) {
		for i, c := range a.Local {
			if i == 0 || !strings.ContainsRune(directory.ValidDelimiters, c) || strings.IndexRune(a.Local, c) < i {
				continue
			}
			if !yield(c, mail.Address{Local: a.Local[:i+1] + madeUpDetail, Domain: a.Domain}) || c == '+' {
				return
			}
		}
	}
}

// filterShareable decides which recent callout results to store in the
// replicated state. It returns those that are ready now and those that the
// caller should pass in again later, and drops the rest.
//
// If a server accepts every address in a domain, untrusted clients could fill
// the replicated state with made-up recipients. Before sharing a new recipient,
// we therefore check that the server rejects a made-up user in the same domain.
// They could also make up subaddresses, which checkSubaddress detects.
func (v *Verifier) filterShareable(candidates []Verification) (ready, later []Verification) {
	// The deadline only applies between candidates. One may need several slow
	// rejections, and would never be shared if we interrupted it each time.
	deadline := time.Now().Add(checkTimeout)

	domainResults := map[string]result{}    // result for a made-up recipient, by server and domain
	skipServer := map[directory.Addr]bool{} // servers that failed, so we don't query them again
	settled := map[string]bool{}            // see checkSubaddress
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

		// Only a result that would add a record to the state needs testing. A
		// rejection never adds one, and a recipient that wasAccepted already
		// has one, unless that's only a stand-in's.
		switch {
		case c.Rejection != "":
			ready = append(ready, c)
			continue
		case r.wasAccepted() && !r.isStandIn():
			ready = append(ready, Verification{Address: r.Address})
			continue
		case skipServer[r.Server] || time.Now().After(deadline):
			later = append(later, c)
			continue
		}

		key := string(r.Server) + " " + directory.DomainKey(a.Domain)
		if _, checked := domainResults[key]; !checked {
			domainResults[key], err = v.checkDomain(&r, a.Domain)
			skipServer[r.Server] = err != nil
		}
		switch domainResults[key] {
		case inconclusive:
			later = append(later, c)
		case missing:
			switch address, ok, err := v.checkSubaddress(r.Server, a, settled); {
			case err != nil:
				skipServer[r.Server] = true
				later = append(later, c)
			case ok:
				ready = append(ready, Verification{Address: address.String()})
			}
		}
	}
	return ready, later
}

// checkSubaddress returns the address under which to share the new recipient a,
// or false if it shouldn't be shared. It returns an error if the server failed
// temporarily.
//
// If the server also accepts a made-up detail for a's user, we share that
// subaddress instead, and it vouches for all the others. Members use the stored
// address when they recheck the record, so they'll keep testing that the server
// accepts any detail. If it doesn't, a is an ordinary address. However, one
// with "+" can't be shared, since its record would still cover the others.
//
// settled saves queries within a batch. It holds the made-up subaddresses that
// have been returned, and the characters that aren't delimiters in a domain,
// such as the dot in ".example.org".
func (v *Verifier) checkSubaddress(server directory.Addr, a mail.Address, settled map[string]bool) (mail.Address, bool, error) {
	for delimiter, madeUp := range madeUpSubaddresses(a) {
		domainKey := string(delimiter) + directory.DomainKey(a.Domain)
		if settled[directory.Key(madeUp)] {
			return a, false, nil
		}
		if settled[domainKey] {
			continue
		}

		switch r, res, err := v.probe(v.ctx, server, madeUp.String()); {
		case err != nil:
			return a, false, err
		case res == exists:
			settled[directory.Key(madeUp)] = true
			return madeUp, true, nil
		case res == inconclusive && r.Temporary():
			return a, false, &r
		case res == inconclusive || delimiter == '+':
			return a, false, nil
		}
		settled[domainKey] = true
	}
	return a, true, nil
}

// checkDomain queries r's server for a made-up recipient in domain and returns
// the result. If the server accepts it, we record an anomaly, which makes
// Problems warn the administrator that the server accepts every address. A
// rejection clears that warning.
func (v *Verifier) checkDomain(r *Recipient, domain string) (result, error) {
	_, res, err := v.probe(v.ctx, r.Server, randomRecipient(domain))
	key := directory.DomainKey(domain)
	v.mu.Lock()
	defer v.mu.Unlock()
	switch res {
	case exists:
		v.ensureServer(r).setAnomaly(key, exists)
	case missing:
		v.ensureServer(r).clearAnomaly(key, exists /* res */)
	}
	return res, err
}

// queryOnce sends a single callout, bypassing the cache and the concurrency
// limit. The reply is zero if the server didn't reply to RCPT.
func (v *Verifier) queryOnce(ctx context.Context, server directory.Addr, address string) (mail.Reply, result, error) {
	r, err := v.SendRcpt(ctx, server, address)
	if err != nil {
		return mail.Reply{}, inconclusive, err
	}
	return r, interpret(r), nil
}
