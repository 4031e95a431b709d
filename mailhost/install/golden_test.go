package install

import (
	"fmt"
	"io"
	"net"
	"os"
	"strings"
	"testing"
	"time"

	"mailraft/admin/api"
	"mailraft/internal/directory"
	"mailraft/internal/mail"
	"mailraft/internal/system"
	"mailraft/mailhost/doveadm"
	"mailraft/mailhost/dovecot"
	"mailraft/mailhost/hostconfig"
	"mailraft/mailhost/hosttest"
)

// These tests run complete commands against a fake host. The golden files for
// Dovecot and Postfix are in packages dovecot and postfix.

const spareAddr = "192.0.2.14"

// testServer is a fake host with the mailraft package installed.
type testServer struct {
	*hosttest.Host
	member  *hosttest.Member
	options Options
	screen  strings.Builder
	invited invitation // for joining as the second server
}

func newTestServer(h *hosttest.Host) *testServer {
	s := &testServer{Host: h, member: h.InstallPackage()}
	s.invited = invitation{
		Token: "token", MemberAddr: net.JoinHostPort(hosttest.PeerAddr, "8025"), BoundaryID: s.member.Status.Boundary.ID,
		SMTPPort: "2525", Database: "DB1",
		Servers: hostconfig.Servers{{Copy: "b", Addr: hosttest.Addr}, {Copy: "a", Addr: hosttest.PeerAddr}},
		Pairing: hostconfig.Pairing{Secret: "the secret of the pair", LMTPPort: 24, DoveadmPort: 12345, KeepDeletedDays: 7},
	}
	readToken := func() (string, error) { return s.invited.String(), nil }
	s.options = Options{Screen: &s.screen, Out: io.Discard, Member: s.member.Client, ReadToken: readToken}
	s.options.CreateMember = func(o MemberOptions) error {
		s.Changes = append(s.Changes, fmt.Sprintf("create the member %+v", o))
		s.member.Start(o.SMTPListen)
		return nil
	}
	return s
}

// newJoinedServer returns the server for copy b after it has joined the pair.
func newJoinedServer(t *testing.T, active string) *testServer {
	s := newTestServer(hosttest.New(t, hosttest.BaseSite))
	s.Must(Join(t.Context(), s.options))
	s.member.AddDatabase(active)
	s.describeRun()
	return s
}

// describeRun returns the output and changes since it was last called.
func (s *testServer) describeRun() string {
	defer s.screen.Reset()
	return "== screen\n" + s.screen.String() + s.DescribeChanges()
}

func (s *testServer) describeSettings() string { return s.DescribeFiles("/etc") + s.DescribePostfix() }

// expectNoChange runs a command, checks that it didn't modify the host or the
// cluster, and returns its error.
func (s *testServer) expectNoChange(t *testing.T, command func() error) error {
	t.Helper()
	before := s.describeSettings()
	err := command()
	if changed := hosttest.Diff(before, s.describeSettings()); changed != "" || len(s.Changes) > 0 {
		t.Errorf("want no changes, but the command returned %v, ran %q and changed:\n%s", err, s.Changes, changed)
	}
	return err
}

func TestGoldenInit(t *testing.T) {
	hosttest.CompareSites(t, "init", func(t *testing.T, h *hosttest.Host) (string, error) {
		s := newTestServer(h)
		err := Init(t.Context(), s.options, hosttest.PeerAddr)
		return s.describeRun() + s.DescribeFiles("/etc"), err
	})
}

func TestGoldenJoin(t *testing.T) {
	hosttest.CompareSites(t, "join", func(t *testing.T, h *hosttest.Host) (string, error) {
		s := newTestServer(h)
		first, err := dovecot.NewSetup(t.Context(), doveadm.Server{}) // the first server has the same settings
		s.Must(err)
		s.invited.Pairing.LMTPPort = first.LMTPPort

		err = Join(t.Context(), s.options)
		return s.describeRun() + s.DescribeFiles("/etc/mailraft"), err
	})
}

func TestGoldenLaterCommands(t *testing.T) {
	ctx, s := t.Context(), newJoinedServer(t, "b")
	var all string
	before := s.describeSettings()
	record := func(title string, err error) {
		t.Helper()
		s.Must(err)
		after := s.describeSettings()
		all += fmt.Sprintf("==== %s\n%s== changed settings\n%s\n", title, s.describeRun(), hosttest.Diff(before, after))
		before = after
	}

	s.WriteFile(hosttest.DovecotConfig, "!include_try local.conf\n")
	s.Postconf("-e", "virtual_transport=lmtp:unix:private/dovecot-lmtp")
	record("connect, after a panel has restored its settings", Connect(ctx, s.options))

	for _, name := range []string{hostconfig.FirewallFile, hostconfig.HAProxyFile, "/etc/dovecot/mailraft/mailraft.conf"} {
		s.WriteFile(name, "# of an older version\n")
	}
	record("reconfigure", Reconfigure(ctx, doveadm.Server{}, &s.screen))

	s.options.Allow = []string{"198.51.100.0/24"}
	record("firewall --allow", ConfigureFirewall(ctx, s.options))
	record("takeover-queue", TakeOverQueue(ctx, s.options))

	s.member.Status.Members[1].State = api.MemberDown
	record("replace", Replace(ctx, s.options, spareAddr))
	record("mirror off", SetMirror(ctx, s.options, false))
	hosttest.Compare(t, "later", all)
}

func TestGoldenDisconnect(t *testing.T) {
	original := hosttest.New(t, hosttest.BaseSite).DescribePostfix()
	s := newJoinedServer(t, "a")
	own := &s.member.Status.Databases[0].Copies[1]
	own.Replication, own.DataThrough = &api.Replication{}, mail.At(time.Now().Add(time.Hour))

	s.Must(Disconnect(t.Context(), s.options))
	if left := hosttest.Diff(original, s.DescribePostfix()); left != "" {
		t.Errorf("Disconnect left changes in Postfix:\n%s", left)
	}
	hosttest.Compare(t, "disconnect", s.describeRun()+s.DescribeFiles("/etc"))
}

func TestGoldenRejections(t *testing.T) {
	ctx, s := t.Context(), newTestServer(hosttest.New(t, hosttest.BaseSite))
	var all string
	refuse := func(title string, command func() error) {
		t.Helper()
		all += fmt.Sprintf("==== %s\n%v\n\n", title, s.expectNoChange(t, command))
	}
	join := func() error { return Join(ctx, s.options) }
	connect := func() error { return Connect(ctx, s.options) }

	refuse("connect before init", connect)
	refuse("init with a name", func() error { return Init(ctx, s.options, "mbx2") })
	refuse("init with the own address", func() error { return Init(ctx, s.options, hosttest.Addr) })

	s.Outputs["doveadm -f flow mailbox status -A messages INBOX"] = "anna@example.org INBOX messages=3\n"
	s.Outputs["doveadm -f flow fetch -A uid mailbox Expunged"] = "anna@example.org uid=1\n"
	refuse("join on the server with the mail", join)
	s.invited.Servers[0].Addr = spareAddr
	refuse("join on another host", join)

	s.MissingPrograms, s.BusyPorts = []string{"haproxy", "nft", "sievec"}, []string{"24", "8025"}
	s.Outputs["postfix status"] = "exit status 1\n"
	refuse("init on an unprepared host", func() error { return Init(ctx, s.options, hosttest.PeerAddr) })

	s = newJoinedServer(t, "a")
	refuse("init on an installed server", func() error { return Init(ctx, s.options, hosttest.PeerAddr) })
	refuse("replace the active server by the witness", func() error { return Replace(ctx, s.options, hosttest.WitnessAddr) })

	s.member.AddDatabase("b")
	refuse("disconnect the active server first", func() error { return Disconnect(ctx, s.options) })

	s.member.Status.Members[1].Address = net.JoinHostPort(spareAddr, "8025")
	s.member.Status.Databases[0].Copies[0].Addr = directory.Addr("lmtp://" + net.JoinHostPort(spareAddr, "24"))
	refuse("connect after the boundary has moved the other server", connect)
	hosttest.Compare(t, "refusals", all)
}

func TestSplitAtDeliveryKeepsOtherSettingsOfTheNextHops(t *testing.T) {
	s := newTestServer(hosttest.New(t, "iRedMail-prepared"))
	s.Must(Join(t.Context(), s.options))
	s.member.AddDatabase("b")
	s.member.NextHops = []api.NextHop{{Address: "lmtp://192.0.2.12:24", MaxRecipients: 10, MaxMessages: 7}}
	expectOrder := func(want string) {
		t.Helper()
		if changes := strings.Join(s.Changes, "\n"); !strings.Contains(changes, want) {
			t.Errorf("no request contains %s:\n%s", want, changes)
		}
	}

	s.Must(Connect(t.Context(), s.options))
	expectOrder(`{"address":"lmtp://192.0.2.12:24","recipients_max":1,"messages_max":7}`)

	// The stub doesn't apply requests, so the second one for the new address starts from the defaults.
	s.member.Status.Members[1].State = api.MemberDown
	s.Must(Replace(t.Context(), s.options, spareAddr))
	expectOrder(`{"address":"lmtp://192.0.2.14:24","recipients_max":10,"messages_max":7}`)
	expectOrder(`{"address":"lmtp://192.0.2.14:24","recipients_max":1}`)
}

func TestDryRunChangesNothing(t *testing.T) {
	s := newTestServer(hosttest.New(t, hosttest.BaseSite))
	s.options.IsDryRun = true
	s.Must(s.expectNoChange(t, func() error { return Init(t.Context(), s.options, hosttest.PeerAddr) }))
	s.Must(s.expectNoChange(t, func() error { return Join(t.Context(), s.options) }))

	s = newJoinedServer(t, "b")
	s.options.IsDryRun, s.options.Allow = true, []string{"198.51.100.1"}
	s.Must(s.expectNoChange(t, func() error { return Connect(t.Context(), s.options) }))
}

func TestPreflightNeedsNoPackage(t *testing.T) {
	s := &testServer{Host: hosttest.New(t, hosttest.BaseSite)}
	s.MissingPrograms = []string{"haproxy", "nft"}
	s.Outputs["systemctl show --value --property=MainPID mailraft"] = "0\n"
	preflight := func() error { return Preflight(t.Context(), Options{Screen: &s.screen, Out: io.Discard}) }
	s.Must(s.expectNoChange(t, preflight))

	s.BusyPorts = []string{"8125", "12346"}
	err := s.expectNoChange(t, preflight)
	for _, want := range []string{"port 8125 is in use", "the port after --doveadm-port"} {
		if !strings.Contains(fmt.Sprint(err), want) {
			t.Errorf("got %v, want %q", err, want)
		}
	}
}

func TestDiscardLeavesCurrentMailUnsent(t *testing.T) {
	s := newJoinedServer(t, "b")
	const set = hostconfig.StateDir + "/spool/copies/SPOOL/"
	for _, name := range []string{"4C1B2DE52D", ".current", ".failed"} {
		s.WriteFile(set+name, "")
	}
	failedAt := time.Now().Add(-20 * time.Minute)
	s.Must(os.Chtimes(system.Path(set+".current"), failedAt, failedAt))
	s.options.Confirmations = []string{confirmDiscard, confirmSendStale}

	s.Must(TakeOverQueue(t.Context(), s.options))
	for _, want := range []string{"Kept 1 message", "WILL BE SENT in about", holdCommand} {
		if !strings.Contains(s.screen.String(), want) {
			t.Errorf("output doesn't contain %q:\n%s", want, &s.screen)
		}
	}

	s.member.Status.Members[1].State = api.MemberDown
	if err := Replace(t.Context(), s.options, spareAddr); err == nil || !strings.Contains(err.Error(), "would send") {
		t.Errorf("replacing the server: %v", err)
	}
	if _, err := system.ReadFile(set + "4C1B2DE52D"); err != nil {
		t.Errorf("the message is no longer in the mirror: %v", err)
	}
}
