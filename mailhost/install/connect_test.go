package install

import (
	"context"
	"os"
	"os/exec"
	"slices"
	"strings"
	"testing"

	"mailraft/internal/system"
	"mailraft/mailhost/hostconfig"
	"mailraft/mailhost/hosttest"
)

func TestFailedConnectRestoresHAProxyFile(t *testing.T) {
	const compileSieve = "sievec -o mail_plugins= -P sieve_extprograms -x +vnd.dovecot.execute +vnd.dovecot.pipe " +
		"/etc/dovecot/mailraft/mailraft.sieve"
	for _, tt := range []struct{ name, failingCommand, oldProxy string }{
		{name: "Dovecot rejects the first run", failingCommand: compileSieve},
		{name: "Dovecot rejects a rerun", failingCommand: compileSieve, oldProxy: "# old\n"},
		{name: "HAProxy cannot be enabled", failingCommand: "systemctl enable " + haproxyService},
		{name: "HAProxy cannot be enabled on a rerun", failingCommand: "systemctl enable " + haproxyService, oldProxy: "# old\n"},
	} {
		t.Run(tt.name, func(t *testing.T) {
			s := newJoinedServer(t, "b")
			s.Must(os.Remove(system.Path(hostconfig.HAProxyFile)))
			wasConnected := tt.oldProxy != ""
			if wasConnected {
				s.WriteFile(hostconfig.HAProxyFile, tt.oldProxy)
			}

			s.Outputs[tt.failingCommand] = "exit status 1\n"
			if err := Connect(t.Context(), s.options); err == nil {
				t.Fatal("connect succeeded")
			}
			got, _ := system.ReadFile(hostconfig.HAProxyFile)
			if string(got) != tt.oldProxy || hostconfig.IsConnected() != wasConnected {
				t.Errorf("HAProxy's file was not restored: got %.40q, want %q", got, tt.oldProxy)
			}

			restartsDovecot := func(command string) bool { return strings.HasPrefix(command, "systemctl restart dovecot") }
			if slices.ContainsFunc(s.Changes, restartsDovecot) {
				t.Errorf("Dovecot was restarted, although it never loaded the new configuration: %q", s.Changes)
			}
		})
	}
}

// After Ctrl-C, the rollback deletes HAProxy's configuration. It must also give
// the client ports back to Dovecot.
func TestInterruptedConnectReturnsThePortsToDovecot(t *testing.T) {
	s := newTestServer(hosttest.New(t, hosttest.BaseSite))
	ctx, interrupt := context.WithCancel(t.Context())
	defer interrupt()

	run := system.Run
	system.Run = func(cmd *exec.Cmd) error {
		if strings.Join(cmd.Args, " ") == "systemctl restart dovecot "+haproxyService {
			interrupt()
		}
		if ctx.Err() != nil { // let os/exec reject commands that use the canceled context
			cmd.Path, cmd.Err = "/bin/true", nil
			if err := cmd.Run(); err != nil {
				return err
			}
		}
		return run(cmd)
	}

	if err := Join(ctx, s.options); !slices.Contains(s.Changes, "systemctl restart dovecot") {
		t.Errorf("Dovecot wasn't restarted with its old ports: %v", err)
	}
}

func TestUnlistableVirtualMailboxesNeedConfirmation(t *testing.T) {
	s := newTestServer(hosttest.New(t, hosttest.BaseSite))
	s.Postconf("-e", "virtual_transport=virtual")
	s.Outputs["postmap -q - sqlite:/etc/postfix/users.cf"] = "exit status 1\n"
	if err := Join(t.Context(), s.options); err == nil || !strings.Contains(err.Error(), "--confirm "+confirmVirtualUsers) {
		t.Errorf("got %v, want a request to confirm", err)
	}

	s.options.Confirmations = []string{confirmVirtualUsers}
	s.Must(Join(t.Context(), s.options))
}

func TestLMTPMustFileByExtensionIfTheLDADid(t *testing.T) {
	s := newTestServer(hosttest.New(t, hosttest.BaseSite))
	s.Postconf("-M", "dovecot/unix=dovecot unix - n n - - pipe user=vmail argv=/usr/lib/dovecot/deliver -d ${recipient} -m ${extension}")
	s.Postconf("-e", "virtual_transport=dovecot")
	s.Postconf("-e", "recipient_delimiter=+")
	if err := Join(t.Context(), s.options); err == nil || !strings.Contains(err.Error(), "lmtp_save_to_detail_mailbox = yes") {
		t.Errorf("got %v, want a request to change Dovecot", err)
	}
}
