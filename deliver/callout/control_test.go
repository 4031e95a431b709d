package callout

import (
	"context"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"mailraft/internal/directory"
	"mailraft/internal/mail"
)

// These tests cover known recipients that the server stops accepting, and their
// effect on the other addresses in the domain.

func TestFullMailboxIsAWorkingControl(t *testing.T) {
	for reply, want := range map[string]int{"552 5.2.2 full": 550, "452 4.2.2 full": 550, "451 4.3.0 broken": 450} {
		run(t, func(t *testing.T, s *site, v *Verifier) {
			wantRcpt(t, v, "anna@asked.example", 250)
			time.Sleep(2 * lastControlTTL)
			s.set(func() { s.replies["anna@asked.example"] = reply })

			wantRcpt(t, v, "typo@asked.example", want)
			time.Sleep(2 * problemThreshold)
			wantRcpt(t, v, "other@asked.example", want)
			if p := v.Problems(); (len(p) == 0) != (want == 550) {
				t.Errorf("%s: got problems %q", reply, p)
			}
		})
	}
}

// Postfix looks up the full address first, and only then the part before the
// delimiter, so sales-eu can be separate from sales.
func TestRemovingAUserDoesNotDeferItsNamesake(t *testing.T) {
	for _, c := range []struct{ prefix, control string }{{"sales-", "bob"}, {"sales+", "bob"}, {"sales-", "sales"}} {
		run(t, func(t *testing.T, s *site, v *Verifier) {
			namesake, subaddress := c.prefix+"eu@asked.example", c.prefix+"news@asked.example"
			s.set(func() { s.replies["sales@asked.example"], s.replies[namesake] = "", "" })
			v.SendRcpt = func(ctx context.Context, server directory.Addr, to string) (mail.Reply, error) {
				if to != namesake && strings.HasPrefix(to, c.prefix) {
					to = "sales@asked.example"
				}
				return s.query(ctx, server, to)
			}
			wantRcpt(t, v, c.control+"@asked.example", 250)
			wantRcpt(t, v, namesake, 250)
			time.Sleep(3 * existsTTL)

			s.set(func() { delete(s.replies, "sales@asked.example") })
			var rejectedSince []mail.Time
			for range 12 {
				wantRcpt(t, v, namesake, 250)
				synctest.Sleep(missingTTL + shareInterval)
				a, _ := mail.ParseAddress(c.prefix + madeUpDetail + "@asked.example")
				record, _ := s.find(a)
				rejectedSince = append(rejectedSince, record.Record.RejectedSince)
			}

			wantRcpt(t, v, subaddress, 450)
			if since := rejectedSince[3]; since == 0 || since != rejectedSince[11] {
				t.Errorf("%v: the subaddresses' record would never be dropped: rejected since %v", c, rejectedSince)
			}
		})
	}
}

func TestUsersDeletedTogetherAreEventuallyUnknown(t *testing.T) {
	for otherDomain, isConfirmed := range map[string]bool{"250 2.1.5 ok": true, "550 5.1.1 unknown": false} {
		run(t, func(t *testing.T, s *site, v *Verifier) {
			expect := func(wantRejected bool) {
				t.Helper()
				record, _ := s.find(mail.Address{Local: "anna", Domain: "asked.example"})
				p := v.Problems()
				namesRemedy := len(p) == 1 && strings.Contains(p[0].Text, "flush-cache")
				if isRejected := record.Record.RejectedSince != 0; isRejected != wantRejected || namesRemedy == wantRejected {
					t.Errorf("%s: rejection recorded: %t, problems: %q", otherDomain, isRejected, p)
				}
			}
			wantRcpt(t, v, "anna@asked.example", 250)
			wantRcpt(t, v, "bob@asked.example", 250)
			(Transport{accepting{}, v}).Deliver(t.Context(), newAttempt(toMailboxes, "carol@listed.example"))
			time.Sleep(2 * existsTTL)

			s.set(func() { s.replies = map[string]string{"*": "550 5.1.1 unknown", "carol@listed.example": otherDomain} })
			wantRcpt(t, v, "anna@asked.example", 250)
			synctest.Sleep(maxDomainOutage - time.Hour)
			expect(false)

			synctest.Sleep(2 * time.Hour)
			expect(isConfirmed)
		})
	}
}

func TestSeparateOutagesDoNotAddUp(t *testing.T) {
	for _, interval := range []time.Duration{maxOutageGap / 2, 2 * maxOutageGap} {
		run(t, func(t *testing.T, s *site, v *Verifier) {
			wantRcpt(t, v, "anna@asked.example", 250)
			(Transport{accepting{}, v}).Deliver(t.Context(), newAttempt(toMailboxes, "carol@listed.example"))
			s.set(func() { s.replies["carol@listed.example"] = "" })

			for range 2 * maxDomainOutage / interval {
				synctest.Sleep(interval)
				s.set(func() { s.replies["anna@asked.example"] = "550 5.1.1 unknown" })
				wantRcpt(t, v, "new@asked.example", 450)
				s.set(func() { s.replies["anna@asked.example"] = "" })
				if interval < maxOutageGap {
					wantRcpt(t, v, "typo@asked.example", 550)
				}
			}
		})
	}
}
