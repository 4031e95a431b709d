package postfix

import (
	"fmt"
	"slices"
	"testing"
)

func TestOnlyDeferredMailForMailboxesIsRetried(t *testing.T) {
	message := func(id, queue, address, reason string) string {
		const format = `{"queue_id": %q, "queue_name": %q, "recipients": [{"address": %q, "delay_reason": %q}]}` + "\n"
		return fmt.Sprintf(format, id, queue, address, reason)
	}
	listing := message("user", "deferred", "Anna+news@example.org", "") +
		message("alias", "deferred", "root@localhost", "connect to 192.0.2.12[192.0.2.12]:2525: Connection timed out") +
		message("held", "hold", "anna@example.org", "") +
		message("outgoing", "deferred", "friend@far.test", "connect to 127.0.0.1[127.0.0.1]:587: Connection refused")

	got := Settings{"recipient_delimiter": "+"}.listDeferredForMembers(listing, []string{"anna@example.org"}, "192.0.2.12")
	if want := []string{"user", "alias"}; !slices.Equal(got, want) {
		t.Errorf("got %q; want %q", got, want)
	}
}
