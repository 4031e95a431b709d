package peering

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"os"
	"slices"
	"sync"
	"time"

	"mailraft/cluster/port"
	"mailraft/fsm/tables"
	"mailraft/internal/files"
	"mailraft/internal/mail"
	"mailraft/member/datadir"

	"github.com/hashicorp/go-hclog"
)

// Addresses finds the other members, even after they have moved. The address in the replicated state comes first. But the
// state can only change with a quorum, and members that cannot find each other have none. So if a member does not answer
// there, these addresses are tried:
//
//  1. the one at which the member was reached last;
//  2. the one that the member has named in its greeting, the first message of each Raft connection;
//  3. the one that this member has left, because the two may have swapped their addresses;
//  4. those in the configuration file.
//
// Trying a wrong address does no harm, because the certificate shows which member answers.
type Addresses struct {
	id    *datadir.Identity
	state Settings
	dial  DialFunc
	peers []string // the configuration file lists these addresses
	log   hclog.Logger

	mu      sync.Mutex
	claims  map[mail.MemberID]string // the members have named these addresses in their greetings
	reached map[mail.MemberID]string // addresses at which members were reached last; also kept in a file
}

// Settings gives the members and the configuration of the boundary.
type Settings interface {
	Settings() *tables.Settings
}

// DialFunc connects to a cluster port. It is the method Dial of port.Port.
type DialFunc func(ctx context.Context, addr, protocol string) (net.Conn, error)

// NewAddresses returns the addresses that this member knows. peers are additional ones from the
// configuration file.
func NewAddresses(id *datadir.Identity, state Settings, dial DialFunc, peers []string, log hclog.Logger) *Addresses {
	return &Addresses{
		id:      id,
		state:   state,
		dial:    dial,
		peers:   peers,
		log:     log,
		claims:  map[mail.MemberID]string{},
		reached: readAddresses(id, log),
	}
}

// readAddresses returns the addresses at which the members were reached last. The file is a cache, so damage is ignored.
func readAddresses(id *datadir.Identity, log hclog.Logger) map[mail.MemberID]string {
	reached := map[mail.MemberID]string{}
	b, err := os.ReadFile(id.Path(datadir.FileAddresses))
	if err == nil {
		err = json.Unmarshal(b, &reached)
	}
	if err != nil && !errors.Is(err, os.ErrNotExist) {
		log.Warn("cannot read saved member addresses, will rediscover them", "error", err)
	}
	return reached
}

// attemptTime limits the attempt at one address if there are other addresses to try.
const attemptTime = 2 * time.Second

// Dial connects to a member, wherever it is now. A contact has the form ID@ADDRESS; see mail.MemberID.Contact.
// If contact is a plain address, any member may answer.
func (a *Addresses) Dial(ctx context.Context, contact, protocol string) (net.Conn, error) {
	id, addr := mail.SplitContact(contact)
	if id == 0 {
		return a.dial(ctx, addr, protocol)
	}

	others := a.others(id, addr)
	timeout := attemptTime
	if end, ok := ctx.Deadline(); ok {
		// An old address may not answer at all, so each address gets only its share of the time.
		timeout = min(timeout, time.Until(end)/time.Duration(len(others)+1))
	}

	// Try the given address first. If that fails, the first error is the one that is returned.
	first, cancel := ctx, context.CancelFunc(func() {})
	if len(others) > 0 {
		first, cancel = context.WithTimeout(ctx, timeout)
	}
	c, err := a.dialMember(first, addr, protocol, id)
	cancel()

	for _, other := range others {
		if err == nil || ctx.Err() != nil {
			break
		}

		attempt, cancel := context.WithTimeout(ctx, timeout)
		otherConn, otherErr := a.dialMember(attempt, other, protocol, id)
		cancel()
		if otherErr == nil {
			c, addr, err = otherConn, other, nil
		}
	}
	if err != nil {
		return nil, err
	}

	a.recordReached(id, addr, c.RemoteAddr().String())
	return c, nil
}

// Ping sends a TCP ping to a plain address, or to the IP address at which the member of a contact was reached last. So the
// pings of members do not depend on DNS.
func (a *Addresses) Ping(ctx context.Context, contact string) error {
	id, addr := mail.SplitContact(contact)
	a.mu.Lock()
	addr = cmp.Or(a.reached[id], addr)
	a.mu.Unlock()
	return port.Ping(ctx, addr)
}

// dialMember connects to addr, and returns an error if another member answers.
func (a *Addresses) dialMember(ctx context.Context, addr, protocol string, id mail.MemberID) (net.Conn, error) {
	c, err := a.dial(ctx, addr, protocol)
	if err != nil {
		return nil, err
	}
	if who := identityOf(c); who.Member != 0 && who.Member != id {
		c.Close()
		return nil, fmt.Errorf("found %s at %s, expected member %s", who.Name, addr, id)
	}
	return c, nil
}

// recorded returns the address of a member in the replicated state, or "".
func (a *Addresses) recorded(id mail.MemberID) string {
	if m := a.state.Settings().Member(id); m != nil {
		return m.Addr
	}
	return ""
}

// others returns the addresses to try if a member does not answer at addr. a.id is this member, and id is the one that it looks
// for. If this member has moved, the state may still have its former address, while a.id.Addr is the present one.
func (a *Addresses) others(id mail.MemberID, addr string) (list []string) {
	ownFormer := a.recorded(a.id.ID) // the two members may have swapped their addresses
	a.mu.Lock()
	defer a.mu.Unlock()
	for _, other := range append([]string{a.reached[id], a.claims[id], ownFormer}, a.peers...) {
		isCandidate := other != "" && other != addr && other != a.id.Addr
		if isCandidate && !slices.Contains(list, other) {
			list = append(list, other)
		}
	}
	return list
}

// learn records the address that a member has named itself.
func (a *Addresses) learn(id mail.MemberID, addr string) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.claims[id] = addr
}

// isTaken reports whether the state gives addr to another member that has not named a new address.
// The configuration of this member is probably wrong then.
func (a *Addresses) isTaken(addr string) bool {
	members := a.state.Settings().Members
	a.mu.Lock()
	defer a.mu.Unlock()
	for _, m := range members {
		hasMoved := a.claims[m.ID] != "" && a.claims[m.ID] != addr
		hasLeft := m.Retired != 0 || hasMoved
		isOtherMember := m.ID != a.id.ID
		if isOtherMember && m.Addr == addr && !hasLeft {
			return true
		}
	}
	return false
}

// recordReached records that a member was reached at addr. It stores remote, the IP address and port of the
// connection, so that the member can also be found while there is no DNS.
func (a *Addresses) recordReached(id mail.MemberID, addr, remote string) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.reached[id] == remote {
		return
	}

	if recorded := a.recorded(id); recorded != "" && addr != recorded {
		a.log.Info("member address changed", "member", id, "from", recorded, "to", addr)
	}
	a.reached[id] = remote

	b, err := json.Marshal(a.reached)
	if err == nil {
		err = files.WriteFile(a.id.Path(datadir.FileAddresses), b)
	}
	if err != nil {
		a.log.Warn("cannot save member addresses", "error", err)
	}
}

// Find looks for a member at an address that an operator has named. It returns an error if the
// member does not answer there.
func (a *Addresses) Find(ctx context.Context, id mail.MemberID, addr string) error {
	ctx, cancel := context.WithTimeout(ctx, surveyTime)
	defer cancel()
	c, err := a.dialMember(ctx, addr, port.Raft, id)
	if err != nil {
		return err
	}
	a.recordReached(id, addr, c.RemoteAddr().String())
	return c.Close()
}
