package callout

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"

	"mailraft/internal/directory"
	"mailraft/internal/mail"
	"mailraft/internal/mail/reply"
)

// site fakes a mailbox server and the cluster state in which members share its
// replies. Its methods stand in for a member.
type site struct {
	mu sync.Mutex
	// replies is keyed by recipient. "user+@domain" matches any subaddress, and
	// "*" matches everyone else. Recipients with no match are accepted, unless
	// they start with "no-such-user-".
	replies   map[string]string
	down      bool
	delay     time.Duration
	tarpit    time.Duration // reply delay for recipients that aren't in replies
	asked     []string
	known     map[string]directory.Recipient // by address
	shared    int                            // calls to share
	shareErr  error
	forgotten mail.Time
}

func (s *site) query(ctx context.Context, _ directory.Addr, recipient string) (r mail.Reply, err error) {
	s.mu.Lock()
	s.asked = append(s.asked, recipient)
	delay := s.delay
	if _, isListed := s.replies[recipient]; !isListed {
		delay += s.tarpit
	}
	s.mu.Unlock()
	select {
	case <-time.After(delay):
	case <-ctx.Done():
		return r, ctx.Err()
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.down {
		return r, errors.New("connection refused")
	}
	text, ok := s.replies[recipient]
	if a, _ := mail.ParseAddress(recipient); !ok {
		text, ok = s.replies[directory.RecipientKey(a)]
	}
	switch {
	case !ok && strings.HasPrefix(recipient, "no-such-user-") && s.replies["*"] == "":
		text = "550 5.1.1 unknown"
	case !ok:
		text = s.replies["*"]
	}
	if text == "" {
		return mail.Reply{Code: 250}, nil
	}
	_, err = fmt.Sscanf(text, "%d %s %s", &r.Code, &r.Enhanced, &r.Text)
	return r, err
}

func (s *site) find(a mail.Address) (Recipient, bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	known := s.known[directory.RecipientKey(a)]
	known.Forgotten = s.forgotten
	return Recipient{Address: a.String(), Server: "lmtp://mbx:24", Destination: "DB1", Record: known}, a.Domain == "asked.example"
}

func (s *site) others(r Recipient, n int) (list []mail.Address) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, k := range s.known {
		if a, _ := mail.ParseAddress(k.Address); k.Address != r.Address && k.RejectedSince == 0 && len(list) < n {
			list = append(list, a)
		}
	}
	return list
}

// share records results like the state machine does, except that it never
// evicts recipients.
func (s *site) share(_ context.Context, answers []Verification) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.shareErr != nil {
		return s.shareErr
	}
	s.shared++
	for _, a := range answers {
		parsed, _ := mail.ParseAddress(a.Address)
		now, key := mail.At(time.Now()), directory.RecipientKey(parsed)
		r := s.known[key]
		switch {
		case a.Rejection != "" && r.Since != 0 && r.RejectedSince == 0:
			r.RejectedSince = now
		case a.Rejection == "":
			r = directory.Recipient{Address: a.Address, Since: now, Accepted: now}
		}
		s.known[key] = r
	}
	return nil
}

func (s *site) set(f func()) {
	s.mu.Lock()
	defer s.mu.Unlock()
	f()
}

// queryCount returns how many times the server was queried about a recipient.
func (s *site) queryCount(recipient string) (n int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, a := range s.asked {
		if a == recipient {
			n++
		}
	}
	return n
}

// run runs f in virtual time, against a server that accepts anna, bob and a few
// others and rejects everyone else.
func run(t *testing.T, f func(*testing.T, *site, *Verifier)) {
	synctest.Test(t, func(t *testing.T) {
		s := &site{known: map[string]directory.Recipient{}, replies: map[string]string{"*": "550 5.1.1 unknown"}}
		for _, name := range []string{"anna", "bob", "carol", "dan", "eve", "anna+lists", `"a b"`, "postmaster"} {
			s.replies[name+"@asked.example"] = ""
		}
		ctx, cancel := context.WithCancel(t.Context())
		var work sync.WaitGroup
		v := New(ctx, Config{SendRcpt: s.query, Lookup: s.find, ControlRecipients: s.others, Share: s.share, Go: work.Go, Logger: hclog.NewNullLogger()})
		work.Go(v.Run)
		f(t, s, v)
		cancel()
		work.Wait()
	})
}

// rcpt returns the RCPT reply code for address.
func rcpt(t *testing.T, v *Verifier, address string) int {
	t.Helper()
	a, err := mail.ParseAddress(address)
	if err != nil {
		t.Fatal(err)
	}
	if r, ok := errors.AsType[*mail.Reply](v.Verify(t.Context(), a, mail.Client{})); ok {
		return r.Code
	}
	return 250
}

// wantReply checks the full RCPT reply.
func wantReply(t *testing.T, v *Verifier, address string, want *mail.Reply) {
	t.Helper()
	a, err := mail.ParseAddress(address)
	if err != nil {
		t.Fatal(err)
	}
	if err := v.Verify(t.Context(), a, mail.Client{}); err == nil || err.Error() != want.String() {
		t.Errorf("%s: got %v, want %s", address, err, want)
	}
}

func wantRcpt(t *testing.T, v *Verifier, address string, want int) {
	t.Helper()
	if got := rcpt(t, v, address); got != want {
		t.Errorf("%s: got %d, want %d", address, got, want)
	}
}

func TestServerDecides(t *testing.T) {
	run(t, func(t *testing.T, s *site, v *Verifier) {
		s.replies["full@asked.example"] = "552 5.2.2 full"
		s.replies["policy@asked.example"] = "554 5.7.1 denied"
		s.replies["grey@asked.example"] = "450 4.2.0 greylisted"
		for address, want := range map[string]int{
			"anna@asked.example": 250, "anna+lists@asked.example": 250, `"a b"@asked.example`: 250, "unknown@asked.example": 550,
			"full@asked.example": 550, "policy@asked.example": 450, "grey@asked.example": 450, "x@listed.example": 250,
		} {
			wantRcpt(t, v, address, want)
		}
		s.set(func() { s.replies["grey@asked.example"] = "" })
		time.Sleep(inconclusiveTTL)
		wantRcpt(t, v, "grey@asked.example", 250)
	})
}

func TestServerIsDown(t *testing.T) {
	run(t, func(t *testing.T, s *site, v *Verifier) {
		wantRcpt(t, v, "anna@asked.example", 250)
		synctest.Sleep(shareInterval)
		s.set(func() { s.down = true })
		time.Sleep(2 * existsTTL)
		wantRcpt(t, v, "anna@asked.example", 250)
		wantReply(t, v, "bob@asked.example", reply.NotVerified.Reply())
		time.Sleep(problemThreshold)
		wantRcpt(t, v, "bob@asked.example", 450)
		if p := v.Problems(); len(p) != 1 || !strings.Contains(p[0].Text, "connection refused") {
			t.Errorf("unexpected problems: %q", p)
		}
		s.set(func() { s.down = false })
		time.Sleep(downBackoff)
		wantRcpt(t, v, "bob@asked.example", 250)
		if p := v.Problems(); len(p) != 0 {
			t.Errorf("problems remain after the server came back: %q", p)
		}
	})
}

func TestSlowReplyIsCachedForNextAttempt(t *testing.T) {
	run(t, func(t *testing.T, s *site, v *Verifier) {
		s.set(func() { s.delay = 2 * clientTimeout })
		var clients sync.WaitGroup
		for range 20 {
			clients.Go(func() { wantRcpt(t, v, "anna@asked.example", 450) })
		}
		clients.Wait()
		time.Sleep(2 * clientTimeout)
		begun := time.Now()
		wantRcpt(t, v, "anna@asked.example", 250)
		if time.Since(begun) != 0 || s.queryCount("anna@asked.example") != 1 {
			t.Errorf("got %d queries, and the second attempt took %v", s.queryCount("anna@asked.example"), time.Since(begun))
		}
	})
}

// A mailbox server rejects everyone while its user database is down.
func TestServerHasLostItsUsers(t *testing.T) {
	run(t, func(t *testing.T, s *site, v *Verifier) {
		wantRcpt(t, v, "anna@asked.example", 250)
		wantRcpt(t, v, "bob@asked.example", 250)
		time.Sleep(2 * existsTTL)
		good := s.replies
		s.set(func() { s.replies = map[string]string{"*": "550 5.1.1 unknown"} })
		wantReply(t, v, "carol@asked.example", reply.NotVerified.Reply()) // no member knows that she exists
		wantReply(t, v, "anna@asked.example", reply.NotVerified.Reply())
		if p := v.Problems(); len(p) != 1 || !strings.Contains(p[0].Text, "rejecting previously accepted recipients in asked.example") {
			t.Errorf("unexpected problems: %q", p)
		}
		synctest.Sleep(24 * time.Hour)
		if s.known["anna@asked.example"].RejectedSince != 0 {
			t.Error("the rejection was shared, so the state machine would drop the recipient after an hour")
		}
		wantRcpt(t, v, "anna@asked.example", 450)
		s.set(func() { s.replies = good })
		synctest.Sleep(missingTTL + shareInterval)
		if p := v.Problems(); len(p) != 0 {
			t.Errorf("problems remain after the server recovered: %q", p)
		}
		wantRcpt(t, v, "carol@asked.example", 250)
		wantRcpt(t, v, "unknown@asked.example", 550)
	})
}

// Until a server has accepted at least one recipient, a rejection could also
// mean that it has lost its users.
func TestNoRecipientIsKnown(t *testing.T) {
	run(t, func(t *testing.T, s *site, v *Verifier) {
		good := s.replies
		s.set(func() { s.replies = map[string]string{"*": "550 5.1.1 unknown"} })
		wantReply(t, v, "anna@asked.example", reply.NotVerified.Reply())
		time.Sleep(problemThreshold)
		wantReply(t, v, "anna@asked.example", reply.NotVerified.Reply())
		if p := v.Problems(); len(p) != 1 || !strings.Contains(p[0].Text, "not accepted any other recipient, even postmaster") {
			t.Errorf("unexpected problems: %q", p)
		}
		s.set(func() { s.replies = good })
		time.Sleep(inconclusiveTTL)
		wantRcpt(t, v, "unknown@asked.example", 550) // the server accepts postmaster
		s.set(func() { delete(s.replies, "postmaster@asked.example") })
		wantRcpt(t, v, "anna@asked.example", 250)
		wantRcpt(t, v, "unknown2@asked.example", 550) // it accepts anna
	})
}

// The server's user database may recover between a rejection and the control
// queries that double-check it.
func TestServerRecoversDuringQuery(t *testing.T) {
	run(t, func(t *testing.T, s *site, v *Verifier) {
		wantRcpt(t, v, "anna@asked.example", 250)
		synctest.Sleep(shareInterval)
		good := s.replies
		s.set(func() { s.replies, s.delay = map[string]string{"*": "550 5.1.1 unknown"}, 500*time.Millisecond })
		wantRcpt(t, v, "bob@asked.example", 450)
		time.AfterFunc(700*time.Millisecond, func() { s.set(func() { s.replies = good }) })
		wantRcpt(t, v, "carol@asked.example", 250)
		wantRcpt(t, v, "unknown@asked.example", 550)
	})
}

func TestRemovedRecipientIsNotReportedAsProblem(t *testing.T) {
	run(t, func(t *testing.T, s *site, v *Verifier) {
		for _, name := range []string{"anna", "bob", "carol", "dan"} {
			wantRcpt(t, v, name+"@asked.example", 250)
		}
		time.Sleep(2 * existsTTL)
		s.set(func() { s.replies["anna@asked.example"] = "550 5.1.1 unknown" })
		wantRcpt(t, v, "anna@asked.example", 250)
		synctest.Sleep(shareInterval)
		wantReply(t, v, "anna@asked.example", reply.RejectedForNow.Reply())
		asked := s.queryCount("anna@asked.example")
		time.Sleep(4 * missingTTL)
		if n := s.queryCount("anna@asked.example") - asked; n < 3 {
			t.Errorf("the server was queried %d times in %v, so no member can tell whether it still rejects the recipient", n, 4*missingTTL)
		}
		if p := v.Problems(); len(p) != 0 {
			t.Errorf("unexpected problems: %q", p)
		}
		s.set(func() { delete(s.known, "anna@asked.example") }) // as the state machine does after an hour
		time.Sleep(missingTTL + shareInterval)
		wantRcpt(t, v, "anna@asked.example", 550)
	})
}

// After a bulk removal, all of the control recipients may be gone too.
func TestManyRemovedRecipientsAreNotReportedAsProblem(t *testing.T) {
	run(t, func(t *testing.T, s *site, v *Verifier) {
		v.ControlRecipients = func(Recipient, int) []mail.Address {
			return []mail.Address{{Local: "carol", Domain: "asked.example"}, {Local: "dan", Domain: "asked.example"}}
		}
		wantRcpt(t, v, "bob@asked.example", 250)
		time.Sleep(2 * existsTTL)
		s.set(func() {
			for _, name := range []string{"bob", "carol", "dan"} {
				s.replies[name+"@asked.example"] = "550 5.1.1 unknown"
			}
		})
		wantRcpt(t, v, "anna@asked.example", 250)
		wantRcpt(t, v, "unknown@asked.example", 550)
		wantRcpt(t, v, "bob@asked.example", 250)
		synctest.Sleep(shareInterval)
		wantReply(t, v, "bob@asked.example", reply.RejectedForNow.Reply())
		if p := v.Problems(); len(p) != 0 {
			t.Errorf("unexpected problems: %q", p)
		}
	})
}

func TestNonexistentRecipientsAreNotShared(t *testing.T) {
	if testing.Short() {
		t.Skip("skipping slow test in short mode")
	}

	run(t, func(t *testing.T, s *site, v *Verifier) {
		for i := range maxCacheSize + 100 {
			wantRcpt(t, v, fmt.Sprintf("invented%d@asked.example", i), 550)
		}
		synctest.Sleep(2 * shareInterval)
		if s.shared != 0 || len(v.queries) > maxCacheSize {
			t.Errorf("got %d log entries and %d cached queries for made-up recipients", s.shared, len(v.queries))
		}
	})
}

func TestServerStartsAcceptingEverything(t *testing.T) {
	run(t, func(t *testing.T, s *site, v *Verifier) {
		wantRcpt(t, v, "anna@asked.example", 250)
		synctest.Sleep(shareInterval)
		good := s.replies
		s.set(func() { s.replies = map[string]string{"*": "250 2.1.5 ok"} })
		for i := range 100 {
			wantRcpt(t, v, fmt.Sprintf("invented%d@asked.example", i), 250)
			wantRcpt(t, v, fmt.Sprintf("invented%d+detail@asked.example", i), 250)
		}
		synctest.Sleep(shareInterval)
		if len(s.known) != 1 {
			t.Errorf("%d made-up recipients were shared", len(s.known)-1)
		}
		if p := v.Problems(); len(p) != 1 || !strings.Contains(p[0].Text, "accepts every address in asked.example") {
			t.Errorf("unexpected problems: %q", p)
		}
		s.set(func() { s.replies = good })
		wantRcpt(t, v, "unknown@asked.example", 550)
		if p := v.Problems(); len(p) != 0 {
			t.Errorf("problems remain after the server resumed rejecting unknown recipients: %q", p)
		}
	})
}

// Some servers accept any subaddress of a user, while others have addresses
// that merely look like subaddresses.
func TestSubaddresses(t *testing.T) {
	run(t, func(t *testing.T, s *site, v *Verifier) {
		s.replies["bob+@asked.example"] = ""
		for range 2 {
			for address, want := range map[string]int{
				"anna+lists@asked.example": 250, "anna+typo@asked.example": 550, "bob+lists@asked.example": 250, "bob+typo@asked.example": 250,
			} {
				wantRcpt(t, v, address, want)
			}
			synctest.Sleep(2 * shareInterval)
		}
		if len(s.known) != 1 || s.known["bob+@asked.example"].Since == 0 {
			t.Errorf("got %v, want one entry for all of bob's subaddresses", s.known)
		}
		s.set(func() { s.down = true })
		wantRcpt(t, v, "bob+new@asked.example", 250)
	})
}

func TestResultsAreSharedLater(t *testing.T) {
	run(t, func(t *testing.T, s *site, v *Verifier) {
		s.set(func() { s.shareErr = errors.New("no quorum") })
		wantRcpt(t, v, "anna@asked.example", 250)
		time.Sleep(10 * shareInterval)
		s.set(func() { s.shareErr = nil })
		synctest.Sleep(2 * shareInterval)
		if len(s.known) != 1 || s.shared != 1 {
			t.Errorf("%d recipients in %d log entries", len(s.known), s.shared)
		}
	})
}

func TestServerThatIsDownIsNotFlooded(t *testing.T) {
	run(t, func(t *testing.T, s *site, v *Verifier) {
		v.Lookup = func(a mail.Address) (Recipient, bool) {
			return Recipient{Address: a.String(), Server: "lmtp://mbx:24", Destination: "DB1"}, true
		}
		s.set(func() { s.replies["*"] = "" })
		for i := range 100 {
			wantRcpt(t, v, fmt.Sprintf("anna@customer%d.example", i), 250)
		}
		s.set(func() { s.down, s.asked = true, nil })
		synctest.Sleep(10 * shareInterval)
		if len(s.asked) > 10 {
			t.Errorf("the server was queried %d times in %v", len(s.asked), 10*shareInterval)
		}
		s.set(func() { s.down = false })
		synctest.Sleep(shareInterval)
		if len(s.known) != 100 {
			t.Errorf("%d of 100 recipients were shared after the server came back", len(s.known))
		}
	})
}

func TestOperatorClearsCachedRejection(t *testing.T) {
	run(t, func(t *testing.T, s *site, v *Verifier) {
		wantRcpt(t, v, "new@asked.example", 550)
		s.set(func() { s.replies["new@asked.example"] = "" })
		wantRcpt(t, v, "new@asked.example", 550)
		s.set(func() { s.forgotten = mail.At(time.Now()) })
		wantRcpt(t, v, "new@asked.example", 250)
	})
}

func TestCheck(t *testing.T) {
	for reply, want := range map[string]string{
		"550 5.1.1 unknown":      "",
		"250 2.1.5 ok":           "it accepts every address",
		"450 4.2.0 greylisted":   "without greylisting",
		"554 5.7.1 relay-denied": "must accept the domain",
		"down":                   "connection refused",
	} {
		run(t, func(t *testing.T, s *site, v *Verifier) {
			s.set(func() { s.replies, s.down = map[string]string{"*": reply}, reply == "down" })
			err := v.Check(t.Context(), "lmtp://mbx:24", "asked.example")
			if (err == nil) != (want == "") || err != nil && !strings.Contains(err.Error(), want) {
				t.Errorf("%s: %v, want %q", reply, err, want)
			}
		})
	}
}

func TestOnlyAClearRejectionMakesAnAddressUnknown(t *testing.T) {
	for reply, want := range map[string]bool{"550 5.1.1 unknown": true, "250 2.1.5 ok": false, "450 4.2.0 greylisted": false} {
		run(t, func(t *testing.T, s *site, v *Verifier) {
			s.set(func() { s.replies = map[string]string{"*": reply} })
			if got := v.IsUnknown(t.Context(), "lmtp://mbx:24", "postmaster@asked.example"); got != want {
				t.Errorf("%s: got %t, want %t", reply, got, want)
			}
		})
	}
}

func TestServerReasonIsPassedOn(t *testing.T) {
	run(t, func(t *testing.T, s *site, v *Verifier) {
		s.replies["anna@asked.example"] = "552 5.2.2 full"
		s.replies["bob@asked.example"] = "450 4.2.0 greylisted"
		wantReply(t, v, "anna@asked.example", reply.ServerRejects.Reply("552 5.2.2 full"))
		wantReply(t, v, "bob@asked.example", reply.ServerDefers.Reply("450 4.2.0 greylisted"))
	})
}

func TestRejectionOfAllRecipientsIsNotPermanent(t *testing.T) {
	run(t, func(t *testing.T, s *site, v *Verifier) {
		s.replies = map[string]string{"*": "554 5.7.1 blocked"}
		wantReply(t, v, "anna@asked.example", reply.ServerDefers.Reply("554 5.7.1 blocked"))
	})
}

func TestRejectedCalloutIsNotPermanent(t *testing.T) {
	for _, refusal := range []string{"554 5.7.1 blocked", "550 5.1.7 null-sender", "554 5.3.5 misconfigured"} {
		run(t, func(t *testing.T, s *site, v *Verifier) {
			s.replies = map[string]string{"*": refusal, "postmaster@asked.example": ""}
			wantReply(t, v, "anna@asked.example", reply.ServerDefers.Reply(refusal))
		})
	}
}

func TestResultOnlyAppliesToQueriedAddress(t *testing.T) {
	const withKelvinSign = "\u212aarl@asked.example"
	run(t, func(t *testing.T, s *site, v *Verifier) {
		s.replies["karl@asked.example"] = ""
		s.replies[withKelvinSign] = "550 5.1.1 unknown"
		s.replies["KARL@asked.example"] = "550 5.1.1 unknown"
		wantRcpt(t, v, withKelvinSign, 550)
		wantRcpt(t, v, "KARL@asked.example", 550)
		wantRcpt(t, v, "karl@asked.example", 250)
		time.Sleep(shareInterval + missingTTL)
		wantRcpt(t, v, withKelvinSign, 550)
	})
}

// Exchange waits five seconds before rejecting a recipient.
func TestSlowRejectionsOnlyDelayFloodingClient(t *testing.T) {
	run(t, func(t *testing.T, s *site, v *Verifier) {
		s.tarpit = 5 * time.Second
		var sessions sync.WaitGroup
		flood := func(client mail.Client, names ...string) {
			for _, name := range names {
				sessions.Go(func() { _ = v.Verify(t.Context(), mail.Address{Local: name, Domain: "asked.example"}, client) })
			}
			synctest.Wait()
		}
		stranger := mail.Client{Kind: mail.UntrustedClient, Name: "192.0.2.0/24"}
		for i := range 200 {
			flood(stranger, fmt.Sprint("invented", i))
		}
		flood(stranger, "anna") // this query waits, and must not delay another client's
		flood(mail.Client{}, "typo1", "typo2", "typo3")
		begun := time.Now()
		wantRcpt(t, v, "anna@asked.example", 250)
		if took := time.Since(begun); took != 0 {
			t.Errorf("a real recipient had to wait %s", took)
		}
		sessions.Wait()

		time.Sleep(3 * missingTTL) // until the sender retries
		wantRcpt(t, v, "typo1@asked.example", 550)
	})
}

// With recipient_delimiter = -, the server accepts anna-ANYTHING.
func TestSubaddressesWithOtherDelimitersShareOneRecord(t *testing.T) {
	for _, user := range []string{"anna-", "anna.meyer-", "anna="} {
		run(t, func(t *testing.T, s *site, v *Verifier) {
			s.replies["jean-luc@asked.example"] = ""
			v.SendRcpt = func(ctx context.Context, server directory.Addr, to string) (mail.Reply, error) {
				if strings.HasPrefix(to, user) {
					to = "anna@asked.example"
				}
				return s.query(ctx, server, to)
			}
			for i := range maxShareBatch + 10 {
				wantRcpt(t, v, fmt.Sprintf("%s%d@asked.example", user, i), 250)
				wantRcpt(t, v, fmt.Sprintf("%s%d+x@asked.example", user, i), 250)
			}
			time.Sleep(5 * shareInterval)
			wantRcpt(t, v, "jean-luc@asked.example", 250)
			synctest.Sleep(shareInterval)
			if len(s.known) != 2 {
				t.Errorf("%s: got %d records, want one for the subaddresses and one for jean-luc", user, len(s.known))
			}

			s.set(func() { s.down = true })
			wantRcpt(t, v, user+"new@asked.example", 250)
			wantRcpt(t, v, "jean-luc@asked.example", 250)
			wantRcpt(t, v, "jean-paul@asked.example", 450)
		})
	}
}

// The server must reject a made-up user, and a made-up detail after both "-" and ".".
func TestRecipientIsSharedDespiteSlowRejections(t *testing.T) {
	run(t, func(t *testing.T, s *site, v *Verifier) {
		s.set(func() { s.replies["mary-ann.smith@asked.example"], s.tarpit = "", checkTimeout/2 })
		wantRcpt(t, v, "mary-ann.smith@asked.example", 250)
		synctest.Sleep(time.Minute)
		if len(s.known) != 1 {
			t.Errorf("got %d records, want 1", len(s.known))
		}
	})
}

func TestSubaddressCheckIsRetriedAfterATemporaryFailure(t *testing.T) {
	const madeUp = "jean-" + madeUpDetail + "@asked.example"
	for failure, want := range map[string]int{"451 4.3.0 busy": 1, "554 5.7.1 policy": 0} {
		run(t, func(t *testing.T, s *site, v *Verifier) {
			s.set(func() { s.replies["jean-luc@asked.example"], s.replies[madeUp] = "", failure })
			wantRcpt(t, v, "jean-luc@asked.example", 250)
			time.Sleep(2 * shareInterval)
			s.set(func() { delete(s.replies, madeUp) })
			synctest.Sleep(2 * shareInterval)
			if len(s.known) != want {
				t.Errorf("%s: got %d records, want %d", failure, len(s.known), want)
			}
		})
	}
}

// breakAccount makes the server hang up on the addresses that start with name.
func breakAccount(s *site, v *Verifier, name string) {
	v.SendRcpt = func(ctx context.Context, server directory.Addr, to string) (mail.Reply, error) {
		if strings.HasPrefix(to, name) {
			return mail.Reply{}, errors.New("no reply to RCPT: EOF")
		}
		return s.query(ctx, server, to)
	}
}

func TestBrokenAccountDoesNotStopCallouts(t *testing.T) {
	run(t, func(t *testing.T, s *site, v *Verifier) {
		breakAccount(s, v, "broken")
		for _, name := range []string{"anna", "bob"} {
			wantRcpt(t, v, "broken@asked.example", 450)
			wantRcpt(t, v, name+"@asked.example", 250)
			time.Sleep(downBackoff)
		}

		for range 3 {
			wantRcpt(t, v, "broken@asked.example", 450)
			time.Sleep(problemThreshold)
		}
		if p := v.Problems(); len(p) != 0 {
			t.Errorf("unexpected problems: %q", p)
		}
	})
}

func TestControlWithBrokenAccountIsSkipped(t *testing.T) {
	run(t, func(t *testing.T, s *site, v *Verifier) {
		wantRcpt(t, v, "anna@asked.example", 250)
		wantRcpt(t, v, "bob@asked.example", 250)
		synctest.Sleep(shareInterval)

		breakAccount(s, v, "bob")
		wantRcpt(t, v, "unknown@asked.example", 550)
	})
}

func TestAddressThatTheServerCannotHandleIsRejected(t *testing.T) {
	run(t, func(t *testing.T, s *site, v *Verifier) {
		s.replies["jörg@asked.example"] = "550 5.6.7 unsupported"
		wantReply(t, v, "jörg@asked.example", reply.ServerRejects.Reply("550 5.6.7 unsupported"))
	})
}
