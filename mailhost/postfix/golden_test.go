package postfix

import (
	"errors"
	"fmt"
	"strings"
	"testing"

	"mailraft/mailhost/hosttest"
)

var recordedListeners = []string{"24", "/var/spool/postfix/private/dovecot-lmtp"}

func listRecordedUsers(h *hosttest.Host) []string { return strings.Fields(h.Outputs["doveadm user *"]) }

func TestGoldenPlans(t *testing.T) {
	hosttest.CompareSites(t, "plans", func(t *testing.T, h *hosttest.Host) (string, error) {
		ctx, users, before := t.Context(), listRecordedUsers(h), h.DescribePostfix()
		ways, err := DetectRoutes(ctx, users, recordedListeners)
		if err := errors.Join(err, CheckBouncePort(ctx)); err != nil {
			return "", err
		}
		if CheckConnected(ctx, ways.Originals, users, recordedListeners) == nil {
			t.Error("CheckConnected succeeded before Connect")
		}

		h.Must(ways.Connect(ctx, ways.Plan(ways.Originals, members)))
		h.Must(CheckConnected(ctx, ways.Originals, users, recordedListeners))
		lifetime, err := ReadQueueLifetime(ctx)
		h.Must(err)

		result := fmt.Sprintf("lifetime: %v\nfilter: %q\nsamples for LMTP: %q\n", lifetime, ways.Filter, ways.SampleRecipients)
		for line := range strings.Lines(hosttest.Diff(before, h.DescribePostfix())) {
			if !strings.HasPrefix(line, "-") { // the recording has the old values
				result += line[len("+ "):]
			}
		}

		h.Must(errors.Join(Disconnect(ctx, ways.Originals), RemoveBounceListener(ctx)))
		if left := hosttest.Diff(before, h.DescribePostfix()); left != "" {
			t.Errorf("Disconnect left changes behind:\n%s", left)
		}
		return result, nil
	})
}

func TestGoldenRejections(t *testing.T) {
	var all string
	for _, c := range []struct{ site, flag, setting string }{
		{hosttest.BaseSite, "-e", "inet_protocols=ipv6"},
		{"Debian", "-e", "mailbox_command=spamc -e /usr/lib/dovecot/dovecot-lda"},
		{"Mail-in-a-Box", "-e", "relay_transport=lmtp:[127.0.0.1]:10025"},
		{"iRedMail", "-M", "dovecot/unix=dovecot unix - n n - - pipe argv=spamc -e /usr/lib/dovecot/deliver"},
	} {
		h := hosttest.New(t, c.site)
		h.Postconf(c.flag, c.setting)
		_, err := DetectRoutes(t.Context(), listRecordedUsers(h), recordedListeners)
		all += fmt.Sprintf("==== %s with %s\n%v\n", c.site, c.setting, errors.Join(err, CheckBouncePort(t.Context())))
	}
	hosttest.Compare(t, "refusals", all)
}
