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
	"time"

	"mailraft/admin/api"
	"mailraft/internal/files"
	"mailraft/internal/mail"
	"mailraft/mailhost/configfile"
	"mailraft/mailhost/sshlink"
)

// An administrator changes the two servers one after the other, and may want some settings to differ. This file fetches both
// inventories, and decides which differences are worth a finding.

// inventoryTimeout limits the time for one inventory, because a user database can hang.
const inventoryTimeout = 3 * time.Minute

// Server is this host. It is safe for concurrent use.
type Server struct {
	acceptedFile string
	readLink     func(context.Context) (sshlink.Config, error)
	readPrograms func(context.Context) (*Inventory, error)
	readLimits   func(ctx context.Context, users []string) (map[string]Item, error)
	scanFiles    func(context.Context) (configfile.Inventory, error)

	mu      sync.Mutex
	seen    []string // IDs of the unaccepted differences in the last comparison
	lasting []string // those of them that have counted
}

// Peer is the other server.
type Peer struct {
	Addr string // without a port
	// IsFirst must be true on exactly one of the servers, so that both give a difference the same ID.
	IsFirst bool
}

// NewServer returns this host. The file has the differences that were accepted on either server.
func NewServer(readLink func(context.Context) (sshlink.Config, error), acceptedFile string) *Server {
	return &Server{
		acceptedFile: acceptedFile,
		readLink:     readLink,
		readPrograms: readPrograms,
		readLimits:   readLimits,
		scanFiles:    configfile.Scan,
	}
}

// Register offers the inventory to the other server, until ctx ends.
func (s *Server) Register(ctx context.Context, methods *rpc.Server) {
	_ = methods.RegisterName("Drift", &offer{ctx: ctx, server: s}) // fails only for a type without methods
}

// offer has the methods that net/rpc calls.
type offer struct {
	ctx    context.Context
	server *Server
}

// TakeInventory takes a new inventory of this host.
func (o *offer) TakeInventory(_ struct{}, reply *Inventory) error {
	inventory, err := o.server.takeInventory(o.ctx)
	if err == nil {
		*reply = *inventory
	}
	return err
}

// ReadLimits asks the Dovecot of this host for the quotas of some users.
func (o *offer) ReadLimits(users []string, reply *map[string]Item) (err error) {
	*reply, err = o.server.readLimits(o.ctx, users)
	return err
}

// TryAccount tries an account on this host.
func (o *offer) TryAccount(a Account, reply *[]Outcome) (err error) {
	*reply, err = tryAccount(o.ctx, a)
	return err
}

// Accept stores the differences that were accepted on the other server.
func (o *offer) Accept(ids []string, _ *struct{}) error { return o.server.addAccepted(ids) }

// Compare compares the servers for a report. A difference counts if the last comparison has found it too, or if it counts on the
// other server. isEqual is false as soon as there is an unaccepted difference, so that the caller can soon look again.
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
		if wasSeen[d.id] || d.countsOnPeer {
			s.lasting = append(s.lasting, d.id)
			c.First = append(c.First, d.Name)
		}
	}

	c.Count = len(s.lasting)
	c.First = c.First[:min(c.Count, api.DifferencesMax)]
	return c, len(s.seen) == 0, nil
}

// ListDifferences returns all differences that the servers have now, also the accepted ones, in a fixed order.
// isMixed reports that the servers have different versions of Dovecot, whose settings were therefore not compared.
func (s *Server) ListDifferences(ctx context.Context, peer Peer) (_ []Difference, isMixed bool, _ error) {
	var other Inventory
	if err := s.callPeer(ctx, peer, "Drift.TakeInventory", struct{}{}, &other); err != nil {
		return nil, false, err
	}

	// A replaced server gets the accepted differences back from the survivor.
	if err := s.addAccepted(other.Accepted); err != nil {
		return nil, false, err
	}
	own, err := s.takeInventory(ctx)
	if err != nil {
		return nil, false, err
	}

	differences := findDifferences(own, &other, peer.IsFirst)
	enforced, err := s.compareLimits(ctx, peer, *own, other, chooseSample(own, &other, differences))
	if err != nil {
		return nil, false, err
	}
	return append(differences, enforced...), own.Version != other.Version, nil
}

func (s *Server) takeInventory(ctx context.Context) (*Inventory, error) {
	ctx, cancel := context.WithTimeout(ctx, inventoryTimeout)
	defer cancel()
	inventory, err := s.readPrograms(ctx)
	if err != nil {
		return nil, err
	}

	s.mu.Lock()
	inventory.Lasting = s.lasting
	s.mu.Unlock()

	inventory.Accepted, err = s.readAccepted()
	return inventory, err
}

// Accept lets both servers ignore some differences, for as long as these have their present values.
func (s *Server) Accept(ctx context.Context, peer Peer, differences []Difference) error {
	var ids []string
	for _, d := range differences {
		ids = append(ids, d.id)
	}
	return errors.Join(s.addAccepted(ids), s.callPeer(ctx, peer, "Drift.Accept", ids, new(struct{})))
}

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

func (s *Server) addAccepted(ids []string) error {
	old, err := s.readAccepted()
	all := slices.Compact(slices.Sorted(slices.Values(slices.Concat(old, ids))))
	if err != nil || slices.Equal(all, old) {
		return err
	}

	text, _ := json.Marshal(all) // strings cannot fail
	return files.WriteFile(s.acceptedFile, text)
}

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
