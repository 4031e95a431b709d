package install

import (
	"io"
	"slices"
	"strings"
	"testing"

	"mailraft/admin/api"
	"mailraft/mailhost/dovecot"
	"mailraft/mailhost/hostconfig"
	"mailraft/mailhost/hosttest"
)

func TestRepeatedAddDatabaseMarksTheNewCopyEmpty(t *testing.T) {
	for name, c := range map[string]struct {
		existing []api.Database
		want     bool
	}{
		"first run":                  {want: true},
		"interrupted before marking": {existing: []api.Database{{Name: "DB1", Active: "a"}}, want: true},
		"already reported on":        {existing: []api.Database{{Name: "DB1", Active: "a", Reported: 1}}},
		"the other copy is active":   {existing: []api.Database{{Name: "DB1", Active: "b"}}},
	} {
		t.Run(name, func(t *testing.T) {
			server := hosttest.New(t, hosttest.BaseSite)
			member := server.InstallPackage()
			member.Start("127.0.0.1:25")
			h := &host{Out: io.Discard, Member: member.Client, ctx: t.Context(), dovecot: new(dovecot.Setup)}
			h.status.Databases = c.existing
			h.saved.Database = "DB1"
			h.saved.Servers = hostconfig.Servers{{Copy: "a", Addr: hosttest.Addr}, {Copy: "b", Addr: hosttest.PeerAddr}}

			if err := h.addDatabase(); err != nil {
				t.Fatal(err)
			}
			isReport := func(change string) bool { return strings.HasPrefix(change, "POST /v1/databases/DB1/report ") }
			if got := slices.ContainsFunc(server.Changes, isReport); got != c.want {
				t.Errorf("marked empty: %t, want %t", got, c.want)
			}
		})
	}
}
