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

// Addresses connects to other members by ID, even if their addresses have
// changed. It's safe for concurrent use.
//
// Callers supply the address to try first, normally the one in the replicated
// state. However, updating the state takes a quorum, which members can't form
// if they can't find each other. If a member doesn't respond there, we fall
// back to:
//
//  1. the address where we last reached it;
//  2. the address it advertised in its greeting (see [Greeter]);
//  3. our own former address, in case the two of us have swapped;
//  4. the peers listed in the configuration file.
//
// Trying the wrong address is harmless, because the peer's certificate
// identifies it.
type Addresses struct {
	identity        *datadir.Identity
	state           Settings
	dialAddr        DialFunc
	configuredPeers []string
	log             hclog.Logger

	mu         sync.Mutex
	advertised map[mail.MemberID]string // address in each member's last greeting
	reached    map[mail.MemberID]string // where each member was last reached; persisted to disk
}

// Settings provides the cluster's current membership and configuration.
type Settings interface {
	Settings() *tables.Settings
}

// DialFunc connects to the cluster port at addr. It's implemented by port.Port.Dial.
type DialFunc func(ctx context.Context, addr, protocol string) (net.Conn, error)

// NewAddresses returns an Addresses initialized from the cache in id's data
// directory. peers lists fallback addresses from the configuration file.
func NewAddresses(id *datadir.Identity, state Settings, dial DialFunc, peers []string, log hclog.Logger) *Addresses {
	return &Addresses{
		identity:        id,
		state:           state,
		dialAddr:        dial,
		configuredPeers: peers,
		log:             log,
		advertised:      map[mail.MemberID]string{},
		reached:         readAddresses(id, log),
	}
}

// readAddresses loads the address where each member was last reached. The file
// is only a cache, so errors are logged and otherwise ignored.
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

// attemptTimeout is the dial timeout per address when there's more than one to try.
const attemptTimeout = 2 * time.Second

// Dial connects to the member named by contact, which has the form ID@ADDRESS
// (see mail.MemberID.Contact). It tries the fallback addresses if necessary,
// and returns the first error if they all fail. If contact is a plain address,
// Dial tries only that address and accepts any member.
func (a *Addresses) Dial(ctx context.Context, contact, protocol string) (net.Conn, error) {
	id, addr := mail.SplitContact(contact)
	if id == 0 {
		return a.dialAddr(ctx, addr, protocol)
	}

	fallbacks := a.fallbacks(id, addr)
	timeout := attemptTimeout
	if deadline, ok := ctx.Deadline(); ok {
		// A stale address may never respond, so don't let it use up the whole deadline.
		timeout = min(timeout, time.Until(deadline)/time.Duration(len(fallbacks)+1))
	}

	// The first attempt only needs its own timeout if there are fallbacks.
	firstCtx, cancel := ctx, context.CancelFunc(func() {})
	if len(fallbacks) > 0 {
		firstCtx, cancel = context.WithTimeout(ctx, timeout)
	}
	c, err := a.dialMember(firstCtx, addr, protocol, id)
	cancel()

	for _, other := range fallbacks {
		if err == nil || ctx.Err() != nil {
			break
		}

		attemptCtx, cancel := context.WithTimeout(ctx, timeout)
		otherConn, otherErr := a.dialMember(attemptCtx, other, protocol, id)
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

// Ping checks that a TCP connection can be opened to the member named by
// contact, or to contact itself if it's a plain address. It tries just one
// address and doesn't check who answers. If we've reached the member before, it
// uses that IP address instead of the one in contact, so that it doesn't depend
// on DNS.
func (a *Addresses) Ping(ctx context.Context, contact string) error {
	id, addr := mail.SplitContact(contact)
	a.mu.Lock()
	addr = cmp.Or(a.reached[id], addr)
	a.mu.Unlock()
	return port.Ping(ctx, addr)
}

// dialMember connects to addr, and fails if the peer's certificate names a
// member other than id. The check is skipped if the connection has no
// certificate, which never happens with port.Port.Dial.
func (a *Addresses) dialMember(ctx context.Context, addr, protocol string, id mail.MemberID) (net.Conn, error) {
	c, err := a.dialAddr(ctx, addr, protocol)
	if err != nil {
		return nil, err
	}
	if who := identityOf(c); who.Member != 0 && who.Member != id {
		c.Close()
		return nil, fmt.Errorf("found %s at %s, expected member %s", who.Name, addr, id)
	}
	return c, nil
}

// addressInState returns a member's address in the replicated state, or "" if the
// member is unknown.
func (a *Addresses) addressInState(id mail.MemberID) string {
	if m := a.state.Settings().Member(id); m != nil {
		return m.Addr
	}
	return ""
}

// fallbacks returns the addresses to try, in order, if member id doesn't
// respond at addr. It excludes duplicates and our own current address.
func (a *Addresses) fallbacks(id mail.MemberID, addr string) (list []string) {
	ownFormer := a.addressInState(a.identity.ID) // differs from a.identity.Addr if we've moved, possibly swapping with id
	a.mu.Lock()
	defer a.mu.Unlock()
	for _, other := range append([]string{a.reached[id], a.advertised[id], ownFormer}, a.configuredPeers...) {
		isCandidate := other != "" && other != addr && other != a.identity.Addr
		if isCandidate && !slices.Contains(list, other) {
			list = append(list, other)
		}
	}
	return list
}

// recordAdvertised records the address in a greeting that the Greeter has accepted.
func (a *Addresses) recordAdvertised(id mail.MemberID, addr string) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.advertised[id] = addr
}

// isTaken reports whether addr, which this member wants to use, still belongs
// to another member in the replicated state. That usually means our own
// configuration is wrong. A member gives up its address when it retires or
// advertises a different one.
func (a *Addresses) isTaken(addr string) bool {
	members := a.state.Settings().Members
	a.mu.Lock()
	defer a.mu.Unlock()
	for _, m := range members {
		hasMoved := a.advertised[m.ID] != "" && a.advertised[m.ID] != addr
		hasLeft := m.IsRetired() || hasMoved
		isOtherMember := m.ID != a.identity.ID
		if isOtherMember && m.Addr == addr && !hasLeft {
			return true
		}
	}
	return false
}

// recordReached records that member id was reached by dialing dialed, which may
// contain a hostname and is only used for logging. It caches remote, the
// connection's IP address and port, so that the member can still be found
// during a DNS outage.
func (a *Addresses) recordReached(id mail.MemberID, dialed, remote string) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.reached[id] == remote {
		return
	}

	if recorded := a.addressInState(id); recorded != "" && dialed != recorded {
		a.log.Info("member address changed", "member", id, "from", recorded, "to", dialed)
	}
	a.reached[id] = remote

	b, err := json.Marshal(a.reached)
	if err == nil {
		err = files.WriteFile(a.identity.Path(datadir.FileAddresses), b)
	}
	if err != nil {
		a.log.Warn("cannot save member addresses", "error", err)
	}
}

// Probe checks that member id responds at addr, an address supplied by an
// administrator. If it does, the address is cached for future calls to Dial.
func (a *Addresses) Probe(ctx context.Context, id mail.MemberID, addr string) error {
	ctx, cancel := context.WithTimeout(ctx, peerTimeout)
	defer cancel()
	c, err := a.dialMember(ctx, addr, port.Raft, id)
	if err != nil {
		return err
	}
	a.recordReached(id, addr, c.RemoteAddr().String())
	return c.Close()
}
