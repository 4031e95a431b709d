package safetynet

import (
	"testing"
	"time"

	"mailraft/fsm/params"
	"mailraft/fsm/tables"
	"mailraft/internal/mail"
)

const (
	m1 mail.MemberID = iota + 1
	m2
	m3
)

var begin = mail.At(time.Date(2026, 3, 1, 12, 0, 0, 0, time.UTC))

// Each case starts with a message that m1 delivered and m2 shadowed. All
// members have its content.
func TestChooseSource(t *testing.T) {
	const timeout = time.Hour
	now := begin.Add(24 * time.Hour)
	longAgo, justNow := begin, now.Add(-time.Minute)

	for _, c := range []struct {
		name   string
		change func(m *tables.Message, r *tables.Request, primary, shadow, other *tables.Member)
		want   source
	}{
		{
			"primary server is up",
			func(*tables.Message, *tables.Request, *tables.Member, *tables.Member, *tables.Member) {},
			source{state: ready, member: m1},
		},
		{
			"primary server went down just now",
			func(_ *tables.Message, _ *tables.Request, primary, _, _ *tables.Member) {
				primary.Up, primary.Since = false, justNow
			},
			source{state: waitsForPrimary, member: m1},
		},
		{
			"primary server is down for longer than the timeout",
			func(_ *tables.Message, _ *tables.Request, primary, _, _ *tables.Member) {
				primary.Up, primary.Since = false, longAgo
			},
			source{state: ready, member: m2, onBehalfOf: m1},
		},
		{
			"an operator calls the primary server unresponsive",
			func(_ *tables.Message, r *tables.Request, _, _, _ *tables.Member) {
				r.Unresponsive = []mail.MemberID{m1}
			},
			source{state: ready, member: m2, onBehalfOf: m1},
		},
		{
			"primary server was removed with its Safety Net",
			func(m *tables.Message, _ *tables.Request, _, _, _ *tables.Member) { m.Primary, m.LostPrimary = m3, m1 },
			source{state: ready, member: m2, onBehalfOf: m1},
		},
		{
			"primary server lacks the content",
			func(m *tables.Message, _ *tables.Request, _, _, _ *tables.Member) {
				m.Holders = []mail.MemberID{m2, m3}
			},
			source{state: ready, member: m2},
		},
		{
			"the only member with the content is down",
			func(m *tables.Message, _ *tables.Request, _, _, other *tables.Member) {
				m.Holders = []mail.MemberID{m3}
				other.Up = false
			},
			source{state: waitsForContent, member: m3},
		},
		{
			"no member has the content, but one may still fetch it",
			func(m *tables.Message, _ *tables.Request, _, _, _ *tables.Member) { m.Holders = nil },
			source{state: waitsForContent, member: m1},
		},
		{
			"the content is lost",
			func(m *tables.Message, _ *tables.Request, _, _, _ *tables.Member) {
				m.Holders, m.ContentLost = nil, true
			},
			source{state: contentLost, onBehalfOf: m1},
		},
	} {
		t.Run(c.name, func(t *testing.T) {
			s := &tables.Settings{
				Params:  params.Params{UnresponsivePrimaryTimeout: timeout},
				Members: []tables.Member{{ID: m1, Up: true}, {ID: m2, Up: true}, {ID: m3, Up: true}},
			}
			m := &tables.Message{ID: mail.NewID(begin, 1, 0), Primary: m1, Shadow: m2, Holders: []mail.MemberID{m1, m2, m3}}
			r := &tables.Request{}
			c.change(m, r, &s.Members[0], &s.Members[1], &s.Members[2])

			d := decider{CachedSettings: s, request: r, now: now, awaitFetch: true}
			if got := d.chooseSource(m); got != c.want {
				t.Errorf("got %+v, want %+v", got, c.want)
			}
		})
	}
}
