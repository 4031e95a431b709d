package leader

import (
	"context"
	"slices"
	"strings"
	"testing"
	"time"

	"mailraft/admin/admintest"
	"mailraft/admin/api"
	"mailraft/fsm/command"
	"mailraft/internal/mail"
	"mailraft/internal/mail/ops"
)

// reportUsers has the servers for copies a and b report in turn, five seconds
// apart. Each character is one report: s for served, f for failed, u for
// untried, or - for no report.
func reportUsers(b *admintest.Boundary, ofA, ofB string) {
	results := map[byte]api.UserService{'s': api.UsersServed, 'f': api.UsersFailed, 'u': api.UsersUntried}
	report := func(copy string, letter byte) {
		b.Pass(5 * time.Second)
		if users, isSent := results[letter]; isSent {
			b.ReportServer(copy, api.ServerReport{Users: users})
		}
	}
	for i := range len(ofA) {
		report("a", ofA[i])
		report("b", ofB[i])
	}
}

// servingCopy returns the copy that the leader would fail DB1 over to because
// the active copy can't serve users.
func servingCopy(b *admintest.Boundary) string {
	v := b.View()
	defer v.Close()
	d, _ := v.Database("DB1")
	return databaseOf(v, d, b.Now).ServingCopy
}

// failOver proposes an automatic activation of one of DB1's copies. It returns
// the rejection, or nil on success.
func failOver(b *admintest.Boundary, copy string) *mail.Reply {
	v := b.View()
	d, _ := v.Database("DB1")
	v.Close()
	c := command.Activate{Database: d.Name, Copy: copy, From: d.Active, Activation: d.Activation, Auto: true, Term: 1}
	answer, _ := b.Propose(context.Background(), command.KindActivate, c) // only fails without a quorum
	return answer.Rejected
}

func TestUserServiceFailoverRequiresProof(t *testing.T) {
	for _, tt := range []struct {
		name, ofA, ofB string
		isLeft         bool
	}{
		{name: "the active server fails for failover-after", ofA: "ffff", ofB: "ssss", isLeft: true},
		{name: "it fails for less", ofA: "sfff", ofB: "ssss"},
		{name: "it serves a user in between", ofA: "fffsfff", ofB: "sssssss"},
		{name: "it knows no user to try", ofA: "uuuuu", ofB: "sssss"},
		{name: "its reports have a gap", ofA: "ff-----ff", ofB: "sssssssss"},
		{name: "its reports have ended", ofA: "ffff-----", ofB: "sssssssss"},
		{name: "the passive server knows no user to try", ofA: "fffff", ofB: "uuuuu"},
		{name: "it has not reported since", ofA: "ffff", ofB: "s---"},
		{name: "a common user database fails", ofA: "fffff", ofB: "sffff"},
		{name: "a common user database returns", ofA: "ffffffff", ofB: "ffffffss"},
	} {
		t.Run(tt.name, func(t *testing.T) {
			b := admintest.NewSite(t)
			reportUsers(b, tt.ofA, tt.ofB)

			if got := servingCopy(b); (got == "b") != tt.isLeft {
				t.Errorf("the leader would activate %q", got)
			}
			if refusal := failOver(b, "b"); (refusal == nil) != tt.isLeft {
				t.Errorf("unexpected activation result: rejection = %v", refusal)
			}
		})
	}
}

func TestFindingsCauseNoFailover(t *testing.T) {
	b := admintest.NewSite(t)
	for range 10 {
		b.Pass(10 * time.Second)
		b.ReportServer("a", admintest.HealthyServer(api.FindingCertificateExpired, api.FindingProxyDown, api.FindingSelfTestFailed))
		b.ReportServer("b", admintest.HealthyServer())
	}
	if failOver(b, "b") == nil {
		t.Error("copy b was activated")
	}
}

func TestSwitchoverCausesNoFailover(t *testing.T) {
	b := admintest.NewSite(t)
	b.Must(command.KindDatabase, command.DatabaseChange{Op: ops.Switchover, Name: "DB1", Wait: mail.DurationOf(2 * time.Minute)})
	reportUsers(b, "ffffff", "ssssss")
	if failOver(b, "b") == nil {
		t.Error("copy b was activated")
	}
}

func TestUserServiceFailoverIsLimitedToOnceAnHour(t *testing.T) {
	b := admintest.NewSite(t)
	reportUsers(b, "ffff", "ssss")
	if refusal := failOver(b, "b"); refusal != nil {
		t.Fatal(refusal)
	}

	b.Pass(50 * time.Minute)
	reportUsers(b, "ssssss", "ffffff")
	if failOver(b, "a") == nil {
		t.Fatal("the database failed back within an hour")
	}

	b.Pass(10 * time.Minute)
	reportUsers(b, "ssssss", "ffffff")
	if refusal := failOver(b, "a"); refusal != nil {
		t.Errorf("after an hour: %v", refusal)
	}
}

func TestMailIsResubmittedWhenTheDiskOfTheActiveServerReturns(t *testing.T) {
	// Each character is one hourly report: m for a missing disk, a digit for a boot
	// ID, and - for neither.
	for _, tt := range []struct {
		name, copy, reports string
		wantHours           []int // the period that each request covers, excluding slack
	}{
		{name: "the disk stays", copy: "a", reports: "111"},
		{name: "it is still missing", copy: "a", reports: "1mm"},
		{name: "it returns", copy: "a", reports: "11mm22", wantHours: []int{3}},
		{name: "a boot may have mounted it late", copy: "a", reports: "1122", wantHours: []int{1}},
		{name: "the mail gets a disk of its own", copy: "a", reports: "--11"},
		{name: "it returns to the passive server", copy: "b", reports: "1mm2"},
	} {
		t.Run(tt.name, func(t *testing.T) {
			b := admintest.NewSite(t)
			for _, letter := range tt.reports {
				report := api.ServerReport{BootID: strings.Trim(string(letter), "-m")}
				if letter == 'm' {
					report.Findings = []api.Finding{{Kind: api.FindingDiskMissing}}
				}
				b.Pass(time.Hour)
				b.ReportServer(tt.copy, report)
			}

			v := b.View()
			defer v.Close()
			var hours []int
			for r := range v.OpenRequests() {
				hours = append(hours, int((r.End.Sub(r.Start) - v.Params().ReplicationSlack).Hours()))
			}
			if !slices.Equal(hours, tt.wantHours) {
				t.Errorf("the requests cover %v hours, want %v", hours, tt.wantHours)
			}
		})
	}
}

func TestServerThatMayBeEmptyIsNotActivated(t *testing.T) {
	withoutDisk := admintest.HealthyServer(api.FindingDiskMissing)
	withoutDisk.Users = api.UsersFailed

	for _, tt := range []struct {
		name                           string
		wasDead, isCopied, isActivated bool
		report                         *api.ServerReport
	}{
		{name: "only its service has stopped", isActivated: true},
		{name: "it returns without a report", wasDead: true},
		{name: "it returns and reports", wasDead: true, report: new(admintest.HealthyServer()), isActivated: true},
		{name: "the replication has compared it since", wasDead: true, isCopied: true, isActivated: true},
		{name: "it lacks its disk", report: &withoutDisk},
	} {
		t.Run(tt.name, func(t *testing.T) {
			b := admintest.NewSite(t)
			b.SetHealth("DB1", "b", !tt.wasDead)
			b.Pass(time.Hour)
			b.SetHealth("DB1", "b", true)
			if tt.report != nil {
				b.ReportServer("b", *tt.report)
			}
			if tt.isCopied {
				b.ReportReplication(command.DatabaseChange{})
			}

			b.SetHealth("DB1", "a", false)
			if refusal := failOver(b, "b"); (refusal == nil) != tt.isActivated {
				t.Errorf("unexpected activation result: rejection = %v", refusal)
			}
		})
	}
}
