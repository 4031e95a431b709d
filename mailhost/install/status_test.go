package install

import (
	"os"
	"slices"
	"strings"
	"testing"

	"mailraft/admin/api"
	"mailraft/internal/system"
	"mailraft/mailhost/doveadm"
	"mailraft/mailhost/dovecot"
	"mailraft/mailhost/hostconfig"
	"mailraft/mailhost/hosttest"
	"mailraft/mailhost/postfix"
	"mailraft/member/boundary"
	"mailraft/member/config"
)

const showActiveState = "systemctl show --property=ActiveState --value "

// settle gives a server that has just joined the state that the stubs don't
// keep track of: running services, and the cluster's settings.
func (s *testServer) settle() {
	s.member.AddDatabase("b")
	s.member.Parameters = []api.Parameter{{Value: postfix.BounceHop}}
	for _, c := range s.member.Status.Databases[0].Copies {
		s.member.NextHops = append(s.member.NextHops, api.NextHop{Address: c.Addr, MaxRecipients: 1})
	}
	for _, unit := range []string{"dovecot", haproxyService, firewallService, hostconfig.Service} {
		s.Outputs[showActiveState+unit] = "active\n"
	}
	s.describeRun()
}

// runForJSON runs a command with JSON output, and returns its only result.
func runForJSON[T any](t *testing.T, s *testServer, command func(Options) error) T {
	t.Helper()
	var results []T
	o := s.options
	o.PrintJSON = func(result any) error {
		results = append(results, result.(T))
		return nil
	}
	if err := command(o); err != nil || len(results) != 1 {
		t.Fatalf("got error %v, results %+v; want one result", err, results)
	}
	return results[0]
}

func (s *testServer) connectForJSON(t *testing.T) result {
	t.Helper()
	return runForJSON[result](t, s, func(o Options) error { return Connect(t.Context(), o) })
}

func TestRepeatedConnectChangesNothing(t *testing.T) {
	for _, site := range []string{hosttest.BaseSite, "iRedMail-prepared"} {
		t.Run(site, func(t *testing.T) {
			s := newTestServer(hosttest.New(t, site))
			first, err := dovecot.NewSetup(t.Context(), doveadm.Server{})
			s.Must(err)
			s.invited.Pairing.LMTPPort = first.LMTPPort
			s.Must(Join(t.Context(), s.options))
			s.settle()

			var details strings.Builder
			s.options.Out = &details
			for _, s.options.IsDryRun = range []bool{true, false} {
				s.Must(s.expectNoChange(t, func() error { return Connect(t.Context(), s.options) }))
				if got := s.connectForJSON(t); got != (result{DryRun: s.options.IsDryRun}) || details.Len() > 0 {
					t.Errorf("got %+v, with these steps:\n%s", got, &details)
				}
			}
			if !strings.Contains(s.screen.String(), "nothing to change") {
				t.Errorf("got this output:\n%s", &s.screen)
			}
		})
	}
}

func TestRepeatedConnectRepairs(t *testing.T) {
	const failure = "exit status 1\n"
	for name, damage := range map[string]func(*testing.T, *testServer){
		"main.cf":          func(_ *testing.T, s *testServer) { s.Postconf("-e", "virtual_transport=mailraft:[192.0.2.11]:2525") },
		"master.cf":        func(_ *testing.T, s *testServer) { s.Postconf("-M", "mailraft/unix=mailraft unix - - n - - smtp") },
		"Dovecot":          func(_ *testing.T, s *testServer) { s.WriteFile(hosttest.DovecotConfig, "!include_try local.conf\n") },
		"HAProxy":          func(_ *testing.T, s *testServer) { s.WriteFile(hostconfig.HAProxyFile, "# old\n") },
		"firewall":         func(_ *testing.T, s *testServer) { s.WriteFile(hostconfig.FirewallFile, "# old\n") },
		"active URL":       func(_ *testing.T, s *testServer) { s.Must(system.RemoveAll(hostconfig.ActiveURLFile)) },
		"parameter":        func(_ *testing.T, s *testServer) { s.member.Parameters = nil },
		"moved witness":    func(_ *testing.T, s *testServer) { s.member.Status.Members[2].Address = "192.0.2.14:8025" },
		"stopped service":  func(_ *testing.T, s *testServer) { s.Outputs[showActiveState+hostconfig.Service] = "inactive\n" },
		"disabled service": func(_ *testing.T, s *testServer) { s.Outputs["systemctl is-enabled "+haproxyService] = failure },
		"member": func(_ *testing.T, s *testServer) {
			draft, err := config.LoadDraft(system.Path(config.DefaultPath))
			s.Must(err)
			s.Must(draft.SetList("smtp.relay-networks", nil))
			s.Must(draft.Save())
		},
		"finding": func(_ *testing.T, s *testServer) {
			report := api.ServerReport{Findings: []api.Finding{{Kind: api.FindingProxyMisrouting}}}
			s.member.Status.Servers = []api.Server{{Database: "DB1", Copy: "b", ServerReport: report}}
		},
		"files written but not loaded": func(t *testing.T, s *testServer) {
			s.Postconf("-MX", "mailraft/unix")
			s.Outputs["systemctl restart postfix"] = failure
			if Connect(t.Context(), s.options) == nil {
				t.Fatal("connect succeeded")
			}
			delete(s.Outputs, "systemctl restart postfix")
		},
	} {
		t.Run(name, func(t *testing.T) {
			s := newJoinedServer(t, "b")
			s.settle()
			damage(t, s)
			if got := s.connectForJSON(t); !got.Changed || !slices.Contains(s.Changes, "systemctl restart postfix") {
				t.Errorf("got %+v after running %q", got, s.Changes)
			}
		})
	}
}

func TestRepeatedConnectNoticesRevokedCertificate(t *testing.T) {
	s := newJoinedServer(t, "b")
	s.settle()
	s.Must(hostconfig.WriteSync(doveadm.Server{}, &hostconfig.Sync{IdentityDir: SyncIdentityDir}))
	s.member.Clients = []api.ClientInfo{{Serial: s.saveReplicationCertificate("dovecot@host1")}}

	s.options.IsDryRun = true
	before := s.connectForJSON(t)
	s.member.Clients = nil
	if after := s.connectForJSON(t); before.Changed || !after.Changed {
		t.Errorf("got %+v with a valid certificate, and %+v with a revoked one", before, after)
	}
}

func TestDryRunListsOnlyPendingPostfixSettings(t *testing.T) {
	s := newJoinedServer(t, "b")
	s.Postconf("-MX", "mailraft/unix")
	var details strings.Builder
	s.options.IsDryRun, s.options.Out = true, &details
	s.Must(Connect(t.Context(), s.options))
	if text := details.String(); strings.Count(text, "Postfix:") != 1 || !strings.Contains(text, "mailraft/unix") {
		t.Errorf("got these steps:\n%s", text)
	}
}

// createIdentity writes the member's identity, which the stub doesn't.
func (s *testServer) createIdentity(isWitness bool, starts uint64) (boundaryID string) {
	c := config.Config{Name: "host1"}
	s.Must(c.SMTP.Complete())
	f, err := boundary.NewFounder(c)
	s.Must(err)
	f.Identity.Witness, f.Identity.Starts = isWitness, starts
	s.Must(f.Identity.Create(system.Path("/var/lib/mailraft"), f.Files))
	return f.Identity.Boundary
}

func TestStages(t *testing.T) {
	var s *testServer
	expect := func(want stage) hostStatus {
		t.Helper()
		got := runForJSON[hostStatus](t, s, func(o Options) error { return PrintStatus(t.Context(), o) })
		if got.Stage != want || stageDescriptions[want] == "" {
			t.Errorf("got %+v, want stage %s and a description", got, want)
		}
		return got
	}

	s = newTestServer(hosttest.New(t, hosttest.BaseSite))
	expect(stageNew)
	s.createIdentity(true, 0 /* starts */)
	expect(stageJoining)

	s = newTestServer(hosttest.New(t, hosttest.BaseSite))
	s.createIdentity(true, 1 /* starts */)
	expect(stageWitness)
	s.WriteFile(config.DefaultPath, "dir = \"/var/lib/mailraft\"\n") // no listen settings
	expect(stageWitness)

	s = newTestServer(hosttest.New(t, hosttest.BaseSite))
	s.createIdentity(false, 1 /* starts */)
	expect(stageMember)
	s.Must(Init(t.Context(), s.options, hosttest.PeerAddr))
	expect(stageInitialized)

	s = newTestServer(hosttest.New(t, hosttest.BaseSite))
	s.options.CreateMember = func(o MemberOptions) error {
		s.member.Start(o.SMTPListen)
		return os.ErrDeadlineExceeded
	}
	_ = Join(t.Context(), s.options)
	expect(stageJoining)

	id := s.createIdentity(false, 1 /* starts */)
	s.Outputs["systemctl restart postfix"] = "exit status 1\n"
	_ = Connect(t.Context(), s.options)
	expect(stageConnecting)

	delete(s.Outputs, "systemctl restart postfix")
	s.Must(Connect(t.Context(), s.options))
	want := hostStatus{Stage: stageConnected, Member: "host1", BoundaryID: id, Database: "DB1", Copy: "b", Peer: hosttest.PeerAddr}
	if got := expect(stageConnected); got != want {
		t.Errorf("got %+v, want %+v", got, want)
	}
}

func TestTokensAreOnlyInJSON(t *testing.T) {
	s := newTestServer(hosttest.New(t, hosttest.BaseSite))
	parse := func(token string) invitation {
		t.Helper()
		if strings.Contains(s.screen.String(), invitationPrefix) {
			t.Errorf("a token is on the screen:\n%s", &s.screen)
		}
		invited, err := parseInvitation(token)
		s.Must(err)
		return invited
	}

	got := runForJSON[result](t, s, func(o Options) error { return Init(t.Context(), o, hosttest.PeerAddr) })
	if parse(got.ServerToken).Pairing.Secret == "" || parse(got.WitnessToken).Pairing.Secret != "" {
		t.Errorf("only the server's token should have the secret: %+v", got)
	}

	s = newJoinedServer(t, "b")
	s.member.Status.Members[1].State = api.MemberDown
	got = runForJSON[result](t, s, func(o Options) error { return Replace(t.Context(), o, spareAddr) })
	if !parse(got.ServerToken).IsReplacement || got.WitnessToken != "" {
		t.Errorf("got %+v, want only a token for the replacement", got)
	}
}
