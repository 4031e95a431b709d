package frontend

import (
	"strings"
	"testing"
	"time"

	"mailraft/internal/mail"
	"mailraft/internal/mail/reply"
	"mailraft/smtpd/handover"
)

func TestFirstRecipientDecidesOnBoundary(t *testing.T) {
	tb := newTestbed(t, 2, 1)
	c := tb.greet()
	for _, step := range []struct{ command, reply string }{
		{"MAIL FROM:<a@b.example>", "250"},
		{"RCPT TO:<nobody@b2.example>", "550 5.1.1"},
		{"RCPT TO:<x@c.example>", "550 5.7.1"},
		{"RCPT TO:<bob@b2.example>", "250"},
		{"RCPT TO:<bob@b1.example>", textOf(reply.OtherBoundary)},
		{"RCPT TO:<no@b1.example>", "550"},
		{"RCPT TO:<eve@b2.example>", "250"},
		{"DATA", "354"},
	} {
		expect(t, c.send(step.command+"\r\n", 1), step.reply)
	}
	expect(t, c.send(dottedMessage, 1), "250")
	if to := strings.Join(tb.boundaries[1].takeOne(t).env.Recipients, " "); to != "bob@b2.example eve@b2.example" {
		t.Errorf("the message has the recipients %q", to)
	}
	if n := len(tb.boundaries[0].takeMessages()); n != 0 {
		t.Errorf("the other boundary has got %d messages", n)
	}
}

func TestMovedRecipientIsLookedUpAgain(t *testing.T) {
	tb := newTestbed(t, 2, 1)
	c := tb.greet()
	c.sendMessage()
	tb.boundaries[0].takeOne(t)
	one, two := tb.boundaries[0], tb.boundaries[1]
	one.set(func() { one.domain = "b2.example" })
	two.set(func() { two.domain = "b1.example" })
	c.sendMessage()
	tb.boundaries[1].takeOne(t)
}

func TestRecipientIsNotRejectedWhileBoundaryIsUnavailable(t *testing.T) {
	tb := newTestbed(t, 2, 1)
	c := tb.greet()
	m := tb.members["b1m1"]
	m.set(func() { m.refusal = mail.Replyf(421, "4.3.2", "no quorum") })
	tb.waitUntil("the refusal is known", func() bool { return tb.firstMember().checkReady(time.Now()) != nil })
	expect(t, c.send("MAIL FROM:<a@b.example>\r\n", 1), "250")
	expect(t, c.send("RCPT TO:<who@c.example>\r\n", 1), textOf(reply.BoundaryUnavailable))
	expect(t, c.send("RCPT TO:<who@b2.example>\r\n", 1), "250")
	expect(t, c.send("RCPT TO:<amy@b1.example>\r\n", 1), textOf(reply.BoundaryUnavailable))
}

// A client that may relay could send all mail through the first boundary. Mail for the
// domains of another boundary must go there anyway.
func TestOwnerOfDomainComesBeforeRelay(t *testing.T) {
	tb := newTestbed(t, 2, 1)
	lookUp := func(to string) string {
		t.Helper()
		a, err := mail.ParseAddress(to)
		if err != nil {
			t.Fatal(err)
		}
		r := tb.frontend.lookUp(t.Context(), handover.Client{Relay: true}, a, nil, false)
		if r.boundary != nil {
			return r.boundary.cfg.Name
		}
		return r.refusal().String()
	}
	for to, want := range map[string]string{
		"bob@b1.example":    "b1",
		"eve@b2.example":    "b2",
		"nobody@b2.example": "550 5.1.1 no mailbox of this name",
		"x@far.example":     "b1",
	} {
		if got := lookUp(to); got != want {
			t.Errorf("%s: got %s, want %s", to, got, want)
		}
	}

	tb.frontend.boundaries[1].sortedMembers()[0].remove()
	if got := lookUp("x@far.example"); got != "b1" {
		t.Errorf("outgoing mail waits for an unavailable boundary: %s", got)
	}
	if got := lookUp("nobody@b1.example"); got != textOf(reply.BoundaryUnavailable) {
		t.Errorf("a recipient was rejected without asking all boundaries: %s", got)
	}
}

func TestLookupDoesNotWaitForLaterBoundaries(t *testing.T) {
	tb := newTestbed(t, 2, 1)
	m := tb.members["b2m1"]
	m.set(func() { m.hangs = true })
	bob := mail.Address{Local: "bob", Domain: "b1.example"}
	r := tb.frontend.lookUp(t.Context(), handover.Client{}, bob, nil, false)
	if r.boundary != tb.frontend.boundaries[0] {
		t.Errorf("found %+v", r)
	}
	if n := len(r.verdicts); n != 1 {
		t.Errorf("waited for %d boundaries, want 1", n)
	}

	m.set(func() { m.hangs = false })
	r = tb.frontend.lookUp(t.Context(), handover.Client{}, bob, nil, true)
	if r.boundary != tb.frontend.boundaries[0] {
		t.Errorf("found %+v", r)
	}
	if n := len(r.verdicts); n != 2 {
		t.Errorf("%d boundaries have answered, want all 2", n)
	}
}
