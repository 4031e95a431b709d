package install

import (
	"os"
	"slices"
	"strings"
	"testing"

	"mailraft/internal/system"
	"mailraft/mailhost/hostconfig"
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
