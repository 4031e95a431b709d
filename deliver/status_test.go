package deliver

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"mailraft/internal/directory"
	"mailraft/internal/mail"
)

func TestDeadDomainIsToldFromBlockedPort(t *testing.T) {
	for name, c := range map[string]struct {
		change        func(*Job)
		replier       string // the server that replies for another domain afterward
		isDomainFault bool
	}{
		"new mail":                    {change: func(*Job) {}},
		"another domain responds":     {change: func(*Job) {}, replier: "mx.live.test", isDomainFault: true},
		"a bounce":                    {change: func(j *Job) { j.ReversePath = "" }, isDomainFault: true},
		"a retry, as after a restart": {change: func(j *Job) { j.Recipients[0].Attempts = 3 }, isDomainFault: true},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				w := newWorld()
				w.deliver = func(_ context.Context, a *Attempt) []RecipientResult {
					if a.Destination.Addr == "mx:dead.test" {
						return down(a)
					}
					// Without a server, this is a domain that DNS says doesn't exist.
					return []RecipientResult{{Reply: mail.Reply{Code: 550, Enhanced: "5.1.2"}, Remote: c.replier}}
				}
				byMX := func(j *Job) {
					j.Destination = Destination{Key: j.Destination.Key, Addr: directory.Addr(string(j.Destination.Key))}
				}
				d := w.start(t)
				w.add("mx:dead.test", 1, byMX, c.change)
				advance(time.Second)
				w.add("mx:other.test", 1, byMX)
				advance(time.Hour)

				if got := d.Destinations()[0]; got.Failures == 0 || got.IsDomainFault != c.isDomainFault {
					t.Errorf("got %+v", got)
				}
			})
		})
	}
}
