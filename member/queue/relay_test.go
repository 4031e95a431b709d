package queue_test

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"mailraft/admin/admintest"
	"mailraft/fsm/command"
	"mailraft/internal/directory"
	"mailraft/internal/mail"
	"mailraft/internal/mail/ops"
)

const day = 24 * time.Hour

// Rules for the mail that a working provider refuses.
var (
	unknownUsers = refuseIf(atRcpt, "550 5.1.1 no such user", func(r request) bool {
		return strings.HasPrefix(r.recipient, "typo") || strings.HasPrefix(r.recipient, "noreply")
	})
	fullMailbox = refuseIf(atRcpt, "452 4.2.2 mailbox full", func(r request) bool { return r.recipient == "full@far.test" })
	malformed   = refuseIf(atContent, "554 5.6.0 malformed", func(r request) bool { return strings.Contains(r.text, "MALFORMED") })
	spamFilter  = refuseIf(atContent, "550 5.7.1 spam", func(r request) bool { return strings.Contains(r.text, "SPAM") })
)

func refuseNullSender(at stage) rule {
	return refuseIf(at, "501 Invalid MAIL FROM address", func(r request) bool { return r.sender == "" })
}

// inBubble runs f as a subtest in virtual time.
func inBubble(t *testing.T, name string, f func(*testing.T)) {
	t.Run(name, func(t *testing.T) { synctest.Test(t, f) })
}

func TestMailOutlastsAFailureThatBlocksItsBounce(t *testing.T) {
	for name, c := range map[string]struct {
		fault   rule
		warning string
		within  time.Duration
	}{
		"daily limit":          {refuse(atData, "550 5.4.5 Daily limit"), "rejecting all mail: 451 4.7.0 held after rejection: 550 5.4.5", time.Second},
		"limit without status": {refuse(atRcpt, "550 Limit exceeded"), "550 Limit exceeded", 16 * time.Minute},
		"deferring quota":      {refuse(atRcpt, "450 4.2.1 Peak limit"), "450 4.2.1 Peak limit", 16 * time.Minute},
		"outage":               {refuse(atConnect, hangUp), "connection refused", 16 * time.Minute},
		"expired password":     {refuse(atLogin, "535 5.7.8 Not accepted"), "535 5.7.8 Not accepted", time.Minute},
	} {
		for _, format := range []uint64{1, 2} {
			inBubble(t, fmt.Sprintf("%s/format %d", name, format), func(t *testing.T) {
				if testing.Short() && name != "daily limit" {
					t.Skip("simulates hours of retries")
				}
				r := startRelay(t, admintest.NewInFormat(t, format), directory.NextHop{}, allMembers...)
				r.commit(command.KindConfigure, command.Configure{Set: map[string]string{
					"message-expiration-timeout": "20m", "delay-notification-timeout": "5m",
				}})
				r.setRules(c.fault)
				messages := r.sendMany(5, shop)
				r.pass(c.within)
				r.wantWarning(c.warning)

				r.pass(time.Hour)
				r.wantFate(queued, messages...)
				r.wantWarning(c.warning)

				r.setRules()
				r.pass(4 * time.Hour)
				r.wantFate(delivered, messages...)
				r.wantWarning("")
				if n := len(r.find(shop, "")); n > 0 {
					t.Errorf("the provider got %d delay warnings", n)
				}
			})
		}
	}
}

func TestSenderWithAMailboxGetsItsBounceAtOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRelay(t)
		r.setRules(refuse(atData, "550 5.4.5 Daily limit"))
		r.wantFate(kept, r.send("anna@example.test"))
		if st := r.status(); st.Queue.Messages != 1 {
			t.Errorf("%d messages are queued, want only the bounce", st.Queue.Messages)
		}
	})
}

func TestMailWithoutABounceRouteOutlastsAMailboxServer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRelay(t)
		r.commit(command.KindConfigure, command.Configure{Set: map[string]string{"message-expiration-timeout": "10m"}})
		m := r.send("friend@far.test", fromOutside, to("anna@example.test"))
		r.pass(time.Hour)
		r.wantFate(returned, m)

		r.commit(command.KindDirectory, command.Directory{Remove: []command.ObjectName{{Kind: ops.Domain, Name: "*"}}})
		m = r.send("friend@far.test", fromOutside, to("anna@example.test"))
		r.pass(time.Hour)
		r.wantFate(queued, m)
	})
}

func TestBouncesGetThrough(t *testing.T) {
	for _, at := range []stage{"never", atMail, atRcpt, atData, atContent} {
		inBubble(t, "null sender refused at "+string(at), func(t *testing.T) {
			r := newRelay(t)
			r.setRules(refuseNullSender(at), unknownUsers, malformed)
			typo, bad := r.send(shop, to("typo@far.test")), r.send(shop, saying("MALFORMED"))
			rewritten := r.send(shop, to("typo@far.test"), func(s *mail.Submission) { s.Envelope.RewrittenFrom = "root@db1.test" })
			headersOnly := r.send(shop, to("typo@far.test"), func(s *mail.Submission) { s.Envelope.Return = mail.ReturnHeaders })
			r.pass(time.Second)

			r.wantFate(returned, typo, bad, rewritten, headersOnly)
			for m, want := range map[message]int{typo: 1, rewritten: 0, headersOnly: 0} {
				if got := len(r.find(shop, m.body)); got != want {
					t.Errorf("%d bounces have the text of %s, want %d", got, m.subject, want)
				}
			}
			r.wantWarning("")
		})
	}
}

func TestUnknownRecipientWithoutAStatusBouncesOnceOtherMailHasLeft(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRelay(t)
		r.setRules(refuseIf(atRcpt, "550 No", func(r request) bool { return r.recipient == "typo@far.test" }))
		alone := r.send(shop, to("typo@far.test"), through(admintest.M1))
		r.pass(time.Hour)
		r.wantFate(queued, alone)

		// The server may be refusing just that member.
		r.wantFate(returned, r.send(shop, to("typo@far.test", "bob@far.test"), through(admintest.M2)))
		r.pass(time.Hour)
		r.wantFate(queued, alone)

		r.send(shop, through(admintest.M1))
		r.pass(4 * time.Hour)
		r.wantFate(returned, alone)
	})
}

func TestOutsidersNeitherFillTheQueueNorRaiseWarnings(t *testing.T) {
	const victim = "victim@far.test"
	synctest.Test(t, func(t *testing.T) {
		r := newRelay(t)
		r.setRules(refuseNullSender(atMail), spamFilter)
		r.sendMany(20, victim, fromOutside, saying("SPAM"))
		forwarded := func(s *mail.Submission) { s.Trace.Forwarded.Address = "192.0.2.9" }
		r.send(victim, forwarded, saying("SPAM"))
		r.commit(command.KindDirectory, command.Directory{Groups: []directory.Group{{Address: "all@example.test", Members: []string{"a@far.test"}}}})
		r.sendMany(3, victim, withoutLogin, to("all@example.test"), saying("SPAM")) // through a gateway
		r.pass(time.Minute)
		if n := r.status().Queue.Messages; n > 0 || len(r.find(victim, "")) > 0 {
			t.Errorf("%d messages are queued, and %d were sent to the forged sender", n, len(r.find(victim, "")))
		}
		r.wantWarning("")

		r.setRules(spamFilter)
		if m := r.send(victim, fromOutside, saying("SPAM")); r.fateOf(m) != returned || len(r.find(victim, m.body)) > 0 {
			t.Errorf("want a bounce without the text, got %v", r.find(victim, ""))
		}
	})
}

func TestForwardedMailIsHeldWhileTheAccountIsBlocked(t *testing.T) {
	for reply, ownMessages := range map[string]int{"550 5.4.5 Daily limit": 0, "550 5.7.1 Account suspended": 3} {
		inBubble(t, reply, func(t *testing.T) {
			r := newRelay(t)
			r.setRules(refuse(atData, reply))
			r.sendMany(ownMessages, shop)
			forwarded := r.sendMany(3, "friend@far.test", fromOutside)
			r.setRules()
			r.pass(time.Hour)
			r.wantFate(delivered, forwarded...)
		})
	}
}

func TestBlockedAccountIsReportedWithOnlyForwardedMail(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRelay(t)
		r.setRules(refuse(atMail, "550 5.7.1 Account suspended"))
		r.sendMany(10, "friend@far.test", fromOutside)
		r.wantWarning("rejecting all mail")
		if n := r.status().Queue.Messages; n > 0 {
			t.Errorf("outsiders got %d messages held", n)
		}
	})
}

func TestHourlyLimitWithoutAStatusLosesNothing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRelay(t)
		sentByHour := map[time.Time]int{}
		r.setRules(refuseIf(atRcpt, "550 Hourly limit exceeded", func(request) bool {
			hour := time.Now().Truncate(time.Hour)
			sentByHour[hour]++
			return sentByHour[hour] > 10
		}))
		var messages []message
		for range 80 {
			messages = append(messages, r.send(shop))
			r.pass(3 * time.Minute)
		}
		r.pass(5 * day)
		checkRecovery(r, messages, nil)
	})
}

func TestBounceWithoutARouteIsReported(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRelay(t)
		r.commit(command.KindDirectory, command.Directory{
			Domains: []directory.Domain{{Name: "far.test", Kind: directory.Relay, NextHop: providerAddress}},
			Remove:  []command.ObjectName{{Kind: ops.Domain, Name: "*"}},
		})
		r.setRules(unknownUsers)
		r.send(shop, withoutLogin, to("typo@far.test"))
		r.wantWarning(unreturnedText)
	})
}

func TestSenderThatIsRejectedWithoutAStatusCountsAsTold(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRelay(t)
		r.setRules(refuseIf(atRcpt, "550 No", func(r request) bool { return r.recipient == "noreply@site.test" }), unknownUsers)
		r.send("noreply@site.test", to("typo@far.test"))
		r.sendMany(3, shop)
		r.pass(3 * day)
		r.wantWarning("")
	})
}

func TestNoMemberIsBlamedAfterAnOutage(t *testing.T) {
	for _, outage := range []time.Duration{2 * time.Minute, 3 * time.Hour} {
		inBubble(t, outage.String(), func(t *testing.T) {
			r := newRelay(t)
			r.setRules(refuse(atData, "550 5.4.5 Daily limit"))
			r.sendMany(12, shop)
			r.pass(outage)
			r.setRules()
			r.send(shop)
			r.pass(time.Minute)
			r.wantWarning("")
		})
	}
}

func TestUnreturnedMailIsKeptWhileTheStatusWarns(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRelay(t)
		r.commit(command.KindConfigure, command.Configure{Set: map[string]string{"safety-net-hold-time": "1h"}})
		refusedSender := refuseIf(atMail, "550 5.7.60 Not your address", func(r request) bool { return r.sender == scanner })
		r.setRules(refuseNullSender(atMail), refusedSender, unknownUsers)

		noBounce := func(s *mail.Submission) { s.Envelope.DSNParams = []mail.DSNParams{{Notify: mail.NotifyNever}} }
		told := []message{r.send("noreply@site.test", to("typo@far.test")), r.send(scanner, noBounce)}
		r.pass(time.Minute)
		m := r.send(scanner)
		r.pass(3 * day)
		r.wantFate(kept, m)
		r.wantWarning("")

		r.pass(2 * day)
		r.wantFate(kept, m)
		r.wantFate(lost, told...)
		r.wantWarning(unreturnedText + ": 1 recipient")
		if n := r.commit(command.KindPurge, command.Purge{IDs: []mail.ID{m.id}}).Count; n != 0 {
			t.Error("the message was purged")
		}

		r.commit(command.KindRollback, command.Rollback{By: "op"})
		r.pass(2 * time.Hour)
		r.wantFate(lost, m)
		r.wantWarning("")
	})
}

func TestOrdinaryFailuresRaiseNoWarning(t *testing.T) {
	for name, start := range map[string]func(*relay){
		"one bad message": func(r *relay) {
			r.setRules(spamFilter)
			r.send(shop, saying("SPAM"), to("a@far.test", "b@far.test", "c@far.test"))
		},
		"one full mailbox": func(r *relay) {
			r.setRules(fullMailbox)
			r.sendMany(12, shop, to("full@far.test"))
		},
		"one full mailbox that rejects": func(r *relay) {
			r.setRules(refuse(atRcpt, "552 5.2.2 mailbox full"))
			r.sendMany(12, shop, to("full@far.test"))
		},
		"greylisting": func(r *relay) {
			firstSeen := map[string]time.Time{"known@far.test": {}}
			r.setRules(refuseIf(atRcpt, "451 4.7.1 come back later", func(r request) bool {
				if _, ok := firstSeen[r.recipient]; !ok {
					firstSeen[r.recipient] = time.Now()
				}
				return time.Since(firstSeen[r.recipient]) < 5*time.Minute
			}))
			r.sendMany(12, shop)
			r.send(shop, to("known@far.test"))
		},
		"a suspension": func(r *relay) {
			r.setRules(refuse(atMail, "451 4.3.0 maintenance"))
			r.sendMany(12, shop)
			r.commit(command.KindQueue, command.QueueChange{Key: mail.EveryQueue, Suspend: true})
		},
	} {
		inBubble(t, name, func(t *testing.T) {
			r := newRelay(t)
			start(r)
			for range 60 {
				r.pass(30 * time.Second)
				r.wantWarning("")
			}
		})
	}
}

func TestOneBadMessageStillExpires(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRelay(t)
		r.commit(command.KindConfigure, command.Configure{Set: map[string]string{"message-expiration-timeout": "5h"}})
		r.setRules(spamFilter, fullMailbox)
		messages := []message{r.send(shop, saying("SPAM")), r.send(shop, to("full@far.test"))}
		r.pass(5*time.Hour + time.Minute)
		r.wantFate(returned, messages...)
	})
}

func TestOneFailingMemberIsReportedWithinAMinute(t *testing.T) {
	for _, reply := range []string{"550 5.7.1 Not on the allow list", "451 4.7.1 Not on the allow list"} {
		inBubble(t, reply, func(t *testing.T) {
			r := newRelay(t)
			r.setRules(refuseIf(atRcpt, reply, func(r request) bool { return r.member == admintest.M3 }))
			for range 12 {
				r.send(shop)
				r.pass(5 * time.Second)
			}
			r.wantWarning("m3: " + providerAddress + " is not accepting mail from this member")
			r.wantWarning(reply)

			r.setRules()
			r.send(shop, through(admintest.M3))
			r.wantWarning("")
		})
	}
}

func TestThrottlingCostsOneLoginPerMessage(t *testing.T) {
	for _, at := range []stage{atMail, atRcpt, atData, atContent} {
		inBubble(t, string(at), func(t *testing.T) {
			r := newRelay(t)
			r.setRules(refuseIf(at, "421 4.7.0 Try again later", func(r request) bool { return r.sender != shop }))
			var throttled []message
			for n := range 30 { // from one application
				throttled = append(throttled, r.send(fmt.Sprintf("bounce-%d@site.test", n)))
			}
			r.wantFate(delivered, r.send(shop))
			r.pass(5*time.Minute - 5*time.Second)
			if n := r.countLogins(); n != 31 {
				t.Errorf("%d logins for 31 messages", n)
			}

			r.setRules()
			r.pass(time.Minute)
			r.wantFate(delivered, throttled...)
		})
	}
}

func TestThrottlingOfSeveralSendersPausesTheNextHop(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := startRelay(t, admintest.New(t), directory.NextHop{}, admintest.M1)
		r.setRules(refuse(atMail, "421 4.7.0 Try again later"))
		var messages []message
		for range 15 {
			messages = append(messages, r.send(shop, withoutLogin), r.send(scanner, withoutLogin))
		}
		r.pass(30 * time.Second)
		if n := r.countLogins(); n != 2 {
			t.Errorf("%d logins, want one for each sender", n)
		}

		r.setRules()
		r.pass(5 * time.Minute)
		r.wantFate(delivered, messages...)
	})
}

func TestLargeMessageIsSplitForAProvider(t *testing.T) {
	for _, hop := range []directory.NextHop{{}, {Rate: "10/1s"}} {
		inBubble(t, "rate "+hop.Rate, func(t *testing.T) {
			r := startRelay(t, admintest.New(t), hop, admintest.M1)
			var recipients []string
			for n := range 60 {
				recipients = append(recipients, fmt.Sprintf("reader%d@far.test", n))
			}
			m := r.send(shop, to(recipients...))
			r.pass(time.Second)
			if i := slices.IndexFunc(recipients, func(to string) bool { return len(r.find(to, m.body)) != 1 }); i >= 0 {
				t.Errorf("%s didn't get exactly one copy", recipients[i])
			}
		})
	}
}

// The relay guide's rate for Microsoft 365 gives each member a turn every 7.2 seconds.
var limitedHop = directory.NextHop{Rate: "25/1m"}

func TestRetriesDoNotUseUpTheRate(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := startRelay(t, admintest.New(t), limitedHop, admintest.M1)
		refusedSender := refuseIf(atMail, "454 4.7.0 Not now", func(r request) bool { return r.sender == scanner })
		r.setRules(refusedSender)
		r.sendMany(200, scanner)
		r.pass(time.Hour)

		m := r.send(shop)
		r.pass(15 * time.Second)
		r.wantFate(delivered, m)

		// Another sender's retry doesn't wait behind the scanner's either.
		r.setRules(refuse(atMail, "454 4.7.0 Not now"))
		m = r.send(shop)
		r.pass(15 * time.Second)
		r.setRules(refusedSender)
		r.pass(time.Minute)
		r.wantFate(delivered, m)
	})
}

func TestRetriesDoNotStarveBehindNewMail(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := startRelay(t, admintest.New(t), limitedHop, admintest.M1)
		r.setRules(refuse(atMail, "454 4.7.0 Not now"))
		m := r.send(scanner)
		r.setRules()
		for range 30 { // faster than the rate
			r.send(shop)
			r.pass(3 * time.Second)
		}
		r.wantFate(delivered, m)

		r.sendMany(200, shop)
		r.pass(20 * time.Minute)
		r.wantWarning("")
	})
}
