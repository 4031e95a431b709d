package deliver

import (
	"testing"

	"mailraft/internal/mail"
)

// A request for bounced mail skips unknown recipients, so mistaking a blocked
// account for one would leave the mail unsent.
func TestOnlyAddressFailuresCountAsUnknownRecipients(t *testing.T) {
	for _, tt := range []struct {
		name, status                     string
		code                             int
		rejectsAll, rejectsMessage, held bool
		want                             bool
	}{
		{name: "unknown user", code: 550, status: "5.1.1", want: true},
		{name: "disabled mailbox", code: 550, status: "5.2.1", want: true},
		{name: "no status", code: 550, want: true},
		{name: "unknown user at a blocked account", code: 550, status: "5.1.1", rejectsAll: true, want: true},
		{name: "no status at a blocked account", code: 550, rejectsAll: true},
		{name: "disabled account", code: 550, status: "5.2.1", rejectsAll: true},
		{name: "held until it expired", code: 550, held: true},
		{name: "unknown sender", code: 550, status: "5.1.1", rejectsMessage: true},
		{name: "policy", code: 554, status: "5.7.1"},
		{name: "Google's daily limit", code: 550, status: "5.4.5"},
		{name: "Microsoft's daily limit", code: 550, status: "5.1.90"},
		{name: "full mailbox", code: 552, status: "5.2.2"},
		{name: "deferred until it expired", code: 450, status: "4.1.1"},
	} {
		reply := mail.Reply{Code: tt.code, Enhanced: tt.status}
		j := &Job{Outlook: Outlook{RejectsAll: tt.rejectsAll, HasWorked: true}}
		res := RecipientResult{Reply: reply, Rejection: reply, Remote: "out.test", RejectsMessage: tt.rejectsMessage, held: tt.held}
		if got := rejectsAddress(j, res); got != tt.want {
			t.Errorf("%s: got %v, want %v", tt.name, got, tt.want)
		}
	}
}
