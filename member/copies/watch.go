// Package copies watches the mailbox servers from one member, so that the boundary can fail over when a server dies.
// The package tells package resubmit which copies to probe, and sends the findings to the leader. It also checks that
// each copy can be asked by IMAP. Its Detector pings the hosts, so that a dead host is noticed sooner than a dead program.
//
// The package decides nothing. Whether a copy is healthy is decided by the leader, from the findings of a majority.
//
// There are two checks. A probe only asks whether a server answers. A test delivers a message to the test mailbox of
// the database, because a server can answer and still store nothing. The leader asks for tests of the "suspects": the
// databases for which the results of deliveries (signs) suggest this.
package copies

import (
	"context"
	"errors"
	"strings"
	"time"

	"mailraft/cluster/link"
	"mailraft/cluster/pki"
	"mailraft/deliver"
	"mailraft/fsm"
	"mailraft/fsm/failover"
	"mailraft/internal/mail"
	"mailraft/resubmit"

	"github.com/hashicorp/go-hclog"
)

// WatchConfig contains what a watch needs from its member.
type WatchConfig struct {
	Self       mail.MemberID
	State      *fsm.FSM
	Leader     func() (id mail.MemberID, addr string) // id is zero if there is no leader
	Caller     link.Caller
	Manager    *resubmit.Manager // receives the findings while this member is the leader
	Pressure   func() resubmit.Pressure
	Deliverer  *deliver.Deliverer
	Transports map[string]deliver.Transport // by the scheme of the address
	Logger     hclog.Logger
}

// NewWatch returns the watch that probes all copies of all databases, if their transport supports that.
func NewWatch(c WatchConfig) *resubmit.Watch {
	return &resubmit.Watch{
		Targets: func() ([]resubmit.Target, time.Duration) {
			return c.targets(), c.State.Settings().Params.FailoverAfter
		},
		Probe:    func(ctx context.Context, addr string) error { return deliver.Probe(ctx, c.Transports, addr) },
		Test:     c.sendTest,
		Send:     c.sendFindings,
		Returned: c.Deliverer.ProbeNow,
		Logger:   c.Logger,
	}
}

// targets returns the copies that can be probed. A witness probes none, and a new member waits until it knows that it
// is no witness.
func (w WatchConfig) targets() (list []resubmit.Target) {
	if self := w.State.Settings().Member(w.Self); self == nil || self.Witness {
		return nil
	}

	signs := w.Deliverer.Signs()
	v := w.State.View()
	defer v.Close()
	for d := range v.Databases() {
		for _, c := range d.Copies {
			scheme, _, _ := strings.Cut(c.Addr, ":")
			if _, ok := w.Transports[scheme].(deliver.Prober); !ok {
				continue
			}

			needsTest := d.TestMailbox != "" && v.HealthOf(d, c.Name).NeedsTest
			testMailbox := d.TestMailbox
			if !needsTest && failover.HasSlowLookups(v.Tables, d, c.Name) {
				testMailbox = ""
			}

			list = append(list, resubmit.Target{
				Database:    d.Name,
				Copy:        c.Name,
				Addr:        c.Addr,
				Active:      c.Name == d.Active,
				TestMailbox: testMailbox,
				NeedsTest:   needsTest,
				Signs:       signs[deliver.CopyID{Database: d.Name, Addr: c.Addr}],
			})
		}
	}
	return list
}

// sendTest sends a test message to a copy, and returns the result and the reply.
func (w WatchConfig) sendTest(ctx context.Context, t resubmit.Target) (resubmit.TestResult, string) {
	a := w.Deliverer.SendTest(ctx, deliver.CopyID{Database: t.Database, Addr: t.Addr}, t.TestMailbox)
	switch {
	case a.Reply.Code/100 == 2:
		return resubmit.TestStored, a.Reply.String()
	case a.BlamesServer():
		return resubmit.TestRefused, a.Reply.String()
	}
	return resubmit.TestUnclear, a.Reply.String()
}

// findings are what a member reports to the leader: the health of the database
// copies, and its own back pressure.
type findings struct {
	Copies   []resubmit.Finding `json:"copies"`
	Pressure resubmit.Pressure  `json:"pressure"`
}

// findingsMethod reports to the leader, and returns the databases that must be tested.
var findingsMethod = link.Method[findings, []string]{Kind: 0x28}

// sendFindings reports to the leader, which replies with the databases that must be tested.
func (w WatchConfig) sendFindings(ctx context.Context, found []resubmit.Finding) (suspects []string, err error) {
	leader, addr := w.Leader()
	switch leader {
	case 0:
		return nil, errors.New("no leader")
	case w.Self:
		w.Manager.RecordReport(w.Self, found, w.Pressure())
		return w.Manager.Suspects(), nil
	}
	return findingsMethod.Call(ctx, w.Caller, addr, findings{Copies: found, Pressure: w.Pressure()})
}

// HandleFindings passes the findings of other members to the manager. Only the leader uses them.
func HandleFindings(mux link.Mux, manager *resubmit.Manager) {
	findingsMethod.Handle(mux, func(_ context.Context, peer pki.Identity, f findings) ([]string, error) {
		if peer.Role != pki.RoleMember {
			return nil, mail.Replyf(550, "5.7.1", "%q is not a member", peer.Name)
		}
		manager.RecordReport(peer.Member, f.Copies, f.Pressure)
		return manager.Suspects(), nil
	})
}
