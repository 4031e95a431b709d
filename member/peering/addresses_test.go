package peering

import (
	"context"
	"errors"
	"net"
	"testing"

	"mailraft/cluster/pki"
	"mailraft/fsm/tables"
	"mailraft/internal/mail"
	"mailraft/member/datadir"

	"github.com/hashicorp/go-hclog"
)

type settingsFunc func() *tables.Settings

func (f settingsFunc) Settings() *tables.Settings { return f() }

// memberConn is a connection to the member with the given ID.
type memberConn struct {
	net.Conn
	id mail.MemberID
}

func (c memberConn) Peer() pki.Identity   { return pki.Identity{Member: c.id} }
func (c memberConn) RemoteAddr() net.Addr { return &net.TCPAddr{} }
func (c memberConn) Close() error         { return nil }

// newSwappedAddresses returns member 1's Addresses. The state lists member 1 at
// "a" and member 2 at "b", but they have since swapped addresses.
func newSwappedAddresses(t *testing.T) *Addresses {
	state := &tables.Settings{Members: []tables.Member{{ID: 1, Addr: "a"}, {ID: 2, Addr: "b"}}}
	dial := func(_ context.Context, addr, _ string) (net.Conn, error) {
		if id, ok := map[string]mail.MemberID{"a": 2, "b": 1}[addr]; ok {
			return memberConn{id: id}, nil
		}
		return nil, errors.New("connection refused")
	}
	t.Chdir(t.TempDir()) // for the address cache
	self := &datadir.Identity{ID: 1, Addr: "b"}
	return NewAddresses(self, settingsFunc(func() *tables.Settings { return state }), dial, nil, hclog.NewNullLogger())
}

func TestDialFindsPeerAtOwnFormerAddress(t *testing.T) {
	for _, addr := range []string{"a", "b"} {
		c, err := newSwappedAddresses(t).Dial(t.Context(), mail.MemberID(2).Contact(addr), "")
		if err != nil || identityOf(c).Member != 2 {
			t.Errorf("dialing member 2 at %s: got %v, %v", addr, c, err)
		}
	}
}

func TestAddressIsTakenUntilItsMemberAdvertisesAnother(t *testing.T) {
	a := newSwappedAddresses(t)
	for claim, want := range map[string]bool{"": true, "b": true, "a": false} {
		a.recordAdvertised(2, claim)
		if got := a.isTaken("b"); got != want {
			t.Errorf("member 2 advertised %q: isTaken = %t, want %t", claim, got, want)
		}
	}
}
