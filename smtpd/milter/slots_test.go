package milter

import (
	"testing"
	"testing/synctest"
	"time"

	"mailraft/internal/mail/reply"
)

// One client must not be able to monopolize a filter by opening many sessions.
func TestIdleSessionsLoseTheirSlot(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		fake := newFakeFilter(respondContinue)
		f := fake.filter(t, Config{MaxOpen: 2, ConnectTimeout: 5 * time.Second, WhenAway: Accept})
		one, two, three := beginSession(t.Context(), f), beginSession(t.Context(), f), beginSession(t.Context(), f)

		for _, s := range []*Session{one, two, one, three, one} { // three takes the slot of two
			if _, err := sendMessage(s, sampleMessage); err != nil {
				t.Fatal(err)
			}
			time.Sleep(time.Millisecond)
		}
		if n := f.State().Open; n != 2 {
			t.Errorf("%d connections are open, want 2", n)
		}
		if n := fake.opened.Load(); n != 3 {
			t.Errorf("%d connections were opened, want 3", n)
		}

		for _, s := range []*Session{one, two} { // both stay idle within a message
			if err := s.Mail(Sender{Helo: "c"}); err != nil {
				t.Fatal(err)
			}
		}
		begun := time.Now()
		if _, err := sendMessage(three, sampleMessage); replyCode(err) != reply.FilterBusy.Code {
			t.Errorf("a message was not refused while all slots were in use: %v", err)
		}
		if waited := time.Since(begun); waited != 5*time.Second {
			t.Errorf("the session waited %v for a slot, want 5s", waited)
		}
		if _, err := sendMessage(three, sampleMessage); err != nil {
			t.Errorf("no idle session has lost its slot: %v", err)
		}
		if waited := time.Since(begun); waited != maxIdle {
			t.Errorf("a session lost its slot after %v, want %v", waited, maxIdle)
		}
		state := f.State()
		if state.Unavailable || state.Verdicts["failed"] != 0 {
			t.Errorf("the busy filter is reported as away: %+v", state)
		}
		if n := state.Verdicts["busy"]; n != 1 {
			t.Errorf("%d messages were counted as busy, want 1", n)
		}

		lost := 0
		for _, s := range []*Session{one, two} {
			if err := s.Rcpt("a@b.example", nil); replyCode(err) == reply.FilterBusy.Code {
				lost++
			} else if err != nil {
				t.Error(err)
			}
		}
		if lost != 1 {
			t.Errorf("%d sessions have lost their slot, want 1", lost)
		}
		for _, s := range []*Session{one, two, three} {
			if _, err := sendMessage(s, sampleMessage); err != nil {
				t.Error(err)
			}
			s.Close()
		}
		synctest.Wait()
		if n := fake.open.Load(); n != 0 {
			t.Errorf("%d connections are still open", n)
		}
		if n := f.State().Open; n != 0 {
			t.Errorf("%d slots are still in use", n)
		}
	})
}

func TestWaitingSessionsGetFreeSlots(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		fake := newFakeFilter(func(cmd byte) []byte {
			if cmd == cmdEnd {
				time.Sleep(time.Second)
			}
			return []byte{rspContinue}
		})
		f := fake.filter(t, Config{MaxOpen: 3, ConnectTimeout: time.Minute})
		begun, done := time.Now(), make(chan error)
		for range 30 {
			go func() {
				s := beginSession(t.Context(), f)
				defer s.Close()
				_, err := sendMessage(s, sampleMessage)
				done <- err
			}()
		}
		for range 30 {
			if err := <-done; err != nil {
				t.Error(err)
			}
		}
		if took := time.Since(begun); took != 10*time.Second {
			t.Errorf("30 messages of one second took %v with 3 connections, want 10s", took)
		}
		synctest.Wait()
		if n := f.State().Open; n != 0 {
			t.Errorf("%d slots are still in use", n)
		}
	})
}
