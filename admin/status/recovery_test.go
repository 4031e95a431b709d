package status

import (
	"slices"
	"strings"
	"testing"

	"mailraft/admin/admintest"
	"mailraft/admin/api"
	"mailraft/fsm/command"
	"mailraft/fsm/tables"
	"mailraft/internal/mail"
)

func TestAdviceAroundARecovery(t *testing.T) {
	const requireTwo = "mailraft config set reject-message-on-shadow-failure=true"

	loseQuorum := func(b *admintest.Boundary) {
		b.Member.Leader = 0
		b.Unreachable = map[mail.MemberID]mail.Duration{admintest.M2: 75_000, admintest.M3: 75_000}
	}
	leaveOut := func(b *admintest.Boundary) {
		b.Reported = map[mail.MemberID]api.MemberReport{admintest.M1: {RolledBack: true}}
		b.Member.IsLeftOut = true
	}
	recoverAlone := func(b *admintest.Boundary) {
		b.SetVoters(1)
		b.Must(command.KindRecover, command.Recover{Generation: 2, Survivor: admintest.M1, LastIndex: 1000})
	}
	addWitness := func(b *admintest.Boundary) {
		token := command.TokenAdd{Role: tables.RoleMember, Witness: true, Until: b.Now + 1000_000}
		b.Must(command.KindToken, token)
		b.Must(command.KindMemberAdd, command.MemberAdd{Member: tables.Member{ID: 4, Name: "w2"}, Token: token.Hash})
	}
	addServer := func(b *admintest.Boundary) {
		token := command.TokenAdd{Hash: [32]byte{1}, Role: tables.RoleMember, Until: b.Now + 1000_000}
		b.Must(command.KindToken, token)
		b.Must(command.KindMemberAdd, command.MemberAdd{Member: tables.Member{ID: 5, Name: "m5"}, Token: token.Hash})
	}
	allowOneDisk := func(b *admintest.Boundary) {
		b.Must(command.KindConfigure, command.Configure{Set: map[string]string{"reject-message-on-shadow-failure": "false"}})
	}

	for _, tt := range []struct {
		name         string
		build        func(*testing.T) *admintest.Boundary
		events       []siteFault
		reason       string // substring of a problem, or "" if there must be none
		advice, none string // commands that must and must not be suggested
	}{
		{
			name: "a pair loses two hosts", build: admintest.NewSite, events: []siteFault{loseQuorum},
			reason: "no quorum", advice: "mailraft host recover --help", none: "mailraft boundary recover --help",
		}, {
			name: "a standalone cluster loses two hosts", build: admintest.New, events: []siteFault{loseQuorum},
			reason: "no quorum", advice: "mailraft boundary recover --help", none: "mailraft host recover --help",
		}, {
			name: "a lost host returns", build: admintest.NewSite, events: []siteFault{loseQuorum, leaveOut},
			reason: "m1 must rejoin", advice: "mailraft boundary token --replace m1", none: restartCommand,
		}, {
			name: "the survivor is alone", build: admintest.NewSite, events: []siteFault{recoverAlone, allowOneDisk},
			reason: "accepted on a single disk", advice: "mailraft boundary token --witness", none: requireTwo,
		}, {
			name: "the survivor has a witness", build: admintest.NewSite, events: []siteFault{recoverAlone, addWitness},
			reason: "min-voters", advice: "mailraft host replace NEW-ADDRESS", none: "mailraft boundary token --replace m2",
		}, {
			name: "the new server can't vote yet", build: admintest.NewSite, events: []siteFault{recoverAlone, addWitness, addServer},
			reason: "min-voters", none: "mailraft host replace NEW-ADDRESS",
		}, {
			name: "a pair is left accepting mail on one disk", build: admintest.NewSite, events: []siteFault{allowOneDisk},
			reason: "accepted on a single disk", advice: requireTwo,
		}, {
			name: "so is a recovered standalone cluster", build: admintest.New, events: []siteFault{recoverAlone, allowOneDisk},
			reason: "accepted on a single disk",
		}, {
			name: "a standalone cluster chooses that setting", build: admintest.New, events: []siteFault{allowOneDisk},
		},
	} {
		t.Run(tt.name, func(t *testing.T) {
			b := tt.build(t)
			for _, event := range tt.events {
				event(b)
			}

			st := currentStatus(t, b)
			if reasons := strings.Join(st.Reasons, "\n"); !strings.Contains(reasons, tt.reason) || tt.reason == "" && reasons != "" {
				t.Errorf("got problems %q, want %q", st.Reasons, tt.reason)
			}
			suggests := func(command string) bool {
				return slices.ContainsFunc(st.Actions, func(a api.Action) bool { return a.Command == command })
			}
			if tt.advice != "" && !suggests(tt.advice) || suggests(tt.none) {
				t.Errorf("got advice %+v, want %q and not %q", st.Actions, tt.advice, tt.none)
			}
		})
	}
}
