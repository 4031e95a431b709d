package install

import (
	"context"
	"fmt"
	"net"
	"os/exec"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"

	"mailraft/admin/api"
	"mailraft/fsm/tables"
	"mailraft/internal/system"
	"mailraft/mailhost/hosttest"
)

const recoverCommand = "/usr/bin/mailraft boundary recover --confirm mailraft"

// newSurvivor returns a passive server without a quorum. Of the other hosts'
// addresses, only those in answering accept connections.
func newSurvivor(t *testing.T, answering ...string) *testServer {
	s := newJoinedServer(t, "a")
	s.member.Status.Boundary.Name, s.member.Status.Member.Leader = "mailraft", 0
	s.member.Clients = []api.ClientInfo{{Name: "dovecot@host1"}, {Name: "dovecot@host2.example.org"}}
	s.options.Confirmations = []string{"mailraft"}
	s.Outputs[recoverCommand] = "the report\n"

	// hosttest restores both functions when the test ends.
	dial, run := system.DialWith, system.Run
	system.DialWith = func(d *net.Dialer, ctx context.Context, network, addr string) (net.Conn, error) {
		isLost := hostOf(addr) == hosttest.PeerAddr || hostOf(addr) == hosttest.WitnessAddr
		if isLost && !slices.Contains(answering, addr) {
			return nil, syscall.EHOSTUNREACH
		}
		return dial(d, ctx, network, addr)
	}
	system.Run = func(cmd *exec.Cmd) error {
		err := run(cmd)
		if err == nil && strings.Join(cmd.Args, " ") == recoverCommand {
			s.Changes = append(s.Changes, recoverCommand)
			s.markRecovered()
		}
		return err
	}
	return s
}

// markRecovered makes the local member the cluster's only one.
func (s *testServer) markRecovered() {
	st := &s.member.Status
	st.Members, st.Member.Leader = st.Members[:1], 1
	st.Boundary.Recovery, st.Boundary.Voters = &tables.Recovery{}, 1
	s.member.Former = []api.FormerMember{{Name: "host1"}, {Name: "host2"}, {Name: "host3"}} // host1 was replaced long ago
}

func TestRecoverRefusesBeforeStoppingAnything(t *testing.T) {
	setReplication := func(r api.Replication) func(*testServer) {
		return func(s *testServer) { s.member.Status.Databases[0].Copies[1].Replication = &r }
	}
	for _, tt := range []struct {
		name      string
		answering string
		prepare   func(*testServer)
		want      string
	}{
		{
			name: "quorum", answering: net.JoinHostPort(hosttest.WitnessAddr, "8025"),
			prepare: func(s *testServer) { s.member.Status.Member.Leader = 3 }, want: "has a quorum",
		},
		{name: "other member", answering: net.JoinHostPort(hosttest.PeerAddr, "8025"), want: "still responding"},
		{name: "other Dovecot", answering: net.JoinHostPort(hosttest.PeerAddr, "24"), want: "still responding"},
		{name: "other host service", answering: net.JoinHostPort(hosttest.PeerAddr, "12346"), want: "still responding"},
		{name: "witness", answering: net.JoinHostPort(hosttest.WitnessAddr, "8025"), want: "still responding"},
		{name: "left out", prepare: func(s *testServer) { s.member.Status.Member.IsLeftOut = true }, want: "already been recovered"},
		{name: "not confirmed", prepare: func(s *testServer) { s.options.Confirmations = nil }, want: "add --confirm mailraft"},
		{name: "unseeded", prepare: setReplication(api.Replication{Unseeded: true}), want: "--confirm mailraft,unseeded"},
		{name: "missing disk", prepare: setReplication(api.Replication{MayBeEmpty: true}), want: "--confirm mailraft,unseeded"},
		{name: "dry run", prepare: func(s *testServer) { s.options.IsDryRun = true }, want: "<nil>"},
	} {
		t.Run(tt.name, func(t *testing.T) {
			s := newSurvivor(t, tt.answering)
			if tt.prepare != nil {
				tt.prepare(s)
			}

			err := s.expectNoChange(t, func() error { return Recover(t.Context(), s.options) })
			if !strings.Contains(fmt.Sprint(err), tt.want) {
				t.Errorf("got %v, want %q", err, tt.want)
			}
		})
	}
}

func TestRecoverRightAfterTheHostsFailed(t *testing.T) {
	s := newSurvivor(t)
	s.member.Status.Member.Leader = 2
	notice := sync.OnceFunc(func() { s.member.Status.Member.Leader = 0 })
	dial := system.DialWith
	system.DialWith = func(d *net.Dialer, ctx context.Context, network, addr string) (net.Conn, error) {
		if hostOf(addr) == hosttest.WitnessAddr {
			notice()
		}
		return dial(d, ctx, network, addr)
	}

	if err := Recover(t.Context(), s.options); err != nil || !slices.Contains(s.Changes, recoverCommand) {
		t.Errorf("got %v after %q, want a recovery", err, s.Changes)
	}
}

func TestRecoverRestartsTheMemberAfterAFailure(t *testing.T) {
	s := newSurvivor(t)
	s.Outputs[recoverCommand] = "exit status 1\n"

	err := Recover(t.Context(), s.options)
	if want := []string{"systemctl stop mailraft", "systemctl start mailraft"}; err == nil || !slices.Equal(s.Changes, want) {
		t.Errorf("got %v after %q, want an error after %q", err, s.Changes, want)
	}
}

func TestRecoverRevokesCertificateOfRenamedServer(t *testing.T) {
	for databases, want := range map[int]bool{1: true, 2: false} { // a second database may belong to another pair
		s := newSurvivor(t)
		s.member.Clients = []api.ClientInfo{{Name: "anna@laptop"}, {Name: "dovecot@renamed"}}
		if databases == 2 {
			s.member.Status.Databases = append(s.member.Status.Databases, api.Database{Name: "DB2"})
		}

		s.Must(Recover(t.Context(), s.options))
		changes := strings.Join(s.Changes, "\n")
		if strings.Contains(changes, "dovecot@renamed/remove") != want || strings.Contains(changes, "anna@laptop") {
			t.Errorf("with %d databases, the changes are:\n%s", databases, changes)
		}
	}
}

func TestGoldenRecover(t *testing.T) {
	ctx, s := t.Context(), newSurvivor(t, net.JoinHostPort(hosttest.PeerAddr, "993")) // a replacement already has the address
	s.member.Status.Databases[0].Copies[1].Replication = &api.Replication{Unseeded: true}
	s.options.Confirmations = []string{"mailraft", confirmUnseeded}
	s.Must(Recover(ctx, s.options))
	all := "==== recover\n" + s.describeRun()

	s.member.AddDatabase("b")
	s.Must(Recover(ctx, s.options))
	all += "==== recover again\n" + s.describeRun()

	s.options.Confirmations = nil
	replace := func() error { return Replace(ctx, s.options, spareAddr) }
	all += fmt.Sprintf("==== replace without a witness\n%v\n", s.expectNoChange(t, replace))

	witness := api.MemberInfo{ID: 5, Name: "host5", Address: "192.0.2.15:8025", Witness: true}
	s.member.Status.Members = append(s.member.Status.Members, witness)
	s.Must(replace())
	hosttest.Compare(t, "recover", all+"==== replace\n"+s.describeRun())

	for line := range strings.Lines(s.describeSettings()) {
		if strings.Contains(line, hosttest.PeerAddr) || strings.Contains(line, hosttest.WitnessAddr) {
			t.Errorf("a lost host is still configured: %s", line)
		}
	}
}
