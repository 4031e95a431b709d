package admin

import (
	"strings"
	"testing"

	"mailraft/admin/admintest"
	"mailraft/admin/api"
	"mailraft/fsm"
	"mailraft/fsm/command"
	"mailraft/internal/mail"
)

// The leader only switches to a new format while every member is responding, so
// it would be wrong to report success while one isn't.
func TestUpgradeIsNotFinishedWhileMemberIsUnresponsive(t *testing.T) {
	b := admintest.New(t)
	b.Must(command.KindUseFormat, command.UseFormat{Format: fsm.Format + 1, At: b.Now + 1_000_000})
	c := newClient(t, b)
	finish := func() error {
		return c.Post(t.Context(), "/v1/upgrade/finish", nil, api.ChangeRequest{}, new(api.Change))
	}

	b.Reported = map[mail.MemberID]api.MemberReport{admintest.M2: {}}
	if err := finish(); err == nil || !strings.Contains(err.Error(), "m3 is not responding") {
		t.Errorf("without m3: %v", err)
	}
	b.Reported[admintest.M3] = api.MemberReport{}
	if err := finish(); err != nil {
		t.Errorf("with all members: %v", err)
	}
}

func TestFinishingTheUpgradeAsksToReimportRecipients(t *testing.T) {
	b := admintest.NewInFormat(t, 1)
	b.Must(command.KindUseFormat, command.UseFormat{Format: 2, At: b.Now + 1_000_000})
	b.Reported = map[mail.MemberID]api.MemberReport{admintest.M2: {}, admintest.M3: {}}
	c := newClient(t, b)
	warnings := func() string {
		return strings.Join(post[api.Change](t, c, "/v1/upgrade/finish", nil, api.ChangeRequest{DryRun: true}).Warnings, "\n")
	}
	if got := warnings(); got != "" {
		t.Errorf("without a forwarding: %s", got)
	}

	b.Must(command.KindDirectory, command.Directory{
		Domains: []api.Domain{{Name: "f.test", Kind: api.Relay, NextHop: "smtp://hop.test:25", ListedOnly: true}},
		Groups:  []api.AddressGroup{{Address: "anna@f.test", Members: []string{"bob@f.test"}}},
	})
	if got := warnings(); !strings.Contains(got, "import each recipient list again") {
		t.Errorf("with a forwarding: %q", got)
	}
}
