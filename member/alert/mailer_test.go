package alert

import (
	"context"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"

	"mailraft/admin/admintest"
	"mailraft/deliver"
	"mailraft/fsm/command"
	"mailraft/internal/directory"
	"mailraft/internal/mail"

	"github.com/emersion/go-msgauth/dkim"
)

// funcTransport accepts an attempt's only recipient if the function returns true.
type funcTransport func(context.Context) bool

func (accepts funcTransport) Deliver(ctx context.Context, _ *deliver.Attempt) []deliver.RecipientResult {
	if accepts(ctx) {
		return []deliver.RecipientResult{{Reply: mail.Reply{Code: 250}}}
	}
	return []deliver.RecipientResult{{Reply: mail.Reply{Code: 451}}}
}

func newTestMailer(b *admintest.Boundary, transport funcTransport) *Mailer {
	return &Mailer{
		State:      b,
		Transports: map[string]deliver.Transport{"lmtp": transport, "smtp": transport},
		SigningKey: func() (*dkim.SignOptions, error) { return nil, nil },
	}
}

// A reverted server would give the alert a UID that it has used before.
func TestAlertIsNotDeliveredToRevertedServer(t *testing.T) {
	b := admintest.New(t)
	b.ReportServer("a", admintest.HealthyServer())
	deliveries, isUnreported := 0, false
	m := newTestMailer(b, func(context.Context) bool { deliveries++; return true })
	m.IsReverted = func(id mail.MemberID) bool { return isUnreported && id == admintest.M1 }
	expect := func(when string, want int) {
		t.Helper()
		deliveries = 0
		_, err := m.Send(t.Context(), "ops@example.test", nil)
		if deliveries != want || (err == nil) != (want > 0) {
			t.Errorf("%s: %d deliveries (%v), want %d", when, deliveries, err, want)
		}
	}

	expect("before the revert", 1)
	isUnreported = true
	expect("before the report", 0)
	b.Must(command.KindRollback, command.Rollback{Member: admintest.M1, RevertID: 1, From: b.Now})
	isUnreported = false
	expect("after the report", 0)
}

func TestHungDestinationDoesNotHoldUpOthers(t *testing.T) {
	b := admintest.New(t)
	b.Must(command.KindDirectory, command.Directory{
		Domains: []directory.Domain{{Name: "pager.test", Kind: directory.Relay, NextHop: "smtp://127.0.0.1:25"}},
		Groups:  []directory.Group{{Address: "ops@example.test", Members: []string{"ann@example.test", "ann@pager.test"}}},
	})
	var attempts atomic.Int32
	m := newTestMailer(b, func(ctx context.Context) bool {
		if attempts.Add(1) == 1 {
			<-ctx.Done()
		}
		return ctx.Err() == nil
	})

	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), SendTimeout)
		defer cancel()
		if replies, err := m.Send(ctx, "ops@example.test", nil); !strings.Contains(replies, "250") || err == nil {
			t.Errorf("got replies %q and error %v, want one success and one failure", replies, err)
		}
	})
}

func TestAlertUsesFallback(t *testing.T) {
	const first, second = "smtp://first.test:25", "smtp://second.test:25"
	b := admintest.New(t)
	b.Must(command.KindNextHop, command.NextHops{Put: []directory.NextHop{{Address: first, Fallback: second}}})
	b.Must(command.KindDirectory, command.Directory{Domains: []directory.Domain{{Name: "*", Kind: directory.Relay, NextHop: first}}})
	m := newTestMailer(b, nil)
	m.Transports["smtp"] = hungHost(first)

	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), SendTimeout)
		defer cancel()
		if replies, err := m.Send(ctx, "ops@pager.test", nil); !strings.Contains(replies, second) || err != nil {
			t.Errorf("got replies %q and error %v, want one from %s", replies, err, second)
		}
	})
}

// hungHost is a transport that never gets a greeting from one address.
type hungHost string

func (addr hungHost) Deliver(ctx context.Context, a *deliver.Attempt) []deliver.RecipientResult {
	if a.Destination.Addr == directory.Addr(addr) {
		<-ctx.Done()
	}
	if ctx.Err() != nil {
		return []deliver.RecipientResult{{Reply: mail.Reply{Code: 451}, Down: true}}
	}
	return []deliver.RecipientResult{{Reply: mail.Reply{Code: 250}}}
}
