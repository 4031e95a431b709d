package deliver

import (
	"cmp"
	"slices"
	"strings"
	"time"

	"mailraft/internal/mail"
)

// Providers lock an account that keeps pushing after being told to slow down.
// This file backs off when a smart host says so after the login. It doesn't open
// the circuit, since the reply may only concern one sender.

const (
	throttledRetryDelay = 5 * time.Minute // for a message whose result was Throttled
	throttlePause       = time.Minute     // for the whole next hop, once that has happened to two senders
)

// throttling holds a smart host's Throttled results since it last accepted mail.
type throttling struct {
	sender      string // login or address for the latest one, unless that caused a pause
	pausedUntil mail.Time
}

// IsConnectionLimit reports whether r means that a server has too many of our
// connections, although it accepted this one. Microsoft 365 only says so once
// it has received the message.
func IsConnectionLimit(r mail.Reply) bool { return r.Code == 432 && r.Enhanced == "4.3.2" }

// recordThrottling slows down deliveries if j's results ask for that. c.running
// must no longer include j.
func (c *circuit) recordThrottling(j *Job, results []RecipientResult, now mail.Time) {
	has := func(matches func(RecipientResult) bool) bool { return slices.ContainsFunc(results, matches) }
	// One application may use a different address for each message.
	sender := strings.ToLower(cmp.Or(j.Trace.User, mail.WithoutDetail(j.ReversePath)))

	switch t := &c.throttling; {
	case has(func(res RecipientResult) bool { return IsConnectionLimit(res.Reply) }):
		c.recordBusy(now)
	case has(func(res RecipientResult) bool { return res.Reply.Code/100 == 2 }):
		t.sender = ""
	// Outsiders can make up any number of senders.
	case !has(func(res RecipientResult) bool { return res.Throttled }) || !j.IsOwn || j.NullSender:
	case t.sender == "" || t.sender == sender:
		t.sender = sender
	default:
		*t = throttling{pausedUntil: now.Add(throttlePause)}
		c.concurrency = 1
	}
}
