package install

import (
	"fmt"
	"net"
	"slices"
	"strings"
	"testing"

	"mailraft/admin/api"
	"mailraft/internal/directory"
	"mailraft/mailhost/doveadm"
	"mailraft/mailhost/hostconfig"
	"mailraft/mailhost/hosttest"
)

func TestConfirmedMoveUpdatesReplicationAndTrustedNetworks(t *testing.T) {
	s := newJoinedServer(t, "b")
	s.Must(hostconfig.WriteSync(doveadm.Server{}, &hostconfig.Sync{
		Peer:    net.JoinHostPort(hosttest.PeerAddr, "12345"),
		Members: []string{net.JoinHostPort(hosttest.Addr, "8025"), net.JoinHostPort(hosttest.PeerAddr, "8025")},
	}))

	s.confirmPeerMove(t)

	for line := range strings.Lines(s.describeSettings()) {
		if strings.Contains(line, hosttest.PeerAddr) {
			t.Errorf("the old address is still configured: %s", line)
		}
	}
}

func TestConfirmedMoveKeepsASeparateReplicationAddress(t *testing.T) {
	const dedicatedLink = "198.51.100.2:12345"
	s := newJoinedServer(t, "b")
	s.Must(hostconfig.WriteSync(doveadm.Server{}, &hostconfig.Sync{Peer: dedicatedLink}))

	s.confirmPeerMove(t)

	if settings, err := hostconfig.ReadSync(doveadm.Server{}); err != nil || settings.Peer != dedicatedLink {
		t.Errorf("replication settings = %+v, %v; want peer %s", settings, err, dedicatedLink)
	}
}

func TestConfirmedMoveKeepsNextHopSettings(t *testing.T) {
	s := newJoinedServer(t, "b")
	s.member.NextHops = []api.NextHop{{Address: directory.Addr("lmtp://" + net.JoinHostPort(hosttest.PeerAddr, "24")), MaxRecipients: 77}}

	s.confirmPeerMove(t)

	isCopy := func(change string) bool { return strings.Contains(change, spareAddr) && strings.Contains(change, "77") }
	if !slices.ContainsFunc(s.Changes, isCopy) {
		t.Errorf("the settings weren't copied to the new address:\n%s", strings.Join(s.Changes, "\n"))
	}
}

func TestMoveToAPublicAddressNeedsConfirmation(t *testing.T) {
	const public = "1.2.3.4"
	s := newJoinedServer(t, "b")
	s.movePeer(public)

	err := s.expectNoChange(t, func() error { return Connect(t.Context(), s.options) })
	if want := "--confirm " + hosttest.Addr + "," + public + "," + confirmPlainText; !strings.Contains(fmt.Sprint(err), want) {
		t.Errorf("got %v, want an error that suggests %s", err, want)
	}

	s.options.Confirmations = append(s.options.Confirmations, confirmPlainText)
	s.Must(Connect(t.Context(), s.options))
}

func TestMoveCannotBeConfirmedBeforeTheCopyHasMoved(t *testing.T) {
	s := newJoinedServer(t, "b")
	s.movePeer(spareAddr)
	s.member.AddDatabase("b") // restores the copy's old address

	err := s.expectNoChange(t, func() error { return Connect(t.Context(), s.options) })
	if want := "database copy set"; !strings.Contains(fmt.Sprint(err), want) {
		t.Errorf("got %v, want an error that suggests %s", err, want)
	}
}

// movePeer makes the cluster report that the other server is at addr, and sets
// the matching --confirm value.
func (s *testServer) movePeer(addr string) {
	s.member.Status.Members[1].Address = net.JoinHostPort(addr, "8025")
	s.member.Status.Databases[0].Copies[0].Addr = directory.Addr("lmtp://" + net.JoinHostPort(addr, "24"))
	s.options.Confirmations = []string{hosttest.Addr, addr}
}

func (s *testServer) confirmPeerMove(t *testing.T) {
	s.movePeer(spareAddr)
	s.Must(Connect(t.Context(), s.options))
}
