package drift

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"net/rpc"
	"os"
	"slices"
	"sync"
	"syscall"
	"time"

	"mailraft/admin/api"
	"mailraft/internal/files"
	"mailraft/internal/mail"
	"mailraft/mailhost/configfile"
	"mailraft/mailhost/sshlink"
)

// This file fetches both inventories and decides which differences to report.
// Each server keeps the IDs of the differences accepted on either one, until
// "mailraft host disconnect" deletes them all.

// inventoryTimeout limits how long taking an inventory can take, in case the
// userdb hangs.
const inventoryTimeout = 3 * time.Minute

// Server compares this host with its peer and serves the peer's requests to do
// the same. It is safe for concurrent use.
type Server struct {
	acceptedFile string
	readLink     func(context.Context) (sshlink.Config, error)
	// These read the local host, and are replaced in tests.
	readInventory func(context.Context) (*Inventory, error)
	readLimits    func(ctx context.Context, users []string) (map[string]Item, error)
	scanFiles     func(context.Context) (configfile.Inventory, error)

	mu      sync.Mutex
	seen    []string // IDs of the unaccepted differences in the last Compare
	lasting []string // the subset of seen that was reported
}

// Peer identifies the other server in the pair.
type Peer struct {
	Addr string // host only, without a port
	// IsFirst puts the two servers in a fixed order, so that both compute the
	// same ID for a difference. It must be true on exactly one of them.
	IsFirst bool
}

// NewServer returns a Server for this host. It calls readLink before each
// request to get the SSH link's configuration, and stores the IDs of accepted
// differences in acceptedFile.
func NewServer(readLink func(context.Context) (sshlink.Config, error), acceptedFile string) *Server {
	return &Server{
		acceptedFile:  acceptedFile,
		readLink:      readLink,
		readInventory: readInventory,
		readLimits:    readLocalLimits,
		scanFiles:     configfile.Scan,
	}
}

// Register adds the "Drift" service to methods so that the peer can call it.
// Its handlers run under ctx.
func (s *Server) Register(ctx context.Context, methods *rpc.Server) {
	_ = methods.RegisterName("Drift", &rpcService{ctx: ctx, server: s}) // only fails if the type has no RPC methods
}

// rpcService has the methods that the peer reaches through callPeer. There are
// more in files.go.
type rpcService struct {
	ctx    context.Context
	server *Server
}

// TakeInventory returns a fresh inventory of this host.
func (o *rpcService) TakeInventory(_ struct{}, reply *Inventory) error {
	inventory, err := o.server.takeInventory(o.ctx)
	if err == nil {
		*reply = *inventory
	}
	return err
}

// ReadLimits returns the quotas that the local Dovecot enforces for users.
func (o *rpcService) ReadLimits(users []string, reply *map[string]Item) (err error) {
	*reply, err = o.server.readLimits(o.ctx, users)
	return err
}

// TryAccount tests an account on this host.
func (o *rpcService) TryAccount(a Account, reply *[]Outcome) (err error) {
	*reply, err = tryAccount(o.ctx, a)
	return err
}

// Accept records the IDs of differences that were accepted on the peer.
func (o *rpcService) Accept(ids []string, _ *struct{}) error { return o.server.addAccepted(o.ctx, ids) }

// Compare compares the two servers. It returns the number of unaccepted
// differences in c.Count and the first few names in c.First. To avoid flagging
// a change that is still being rolled out, it only includes a difference if the
// previous call also saw it or the peer already reports it.
//
// isEqual is false as soon as there is any unaccepted difference, even one that
// isn't included yet, so that the caller knows to check again soon.
func (s *Server) Compare(ctx context.Context, peer Peer) (c api.Comparison, isEqual bool, err error) {
	c.At = mail.At(time.Now())
	differences, _, err := s.ListDifferences(ctx, peer)
	if err != nil {
		return api.Comparison{}, false, err
	}

	s.mu.Lock()
	defer s.mu.Unlock()
	wasSeen := makeSet(s.seen)
	s.seen, s.lasting = nil, nil

	for _, d := range differences {
		if d.IsAccepted {
			continue
		}
		s.seen = append(s.seen, d.id)
		if wasSeen[d.id] || d.isLastingOnPeer {
			s.lasting = append(s.lasting, d.id)
			c.First = append(c.First, d.Name)
		}
	}

	c.Count = len(s.lasting)
	c.First = c.First[:min(c.Count, api.MaxDifferences)]
	return c, len(s.seen) == 0, nil
}

// ListDifferences returns all current differences, including accepted ones, in
// a deterministic order. versionsDiffer reports that the servers run different
// Dovecot versions, in which case Dovecot's settings aren't compared.
func (s *Server) ListDifferences(ctx context.Context, peer Peer) (_ []Difference, versionsDiffer bool, _ error) {
	var other Inventory
	if err := s.callPeer(ctx, peer, "Drift.TakeInventory", struct{}{}, &other); err != nil {
		return nil, false, err
	}

	// Merge the peer's accepted differences, so that a replacement server
	// inherits them.
	if err := s.addAccepted(ctx, other.Accepted); err != nil {
		return nil, false, err
	}
	own, err := s.takeInventory(ctx)
	if err != nil {
		return nil, false, err
	}

	differences := diffInventories(own, &other, peer.IsFirst)
	// Equal settings can still produce different quotas, so also compare the
	// limits that Dovecot enforces for a sample of users.
	enforced, err := s.compareLimits(ctx, peer, *own, other, chooseSample(own, &other, differences))
	if err != nil {
		return nil, false, err
	}
	return append(differences, enforced...), own.Version != other.Version, nil
}

// takeInventory returns a fresh inventory of this host. It includes the IDs of
// the differences that we have accepted, and of those that we last reported
// (Lasting).
func (s *Server) takeInventory(ctx context.Context) (*Inventory, error) {
	ctx, cancel := context.WithTimeout(ctx, inventoryTimeout)
	defer cancel()
	inventory, err := s.readInventory(ctx)
	if err != nil {
		return nil, err
	}

	s.mu.Lock()
	inventory.Lasting = s.lasting
	s.mu.Unlock()

	inventory.Accepted, err = s.readAccepted()
	return inventory, err
}

// Accept makes both servers ignore the given differences until one of their
// values changes, which gives the difference a new ID.
func (s *Server) Accept(ctx context.Context, peer Peer, differences []Difference) error {
	var ids []string
	for _, d := range differences {
		ids = append(ids, d.id)
	}
	return errors.Join(s.addAccepted(ctx, ids), s.callPeer(ctx, peer, "Drift.Accept", ids, new(struct{})))
}

// callPeer makes an RPC over the SSH link. It waits longer than
// inventoryTimeout, so that the peer has time to report its own timeout.
func (s *Server) callPeer(ctx context.Context, peer Peer, method string, request, reply any) error {
	config, err := s.readLink(ctx)
	if err != nil {
		return err
	}

	ctx, cancel := context.WithTimeout(ctx, inventoryTimeout+time.Minute)
	defer cancel()
	if err := config.Call(ctx, peer.Addr, method, request, reply); err != nil {
		return fmt.Errorf("query mailraft-host on %s: %w", peer.Addr, err)
	}
	return nil
}

// addAccepted adds ids to acceptedFile. The service and the admin's commands
// update it from separate processes, so a mutex wouldn't be enough.
func (s *Server) addAccepted(ctx context.Context, ids []string) error {
	if len(ids) == 0 {
		return nil
	}

	lock, err := os.OpenFile(s.acceptedFile+".lock", os.O_RDWR|os.O_CREATE|syscall.O_NOFOLLOW, 0o600)
	if err != nil {
		return err
	}
	defer lock.Close()
	if err := files.AwaitLock(ctx, lock); err != nil {
		return fmt.Errorf("lock %s: %w", lock.Name(), err)
	}

	old, err := s.readAccepted()
	all := slices.Compact(slices.Sorted(slices.Values(slices.Concat(old, ids))))
	if err != nil || slices.Equal(all, old) {
		return err
	}

	text, _ := json.Marshal(all) // marshaling strings can't fail
	return files.WriteFile(s.acceptedFile, text)
}

// readAccepted returns the IDs in acceptedFile. It needs no lock, because the
// file is replaced atomically.
func (s *Server) readAccepted() (ids []string, err error) {
	text, err := os.ReadFile(s.acceptedFile)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	if err := cmp.Or(err, json.Unmarshal(text, &ids)); err != nil {
		return nil, fmt.Errorf("read %s: %w", s.acceptedFile, err)
	}
	return ids, nil
}
