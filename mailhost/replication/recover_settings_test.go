package replication

import (
	"slices"
	"strings"
	"testing"

	"mailraft/mailhost/doveadm"
)

// The passive server has the user's active script, "rules", and lists another
// one, "site". The active mailbox has been wiped.
func TestRecoveryActivatesAScriptUnlessTheUserChoseAnother(t *testing.T) {
	const siteIsActive = `[{"script":"site","active":"ACTIVE"}]`
	for name, c := range map[string]struct {
		listed, text string // on the active server
		isDisabled   bool
		want         []string // arguments of each "sieve put"
	}{
		"no scripts":         {listed: "[]", want: []string{"-a -- rules", "-- site"}},
		"the default script": {listed: siteIsActive, text: "keep;", want: []string{"-a -- rules"}},
		"a rewritten script": {listed: siteIsActive, text: "stop;", want: []string{"-- rules"}},
		"a new script":       {listed: `[{"script":"new","active":"ACTIVE"}]`, text: "keep;", want: []string{"-- rules", "-- site"}},
		"Sieve is disabled":  {isDisabled: true},
	} {
		var got []string
		m := newMailbox(t, scriptedServers(func(s Side, command doveadm.Command) (string, error) {
			switch {
			case c.isDisabled:
				return "[]", &doveadm.Outcome{Failure: "Sieve is disabled for this user", ExitCode: doveadm.ExitNotFound}
			case command.Name == "sieve list":
				return [2]string{Local: c.listed, Peer: `[{"script":"rules","active":"ACTIVE"},{"script":"site"}]`}[s], nil
			case command.Name == "sieve get":
				return "sieve script:\n" + [2]string{Local: c.text, Peer: "keep;"}[s], nil
			}
			got = append(got, strings.Join(command.Args, " "))
			return "", nil
		}), checkpoint{})

		err := m.newJob(Request{Activation: 1, Active: Local, Meter: new(Meter)}).restoreScripts(t.Context(), true)
		if err != nil || !slices.Equal(got, c.want) {
			t.Errorf("%s: got %q and error %v, want %q", name, got, err, c.want)
		}
	}
}
