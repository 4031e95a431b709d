package queue_test

import (
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"mailraft/admin/admintest"
	"mailraft/fsm/command"
	"mailraft/internal/directory"
	"mailraft/internal/mail"
)

func TestEventsBehindDeadWebhook(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := startRelay(t, admintest.New(t), directory.NextHop{}, admintest.M1)
		r.deliverers[admintest.M1].Transports[directory.Webhook] = deadServer{}
		r.commit(command.KindConfigure, command.Configure{
			Set: map[string]string{"message-expiration-timeout": "30m", "delay-notification-timeout": "5m"}})
		r.commit(command.KindDirectory, command.Directory{
			Applications: []directory.Application{{Name: "app", Webhook: "app", WebhookSuccesses: true}}})
		fromApp := func(s *mail.Submission) { s.Trace.Application = "app" }
		wantQueued := func(want ...string) {
			t.Helper()
			v := r.state.View()
			defer v.Close()

			var actions []string
			for m := range v.Active(admintest.M1) {
				if m.IsEvent() {
					r.lock.Lock()
					_, rest, _ := strings.Cut(string(r.contents[m.Content.ID]), `"action":"`)
					r.lock.Unlock()
					action, _, _ := strings.Cut(rest, `"`)
					actions = append(actions, action)
				}
			}
			if slices.Sort(actions); !slices.Equal(actions, want) {
				t.Errorf("after %s: got the events %q, want %q", time.Since(r.began), actions, want)
			}
		}

		r.setRules(unknownUsers)
		r.send(shop, fromApp, to("typo@far.test"))
		r.send(shop, fromApp)
		r.send("" /* sender */, fromApp)
		r.send(shop, fromApp, func(s *mail.Submission) { s.Envelope.DSNParams = []mail.DSNParams{{Notify: mail.NotifyNever}} })
		r.pass(time.Minute)
		wantQueued("failed", "relayed")

		// A delay warning would have to go through the provider, but an event doesn't.
		r.setRules(refuse(atConnect, hangUp))
		r.send(shop, fromApp)
		r.pass(10 * time.Minute)
		wantQueued("delayed", "failed", "relayed")

		r.setRules()
		r.pass(3 * time.Hour)
		wantQueued("failed")
		if emailed := r.find(shop, ""); len(emailed) > 0 {
			t.Errorf("the sender also got mail: %+v", emailed)
		}
	})
}
