package fsm

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"mailraft/fsm/command"
	"mailraft/fsm/tables"
	"mailraft/internal/directory"
)

// recipientResults records the results of recipient verification.
//
//	recipients accept ADDRESS…
//	recipients refuse ADDRESS…
//	recipients forget ADDRESS…
func (s *script) recipientResults(a args) string {
	var c command.RecipientAnswers
	for _, address := range a.words[1:] {
		switch a.word(0) {
		case "accept":
			c.Answers = append(c.Answers, command.RecipientAnswer{Address: address})
		case "refuse":
			c.Answers = append(c.Answers, command.RecipientAnswer{Address: address, Rejection: "550 5.1.1 unknown"})
		case "forget":
			c.Flush = append(c.Flush, address)
		default:
			s.fail("unknown recipients operation %q", a.word(0))
		}
	}
	return s.apply(command.KindRecipients, c)
}

func (s *script) dumpKnownRecipients(v *tables.View, a args) (out string) {
	for r := range v.KnownRecipients(a.word(1), "") {
		out += fmt.Sprintf("%s since=%s accepted=%s", r.Address, clock(r.Since), clock(r.Accepted))
		if r.RejectedSince != 0 {
			out += fmt.Sprintf(" refused=%s repeated=%s (%s)", clock(r.RejectedSince), clock(r.LastRejected), r.Reply)
		}
		if r.Forgotten != 0 {
			out += " forgotten=" + clock(r.Forgotten)
		}
		out += "\n"
	}
	return out
}

// tabRecipient is the table of known recipients, which is private to package tables.
const tabRecipient = 'K'

func checkKnownRecipients(t tables.Tables, bad func(string, ...any)) {
	n := 0
	base := tables.Tab(tabRecipient)
	for k := range t.Scan(base.Str("").End(), base.End()) {
		n++
		if key := string(k[strings.IndexByte(string(k), 0)+1:]); !strings.Contains(key, "@") {
			bad("recipient %q has no domain", key)
		}
	}
	if got := t.RecipientTotals().Count; got != n {
		bad("%d recipients are cached, but the count is %d", n, got)
	}
}

func (w *world) recordRecipients() {
	var c command.RecipientAnswers
	for range w.rng.IntN(4) {
		a := command.RecipientAnswer{Address: fmt.Sprintf("r%d@example.test", w.rng.IntN(5))}
		if w.chance(2) {
			a.Rejection = "550 5.1.1 unknown"
		}
		c.Answers = append(c.Answers, a)
	}
	if w.chance(4) {
		c.Flush = []string{"r1@example.test"}
	}
	w.do(command.KindRecipients, c)
}

func TestNumberOfKnownRecipientsIsLimited(t *testing.T) {
	m := newMachine(t)
	m.boundary()
	accept := func(address string) int {
		return m.must(command.KindRecipients, command.RecipientAnswers{Answers: []command.RecipientAnswer{{Address: address}}}).Count
	}
	accept("first@example.test")
	// Only the number of other rows matters, so they don't have to exist.
	was := maxKnownRecipients
	maxKnownRecipients = 2
	defer func() { maxKnownRecipients = was }()
	if accept("second@example.test") != 1 || accept("third@example.test") != 0 || accept("first@example.test") != 1 {
		t.Error("want recipients to be recorded up to the limit, and not beyond it")
	}
}

func TestUnusedRecipientsExpire(t *testing.T) {
	m := newMachine(t)
	m.boundary()
	answers := func(addresses ...string) (c command.RecipientAnswers) {
		for _, a := range addresses {
			c.Answers = append(c.Answers, command.RecipientAnswer{Address: a})
		}
		return c
	}
	var many []string
	for i := range 2*recipientSweepSize + 10 {
		many = append(many, fmt.Sprintf("r%03d@example.test", i))
	}
	m.must(command.KindRecipients, answers(many...))
	m.now = m.now.Add(recipientTTL + time.Hour)
	m.heard = m.now
	for range 4 {
		m.must(command.KindRecipients, answers("used@example.test"))
		m.check()
	}
	v := m.f.View()
	defer v.Close()
	var left []directory.Recipient
	for r := range v.KnownRecipients("example.test", "") {
		left = append(left, r)
	}
	if len(left) != 1 || left[0].Address != "used@example.test" {
		t.Errorf("got %v, want only the recipient that has mail", left)
	}
}
