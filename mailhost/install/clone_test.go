package install

import (
	"errors"
	"os"
	"strings"
	"testing"

	"mailraft/internal/system"
	"mailraft/mailhost/hostconfig"
	"mailraft/mailhost/hosttest"
	"mailraft/member/config"
)

const queuedMessage = `{"queue_name": "deferred", "queue_id": "4C1B2DE52D"}` + "\n"

// joinError returns the error from a join that must fail without changing anything.
func (s *testServer) joinError(t *testing.T) string {
	t.Helper()
	err := s.expectNoChange(t, func() error { return Join(t.Context(), s.options) })
	if err == nil {
		t.Fatal("the join succeeded")
	}
	return err.Error()
}

func TestGoldenCloneOfSurvivor(t *testing.T) {
	for _, isRunning := range []bool{true, false} {
		s := newJoinedServer(t, "b")
		text, err := system.ReadFile(config.DefaultPath)
		s.Must(err)
		if !isRunning {
			s.options.Member = s.InstallPackage().Client
		}
		s.WriteFile(config.DefaultPath, strings.ReplaceAll(string(text), hosttest.Addr, hosttest.PeerAddr))
		for _, dir := range []string{"/var/lib/mailraft", "/var/lib/mailraft-host", "/var/lib/dovecot/mailraft", "/var/spool/postfix/mailraft"} {
			s.WriteFile(dir+"/state", "")
		}

		s.WriteFile(hostconfig.FirewallFile, "")
		s.WriteFile("/etc/mailraft/compare-paths", "")

		s.invited.IsReplacement, s.invited.Hostname = true, "host1.example.org"
		s.BusyPorts = []string{"8124"}
		s.Outputs["postqueue -j"] = queuedMessage
		s.Outputs["doveadm -f flow mailbox status -A messages INBOX"] = "anna@example.org INBOX messages=3\n"
		hosttest.Compare(t, "clone", s.joinError(t)+"\n")
	}
}

func TestJoinListsLeftoversOfPartlyCleanedClone(t *testing.T) {
	s := newTestServer(hosttest.New(t, hosttest.BaseSite))
	hostname, err := os.Hostname()
	s.Must(err)
	s.invited.TakenNames = strings.Split(hostname, ".")[:1]
	s.WriteFile("/var/lib/mailraft/identity/member.json", "{}")
	s.Outputs["postqueue -j"] = queuedMessage
	s.Outputs["postfix status"] = "exit status 1\n"

	// Starting Postfix has to come after moving the queue.
	text := s.joinError(t)
	rest := text
	for _, want := range []string{"hostnamectl", "must never run here", "sent twice", "Postfix service is not running"} {
		var found bool
		if _, rest, found = strings.Cut(rest, want); !found {
			t.Fatalf("%q is missing or out of order:\n%s", want, text)
		}
	}
}

func TestOwnQueueNeedsConfirmationOnlyOnce(t *testing.T) {
	s := newTestServer(hosttest.New(t, hosttest.BaseSite))
	s.Outputs["postqueue -j"] = queuedMessage
	s.options.Confirmations = []string{confirmMoreMail}
	if text := s.joinError(t); !strings.Contains(text, "--confirm more-mail,own-queue") {
		t.Errorf("the error doesn't suggest the --confirm values:\n%s", text)
	}

	s.options.Confirmations = []string{confirmOwnQueue}
	s.Must(Join(t.Context(), s.options))
	s.options.Confirmations = nil
	s.Must(Join(t.Context(), s.options))
}

func TestCloneIsNotActiveAfterAnInterruptedJoin(t *testing.T) {
	s := newTestServer(hosttest.New(t, hosttest.BaseSite))
	s.WriteFile(hostconfig.ActiveURLFile, "http://127.0.0.1:0/active/DB1/a\n")
	errInterrupted := errors.New("interrupted")
	s.options.CreateMember = func(MemberOptions) error { return errInterrupted }

	if err := Join(t.Context(), s.options); !errors.Is(err, errInterrupted) {
		t.Fatalf("got %v, want an interrupted join", err)
	}
	if _, err := hostconfig.IsActive(t.Context()); !errors.Is(err, hostconfig.ErrNotConnected) {
		t.Errorf("IsActive on the clone: got %v, want ErrNotConnected", err)
	}
}
