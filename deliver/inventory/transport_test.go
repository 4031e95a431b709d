package inventory

import (
	"context"
	"fmt"
	"net"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"mailraft/deliver"
	"mailraft/internal/await"
	"mailraft/internal/mail"
)

// site is a database copy containing message 1, along with a transport that queries it.
type site struct {
	*fakeServer
	deliver.Prober
	t         *testing.T
	transport Transport
	requested mail.Time
}

func runSite(t *testing.T, f func(*site)) {
	synctest.Test(t, func(t *testing.T) {
		s := &site{fakeServer: newFakeServer(t), t: t, requested: mail.At(time.Now())}
		s.transport = Transport{ProbingTransport: s, Reader: &Reader{Login: master}, Now: func() mail.Time { return mail.At(time.Now()) }}
		s.folders["INBOX"] = []stored{stamped(id(1))}
		f(s)
	})
}

// Deliver stands in for LMTP delivery.
func (s *site) Deliver(_ context.Context, a *deliver.Attempt) []deliver.RecipientResult {
	return slices.Repeat([]deliver.RecipientResult{{Reply: mail.Reply{Code: 250}}}, len(a.Recipients))
}

// newMail returns the first attempt to deliver message n.
func (s *site) newMail(n int) *deliver.Attempt {
	to := deliver.Destination{Database: "DB1", Activation: 2, IMAP: "imap://mbx"}
	return &deliver.Attempt{ID: id(n), Accepted: 1e12, Destination: to, Recipients: []deliver.Recipient{{Address: "ann@example.test"}}}
}

// resubmission returns an attempt to resubmit message n for request 1.
func (s *site) resubmission(n int) *deliver.Attempt {
	a := s.newMail(99)
	a.Origin, a.ResubmitRequest, a.RequestedAt = id(n), 1, s.requested
	return a
}

func inDoubt(a *deliver.Attempt) *deliver.Attempt {
	a.Recipients[0].InDoubt = true
	return a
}

// want runs an attempt and checks each recipient's result.
func (s *site) want(a *deliver.Attempt, want ...string) {
	s.t.Helper()
	var got []string
	for _, answer := range s.transport.Deliver(s.t.Context(), a) {
		switch {
		case answer.Duplicate:
			got = append(got, "skipped")
		case answer.ConfirmedMissing:
			got = append(got, "was missing")
		default:
			got = append(got, map[int]string{0: "not tried", 250: "sent", 451: "deferred"}[answer.Reply.Code])
		}
	}
	if !slices.Equal(got, want) {
		s.t.Errorf("got results %q, want %q", got, want)
	}
}

func (s *site) wantLogins(want int) {
	s.t.Helper()
	synctest.Wait()
	if len(s.logins) != want {
		s.t.Errorf("%d logins, want %d", len(s.logins), want)
	}
}

func TestRequestReadsAMailboxOnceAndSendsOnlyMissingMail(t *testing.T) {
	runSite(t, func(s *site) {
		s.want(s.resubmission(1), "skipped")
		s.want(s.resubmission(2), "was missing")
		s.wantLogins(1)
	})
}

func TestLaterRequestSeesThatAMailboxWasLost(t *testing.T) {
	runSite(t, func(s *site) {
		s.want(s.resubmission(1), "skipped")
		s.folders["INBOX"] = nil
		later := s.resubmission(1)
		later.ResubmitRequest++
		s.want(later, "was missing")
	})
}

func TestDeliveryInDoubtIsRechecked(t *testing.T) {
	runSite(t, func(s *site) {
		s.want(s.resubmission(2), "was missing")
		s.folders["INBOX"] = append(s.folders["INBOX"], stamped(id(2)))
		s.want(inDoubt(s.resubmission(2)), "skipped")
		s.want(inDoubt(s.newMail(1)), "skipped")
	})
}

func TestNewMailAndAllowDuplicatesSkipTheCheck(t *testing.T) {
	runSite(t, func(s *site) {
		again := s.resubmission(1)
		again.AllowDuplicates = true
		s.want(again, "sent")
		s.want(s.newMail(1), "sent")
		s.wantLogins(0)
	})
}

func TestOnlyResubmissionsWaitForIMAPAndOnlyForALimitedTime(t *testing.T) {
	runSite(t, func(s *site) {
		s.rejections["AUTHENTICATE"] = true
		s.want(inDoubt(s.newMail(1)), "sent")
		s.want(s.resubmission(1), "deferred")
		time.Sleep(MaxWait)
		s.want(s.resubmission(1), "sent")
	})
}

func TestFailedReadIsNotCached(t *testing.T) {
	runSite(t, func(s *site) {
		s.rejections["AUTHENTICATE"] = true
		s.want(s.resubmission(1), "deferred")
		clear(s.rejections)
		s.want(s.resubmission(1), "skipped")
	})
}

func TestSilentServerDoesNotDelayEachMessage(t *testing.T) {
	runSite(t, func(s *site) {
		s.isSilent = true
		time.Sleep(MaxWait)
		for range 10 {
			s.want(s.resubmission(1), "sent")
		}
		s.wantLogins(maxFailures)
	})
}

func TestBrokenMailboxDoesNotDisableChecksForOthers(t *testing.T) {
	runSite(t, func(s *site) {
		time.Sleep(MaxWait)
		s.want(s.resubmission(1), "skipped")
		s.rejections["AUTHENTICATE"] = true
		broken := s.resubmission(1)
		broken.Recipients[0].Address = "bob@example.test"
		for range maxFailures {
			s.want(broken, "sent")
		}
		s.want(s.resubmission(1), "skipped")
	})
}

func TestCachedInventoryIsUsedWhileOtherMailboxesFail(t *testing.T) {
	runSite(t, func(s *site) {
		s.unknownPrefix = "removed"
		time.Sleep(MaxWait)
		s.want(s.resubmission(1), "skipped")
		for n := range maxFailures {
			removed := s.resubmission(1)
			removed.Recipients[0].Address = fmt.Sprintf("removed%d@example.test", n)
			s.want(removed, "sent")
		}
		s.want(s.resubmission(1), "skipped")
	})
}

func TestSlowResponsesLeaveRemainingRecipientsDue(t *testing.T) {
	runSite(t, func(s *site) {
		s.isSilent = true
		a := s.resubmission(1)
		a.Recipients = append(a.Recipients, deliver.Recipient{Address: "bob@example.test"})
		s.want(a, "deferred", "not tried")
	})
}

func TestUnreadableFolderMakesCheckInconclusive(t *testing.T) {
	runSite(t, func(s *site) {
		s.folders["Lists"], s.rejections["EXAMINE Lists"] = nil, true
		s.want(s.resubmission(1), "skipped")
		s.want(s.resubmission(2), "sent")
	})
}

func TestInventoriesAreEvictedFromCache(t *testing.T) {
	runSite(t, func(s *site) {
		s.want(s.resubmission(1), "skipped")
		time.Sleep(cacheTTL + time.Second)
		r := s.transport.Reader
		r.mu.Lock()
		defer r.mu.Unlock()
		if got := fmt.Sprint(len(r.cache), r.cachedMessages); got != "0 0" {
			t.Errorf("inventories and messages in memory: %s", got)
		}
	})
}

// A healthy server needs 100 ms per mailbox, so an in-doubt message to a list
// runs out of time. That must not turn off the check for other messages.
func TestOwnDeadlineDoesNotDisableChecks(t *testing.T) {
	runSite(t, func(s *site) {
		connect := dial
		dial = func(ctx context.Context, network, addr string) (net.Conn, error) {
			if !await.Sleep(ctx, 99*time.Millisecond) {
				return nil, ctx.Err()
			}
			return connect(ctx, network, addr)
		}
		list := s.newMail(1)
		list.Recipients = nil
		for n := range 80 {
			list.Recipients = append(list.Recipients, deliver.Recipient{Address: fmt.Sprintf("u%d@example.test", n), InDoubt: true})
		}
		sent := 0
		for _, result := range s.transport.Deliver(s.t.Context(), list) {
			if result.Reply.Code == 250 && !result.Duplicate {
				sent++
			}
		}
		if sent > 0 {
			s.t.Errorf("%d of 80 recipients got the message again", sent)
		}

		if err := s.transport.Reader.Failure("imap://mbx"); err != nil {
			s.t.Errorf("the healthy server is reported as failing: %v", err)
		}
		s.want(inDoubt(s.newMail(1)), "skipped")
	})
}

// After a rejected login, Dovecot delays the next ones by up to 15 seconds.
func TestDeliveryInDoubtWaitsForDelayedLogins(t *testing.T) {
	runSite(t, func(s *site) {
		s.unknownPrefix, s.loginDelay = "ann+", 17*time.Second
		a := inDoubt(s.newMail(1))
		a.Recipients[0].Address = "ann+shop@example.test"
		s.want(a, "skipped")
	})
}

func TestRemovedUsersDoNotDisableChecksForOthers(t *testing.T) {
	runSite(t, func(s *site) {
		s.unknownPrefix = "removed"
		for n := range 2 * maxFailures {
			removed := inDoubt(s.newMail(1))
			removed.Recipients[0].Address = fmt.Sprintf("removed%d@example.test", n)
			s.want(removed, "sent")
		}
		s.want(inDoubt(s.newMail(1)), "skipped")
	})
}

func TestSilentServerDoesNotDelayEachMailbox(t *testing.T) {
	runSite(t, func(s *site) {
		s.isSilent = true
		for n := range 10 {
			a := inDoubt(s.newMail(1))
			a.Recipients[0].Address = fmt.Sprintf("user%d@example.test", n)
			s.want(a, "sent")
		}
		s.wantLogins(maxFailures)
	})
}

func TestOneRemovedUserIsNotAServerFailure(t *testing.T) {
	runSite(t, func(s *site) {
		s.want(inDoubt(s.newMail(1)), "skipped")
		s.rejections["AUTHENTICATE"] = true
		removed := s.resubmission(1)
		removed.Recipients[0].Address = "removed@example.test"
		for range maxFailures {
			s.want(removed, "deferred")
		}
		if err := s.transport.Reader.Failure("imap://mbx"); err != nil {
			t.Errorf("the server is reported as failing: %v", err)
		}

		s.want(inDoubt(s.newMail(1)), "sent")
		if s.transport.Reader.Failure("imap://mbx") == nil {
			t.Error("no failure is reported after the working mailbox failed too")
		}
	})
}

// With "-" as a delimiter, ann-marie may be an account of her own.
func TestFailedLoginOnlyCausesABriefGuess(t *testing.T) {
	for _, hangsUp := range []bool{true, false} {
		runSite(t, func(s *site) {
			s.transport.Reader.BaseAddress = func(string) string { return "ann@example.test" }
			a := s.resubmission(1)
			a.Recipients[0].Address = "ann-marie@example.test"
			s.unknownPrefix, s.hangsUp = "ann-", hangsUp
			s.want(a, "sent")

			synctest.Sleep(incompleteTTL)
			s.unknownPrefix = ""
			s.want(a, "skipped")
		})
	}
}

func TestOneAbortedLoginCausesNoGuess(t *testing.T) {
	runSite(t, func(s *site) {
		s.transport.Reader.BaseAddress = func(string) string { return "ann@example.test" }
		s.unknownPrefix, s.hangsUp = "ann-", true
		s.transport.Reader.Login = func(addr, user string) (Login, error) {
			s.mu.Lock()
			defer s.mu.Unlock()
			if len(s.logins) > 0 {
				s.unknownPrefix = ""
			}
			return master(addr, user)
		}

		a := s.resubmission(1)
		a.Recipients[0].Address = "ann-marie@example.test"
		s.want(a, "skipped")
		s.wantLogins(2)
	})
}
