package callout

import (
	"context"
	"errors"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"mailraft/deliver"
	"mailraft/internal/directory"
	"mailraft/internal/mail"
)

// rejecting is a transport that rejects all mail.
type rejecting struct{ ProbingTransport }

func (rejecting) Deliver(_ context.Context, a *deliver.Attempt) []deliver.RecipientResult {
	return slices.Repeat([]deliver.RecipientResult{{Reply: mail.Reply{Code: 550, Enhanced: "5.1.1", Text: "refused"}}}, len(a.Recipients))
}

var (
	toMailboxes = deliver.Destination{Addr: "lmtp://mbx:24", Database: "DB1"}
	toNextHop   = deliver.Destination{Addr: "smtp://relay:25"}
	toExternal  = deliver.Destination{Addr: "mx:asked.example"}
)

// deliverRejected runs an attempt against a server that rejects every
// recipient, and returns the resulting reply codes. It updates a, so that
// another call acts as a retry.
func deliverRejected(t *testing.T, v *Verifier, a *deliver.Attempt) (codes []int) {
	t.Helper()
	for i, answer := range (Transport{rejecting{}, v}).Deliver(t.Context(), a) {
		codes = append(codes, answer.Reply.Code)
		a.Recipients[i].RejectionDoubt = answer.RejectionDoubt
	}
	return codes
}

func newAttempt(to deliver.Destination, recipients ...string) *deliver.Attempt {
	a := &deliver.Attempt{}
	a.Destination = to
	for _, address := range recipients {
		a.Recipients = append(a.Recipients, deliver.Recipient{Address: address})
	}
	return a
}

func wantCodes(t *testing.T, got []int, want ...int) {
	t.Helper()
	if !slices.Equal(got, want) {
		t.Errorf("got %d, want %d", got, want)
	}
}

func TestRejectedMailIsDeferredIfRecipientWasKnown(t *testing.T) {
	run(t, func(t *testing.T, s *site, v *Verifier) {
		wantRcpt(t, v, "anna@asked.example", 250)
		wantRcpt(t, v, "bob@asked.example", 250)
		synctest.Sleep(shareInterval)
		s.set(func() { s.replies["anna@asked.example"] = "550 5.1.1 unknown" })
		a := newAttempt(toMailboxes, "anna@asked.example", "stranger@asked.example", "x@listed.example")
		s.set(func() { s.replies["x@listed.example"] = "550 5.1.1 unknown" })
		wantCodes(t, deliverRejected(t, v, a), 450, 550, 550)
		wantCodes(t, deliverRejected(t, v, a), 450, 550, 550)
	})
}

// A restarting server may reject a recipient and accept it a moment later. If
// it rejects the retry as well, the message itself must be the cause.
func TestRejectedMailIsRetriedIfServerAcceptsRecipient(t *testing.T) {
	for _, to := range []deliver.Destination{toMailboxes, toNextHop} {
		run(t, func(t *testing.T, s *site, v *Verifier) {
			s.replies["x@listed.example"] = ""
			for _, address := range []string{"bob@asked.example", "x@listed.example"} {
				a := newAttempt(to, address)
				wantCodes(t, deliverRejected(t, v, a), 450)
				wantCodes(t, deliverRejected(t, v, a), 550)
			}
		})
	}
}

// The first attempt after an outage may be rejected just before the server's
// user database recovers.
func TestRejectedMailIsDeferredIfServerRecoversDuringAttempt(t *testing.T) {
	for _, to := range []deliver.Destination{toMailboxes, toNextHop} {
		run(t, func(t *testing.T, s *site, v *Verifier) {
			good := s.replies
			s.set(func() { s.replies = map[string]string{"*": "550 5.1.1 unknown"} })
			a := newAttempt(to, "bob@asked.example")
			wantCodes(t, deliverRejected(t, v, a), 450)
			time.Sleep(time.Minute)
			s.set(func() { s.replies = good })
			wantCodes(t, deliverRejected(t, v, a), 450)
			wantCodes(t, deliverRejected(t, v, a), 550)
		})
	}
}

// Nothing bounces while a server is rejecting everyone, whether or not the
// recipient is in the directory.
func TestRejectedMailIsDeferredWhileServerHasLostItsUsers(t *testing.T) {
	for _, to := range []deliver.Destination{toMailboxes, toNextHop} {
		for name, c := range map[string]struct {
			accept func(*testing.T, *Verifier)
			other  string
		}{
			"accepted a recipient before": {func(t *testing.T, v *Verifier) { wantRcpt(t, v, "bob@asked.example", 250) }, "new@asked.example"},
			"accepted mail before": {func(t *testing.T, v *Verifier) {
				(Transport{accepting{}, v}).Deliver(t.Context(), newAttempt(to, "bob@listed.example"))
			}, "new@listed.example"},
		} {
			t.Run(to.Addr.String()+" "+name, func(t *testing.T) {
				run(t, func(t *testing.T, s *site, v *Verifier) {
					c.accept(t, v)
					s.set(func() { s.replies = map[string]string{"*": "550 5.1.1 unknown"} })
					a := newAttempt(to, c.other)
					for range 3 {
						wantCodes(t, deliverRejected(t, v, a), 450)
						time.Sleep(time.Minute)
					}
					s.set(func() { s.replies["bob@asked.example"], s.replies["bob@listed.example"] = "", "" })
					if to == toMailboxes || c.other == "new@asked.example" {
						wantCodes(t, deliverRejected(t, v, a), 450) // the server may have cached the rejection
						time.Sleep(authCacheTTL)
					}
					wantCodes(t, deliverRejected(t, v, a), 550)
				})
			})
		}
	}
}

// accepting is a transport that delivers all mail.
type accepting struct{ ProbingTransport }

func (accepting) Deliver(_ context.Context, a *deliver.Attempt) []deliver.RecipientResult {
	return slices.Repeat([]deliver.RecipientResult{{Reply: mail.Reply{Code: 250}}}, len(a.Recipients))
}

func TestRejectedMailIsDeferredIfServerDoesNotRespond(t *testing.T) {
	run(t, func(t *testing.T, s *site, v *Verifier) {
		s.set(func() { s.down = true })
		a := newAttempt(toMailboxes, "anna@asked.example", "x@listed.example")
		wantCodes(t, deliverRejected(t, v, a), 450, 450)
		wantCodes(t, deliverRejected(t, v, a), 450, 450)
	})
}

// Callouts use the null reverse-path, which many smart hosts reject.
func TestNextHopNeedNotSupportCallouts(t *testing.T) {
	run(t, func(t *testing.T, s *site, v *Verifier) {
		v.SendRcpt = func(context.Context, directory.Addr, string) (r mail.Reply, err error) {
			return r, errors.New("refuses MAIL FROM:<>")
		}
		a := newAttempt(toNextHop, "x@far.example")
		wantCodes(t, deliverRejected(t, v, a), 450)
		time.Sleep(2 * problemThreshold) // the server's user database may still be down
		wantCodes(t, deliverRejected(t, v, a), 450)
		time.Sleep(minRejectionPeriod)
		wantCodes(t, deliverRejected(t, v, a), 550)
		if p := v.Problems(); len(p) != 0 {
			t.Errorf("unexpected problems: %q", p)
		}
	})
}

// After an outage, a next hop may accept connections before its user database
// is up. By then, all of the queued mail is old.
func TestOldMailDoesNotBounceAfterBriefRejection(t *testing.T) {
	run(t, func(t *testing.T, s *site, v *Verifier) {
		a := newAttempt(toNextHop, "bob@listed.example")
		a.Accepted = mail.At(time.Now())
		time.Sleep(2 * minRejectionPeriod)
		s.set(func() { s.replies = map[string]string{"*": "550 5.1.1 unknown"} })
		wantCodes(t, deliverRejected(t, v, a), 450)
		time.Sleep(5 * time.Second)
		wantCodes(t, deliverRejected(t, v, a), 450)
	})
}

func TestPostmasterProvesNothingAboutRecipientThatWasJustAccepted(t *testing.T) {
	for _, to := range []deliver.Destination{toMailboxes, toNextHop} {
		run(t, func(t *testing.T, s *site, v *Verifier) {
			(Transport{accepting{}, v}).Deliver(t.Context(), newAttempt(to, "bob@listed.example"))
			s.set(func() { s.replies = map[string]string{"*": "550 5.1.1 unknown", "postmaster@listed.example": ""} })
			a := newAttempt(to, "bob@listed.example")
			wantCodes(t, deliverRejected(t, v, a), 450)
			time.Sleep(existsTTL)
			wantCodes(t, deliverRejected(t, v, a), 550)
		})
	}
}

func TestNextHopThatOnlyRejectsCalloutsHasNotLostItsUsers(t *testing.T) {
	run(t, func(t *testing.T, s *site, v *Verifier) {
		s.set(func() { s.replies = map[string]string{"*": "550 empty sender not allowed"} })
		a := newAttempt(toNextHop, "typo@far.example")
		for _, want := range []int{450, 450, 550} {
			(Transport{accepting{}, v}).Deliver(t.Context(), newAttempt(toNextHop, "bob@far.example"))
			wantCodes(t, deliverRejected(t, v, a), want)
			time.Sleep(minRejectionPeriod / 2)
		}
		if p := v.Problems(); len(p) != 0 {
			t.Errorf("unexpected problems: %q", p)
		}
	})
}

// replying is a transport that always returns the same reply.
type replying struct {
	ProbingTransport
	reply mail.Reply
}

func (r replying) Deliver(context.Context, *deliver.Attempt) []deliver.RecipientResult {
	return []deliver.RecipientResult{{Reply: r.reply}}
}

func TestRejectionUnrelatedToRecipientIsFinal(t *testing.T) {
	for _, r := range []mail.Reply{
		{Code: 554, Enhanced: "5.6.0", Text: "malformed"},
		{Code: 550, Enhanced: "5.7.1", Text: "virus"},
		{Code: 552, Text: "message size exceeds maximum permitted"},
		{Code: 552, Enhanced: "5.2.3", Text: "too large"},
		{Code: 553, Enhanced: "5.1.8", Text: "sender address rejected"},
	} {
		run(t, func(t *testing.T, s *site, v *Verifier) {
			answers := (Transport{replying{reply: r}, v}).Deliver(t.Context(), newAttempt(toMailboxes, "anna@asked.example"))
			if got := answers[0].Reply; got.Code != r.Code {
				t.Errorf("%q became %q", r.String(), got.String())
			}
		})
	}
}

// rejectingContent is a transport that rejects the message after the final dot.
type rejectingContent replying

func (r rejectingContent) Deliver(context.Context, *deliver.Attempt) []deliver.RecipientResult {
	return []deliver.RecipientResult{{Reply: r.reply, RejectsMessage: true}}
}

// The nil Verifier panics if there's a callout.
func TestProviderRejectionsCauseNoCallouts(t *testing.T) {
	a := newAttempt(toNextHop, "anna@asked.example")
	unverified := rejectingContent{reply: mail.Reply{Code: 554, Text: "Message rejected: Email address is not verified"}}
	if got := (Transport{unverified, nil}).Deliver(t.Context(), a)[0].Reply; got != unverified.reply {
		t.Errorf("got %q", got.String())
	}

	a.RetryRejected = true
	wantCodes(t, deliverRejected(t, nil, a), 550)
}

func TestExternalServersAreNotQueried(t *testing.T) {
	run(t, func(t *testing.T, s *site, v *Verifier) {
		wantCodes(t, deliverRejected(t, v, newAttempt(toExternal, "anna@asked.example")), 550)
		if len(s.asked) != 0 {
			t.Errorf("unexpected callouts for %q", s.asked)
		}
	})
}

func TestSmartHostIsOnlyQueriedForVerifiedDomains(t *testing.T) {
	for address, isQueried := range map[string]bool{"anna@far.example": false, "anna@asked.example": true} {
		run(t, func(t *testing.T, s *site, v *Verifier) {
			a := newAttempt(toNextHop, address)
			a.ToSmartHost = true
			deliverRejected(t, v, a)
			if len(s.asked) > 0 != isQueried {
				t.Errorf("%s: got callouts for %q", address, s.asked)
			}
		})
	}
}

// Many servers accept postmaster without their user database. One message to
// postmaster must not outweigh real users that the server is rejecting.
func TestMailToPostmasterDoesNotConfirmRejections(t *testing.T) {
	run(t, func(t *testing.T, s *site, v *Verifier) {
		v.ControlRecipients = func(Recipient, int) []mail.Address { // recent deliveries
			return []mail.Address{{Local: "postmaster", Domain: "listed.example"}, {Local: "bob", Domain: "listed.example"}}
		}
		(Transport{accepting{}, v}).Deliver(t.Context(), newAttempt(toMailboxes, "bob@listed.example"))
		s.set(func() { s.replies = map[string]string{"*": "550 5.1.1 unknown", "postmaster@listed.example": ""} })
		a := newAttempt(toMailboxes, "anna@listed.example")
		wantCodes(t, deliverRejected(t, v, a), 450)

		(Transport{accepting{}, v}).Deliver(t.Context(), newAttempt(toMailboxes, "postmaster@listed.example"))
		wantCodes(t, deliverRejected(t, v, a), 450)
	})
}

// Each domain may have a user database of its own.
func TestOtherDomainDoesNotConfirmRejection(t *testing.T) {
	anna, bob := mail.Address{Local: "anna", Domain: "asked.example"}, mail.Address{Local: "bob", Domain: "listed.example"}
	for _, controls := range [][]mail.Address{{bob, anna}, {anna}} {
		run(t, func(t *testing.T, s *site, v *Verifier) {
			v.ControlRecipients = func(Recipient, int) []mail.Address { return controls }
			(Transport{accepting{}, v}).Deliver(t.Context(), newAttempt(toMailboxes, bob.String()))
			time.Sleep(2 * existsTTL)

			wantCodes(t, deliverRejected(t, v, newAttempt(toMailboxes, "carol@listed.example")), 450)
			if p := v.Problems(); len(p) != 1 {
				t.Errorf("got problems %q, want one about listed.example", p)
			}
		})
	}
}

// A server that has lost its users still accepts those in its cache.
func TestCachedControlDoesNotConfirmRejectionOfEarlierRecipient(t *testing.T) {
	run(t, func(t *testing.T, s *site, v *Verifier) {
		s.replies["cached@listed.example"] = ""
		(Transport{accepting{}, v}).Deliver(t.Context(), newAttempt(toMailboxes, "bob@listed.example", "cached@listed.example"))

		a, resubmission := newAttempt(toMailboxes, "bob@listed.example"), newAttempt(toMailboxes, "bob@listed.example")
		resubmission.ResubmitRequest = 1
		wantCodes(t, deliverRejected(t, v, resubmission), 550)
		for _, want := range []int{450, 450, 550} {
			wantCodes(t, deliverRejected(t, v, a), want)
			time.Sleep(authCacheTTL / 2)
		}
	})
}

func TestEarlierDeliveryCountsForOtherMembersAndSubaddresses(t *testing.T) {
	for _, address := range []string{"dora@listed.example", "dora+shop@listed.example", "bob+shop@listed.example"} {
		run(t, func(t *testing.T, s *site, v *Verifier) {
			s.replies["cached@listed.example"] = ""
			v.RecentRecipients = func(string) []mail.Address { return []mail.Address{{Local: "dora", Domain: "listed.example"}} }

			a := newAttempt(toMailboxes, address, "typo@listed.example")
			for _, want := range []int{450, 450, 550} {
				(Transport{accepting{}, v}).Deliver(t.Context(), newAttempt(toMailboxes, "bob@listed.example", "cached@listed.example"))
				wantCodes(t, deliverRejected(t, v, a), want, 550)
				time.Sleep(authCacheTTL / 2)
			}
		})
	}
}

// Querying a control during an outage makes the server cache its rejection.
func TestMailForRejectedControlDoesNotBounceAfterOutage(t *testing.T) {
	run(t, func(t *testing.T, s *site, v *Verifier) {
		v.ControlRecipients = func(Recipient, int) []mail.Address { return []mail.Address{{Local: "dora", Domain: "listed.example"}} }
		wantCodes(t, deliverRejected(t, v, newAttempt(toMailboxes, "anna@listed.example")), 450)

		s.set(func() { s.replies["bob@listed.example"] = "" })
		a := newAttempt(toMailboxes, "dora@listed.example")
		for _, want := range []int{450, 550} {
			(Transport{accepting{}, v}).Deliver(t.Context(), newAttempt(toMailboxes, "bob@listed.example"))
			wantCodes(t, deliverRejected(t, v, a), want)
			time.Sleep(authCacheTTL)
		}
	})
}

// Serving as a control during an old outage mustn't cost a user the wait.
func TestFormerControlIsStillDoubted(t *testing.T) {
	run(t, func(t *testing.T, s *site, v *Verifier) {
		v.ControlRecipients = func(Recipient, int) []mail.Address { return []mail.Address{{Local: "dora", Domain: "listed.example"}} }
		v.RecentRecipients = func(string) []mail.Address { return v.ControlRecipients(Recipient{}, 1) }
		wantCodes(t, deliverRejected(t, v, newAttempt(toMailboxes, "anna@listed.example")), 450)
		time.Sleep(2 * authCacheTTL)

		s.set(func() { s.replies["bob@listed.example"] = "" })
		(Transport{accepting{}, v}).Deliver(t.Context(), newAttempt(toMailboxes, "bob@listed.example"))
		wantCodes(t, deliverRejected(t, v, newAttempt(toMailboxes, "dora@listed.example")), 450)
	})
}
