// Package copies monitors mailbox database copies from one member's point of
// view, so that the cluster can fail over when a mailbox server dies. It only
// gathers evidence. The leader decides whether a copy is healthy, based on
// reports from a majority of the members. The reports go to its
// activemanager.Manager. Each one also carries the sender's back pressure, so
// that the leader can pause resubmission.
//
// [NewWatch] sets up the health checks and reports their results (findings) to
// the leader. [Detector] pings the servers' hosts, so that a dead host can be
// failed over sooner than an unresponsive process. [Inventories] looks up which
// messages a copy already has, and verifies that its IMAP login works.
//
// There are two kinds of health check. A probe only checks that the server
// responds. A test delivers a message to the database's test mailbox, to catch
// a server that responds but can't store mail. The leader requests tests for
// "suspects", the databases whose recent delivery results (signs) suggest that
// problem.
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
	"mailraft/internal/directory"
	"mailraft/internal/mail"
	"mailraft/internal/pressure"
	"mailraft/resubmit/activemanager"

	"github.com/hashicorp/go-hclog"
)

// WatchConfig holds the dependencies for NewWatch.
type WatchConfig struct {
	Self       mail.MemberID
	State      *fsm.FSM
	Leader     func() (id mail.MemberID, addr string) // id is 0 if there's no leader
	Caller     link.Caller
	Manager    *activemanager.Manager // receives the findings directly while this member is the leader
	Pressure   func() pressure.Pressure
	Deliverer  *deliver.Deliverer
	Transports map[string]deliver.Transport // keyed by address scheme
	Logger     hclog.Logger
}

// NewWatch returns a watch that checks every database copy whose transport
// supports probing, and reports its findings to the leader, along with this
// member's back pressure. The caller must run it.
func NewWatch(c WatchConfig) *activemanager.Watch {
	return &activemanager.Watch{
		Targets: func() ([]activemanager.Target, time.Duration) {
			// The watch also needs the current failover-after parameter.
			return c.targets(), c.State.Settings().Params.FailoverAfter
		},
		Probe: func(ctx context.Context, addr directory.Addr) error { return deliver.Probe(ctx, c.Transports, addr) },
		Test:  c.sendTest,
		Send:  c.sendFindings,
		// When a failing server passes a probe again, end the backoff on
		// deliveries to it.
		OnRecover: c.Deliverer.ProbeNow,
		Logger:    c.Logger,
	}
}

// targets returns the copies to probe. Witnesses don't probe, so it returns nil
// on a witness, or on a new member that doesn't know yet whether it is one.
func (w WatchConfig) targets() (list []activemanager.Target) {
	if self := w.State.Settings().Member(w.Self); self == nil || self.Witness {
		return nil
	}

	signs := w.Deliverer.StorageSigns()
	v := w.State.View()
	defer v.Close()
	for d := range v.Databases() {
		for _, c := range d.Copies {
			if _, ok := w.Transports[c.Addr.Scheme()].(deliver.Prober); !ok {
				continue
			}

			// Don't test a copy while its server reports slow user lookups,
			// because the test message would time out and cause a needless
			// failover. The exception is a copy that was declared dead for not
			// storing mail (NeedsTest), since it stays unhealthy until it
			// passes a test. An empty testMailbox disables tests.
			needsTest := d.TestMailbox != "" && v.HealthOf(d, c.Name).NeedsTest
			testMailbox := d.TestMailbox
			if !needsTest && failover.HasSlowLookups(v.Tables, d, c.Name) {
				testMailbox = ""
			}

			list = append(list, activemanager.Target{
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

// sendTest delivers a test message to a copy and returns the outcome and the
// server's reply.
func (w WatchConfig) sendTest(ctx context.Context, t activemanager.Target) (activemanager.TestResult, string) {
	result := w.Deliverer.SendTest(ctx, deliver.CopyID{Database: t.Database, Addr: t.Addr}, t.TestMailbox)
	return classifyTest(result), result.Reply.String()
}

// classifyTest returns what a test message's result says about the server. A
// failure only counts as a rejection if it could affect all of its mailboxes.
func classifyTest(result deliver.RecipientResult) activemanager.TestResult {
	switch {
	case result.Reply.Code/100 == 2:
		return activemanager.TestStored
	case result.Remote == "": // we couldn't connect, which is for the probes to judge
		return ""
	// Apart from mail system errors (5.3.X), a permanent rejection is a decision
	// about this mailbox, such as a filter rule.
	case result.Reply.Permanent() && !strings.HasPrefix(result.Reply.Enhanced, "5.3."):
		return activemanager.TestInconclusive
	case result.BlamesServer():
		return activemanager.TestRejected
	}
	return activemanager.TestInconclusive
}

// findings is a member's report to the leader, containing its health check
// results and its own back pressure.
type findings struct {
	Copies   []activemanager.Finding `json:"copies"`
	Pressure pressure.Pressure       `json:"pressure"`
}

// findingsMethod is the RPC that sends findings to the leader. The response
// lists the databases to test.
var findingsMethod = link.Method[findings, []string]{Kind: 0x28}

// sendFindings reports to the leader and returns the names of the databases
// that it wants tested.
func (w WatchConfig) sendFindings(ctx context.Context, found []activemanager.Finding) (suspects []string, err error) {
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

// HandleFindings registers the RPC handler that passes other members' findings
// to manager. They're only acted on while this member is the leader.
func HandleFindings(mux link.Mux, manager *activemanager.Manager) {
	findingsMethod.Handle(mux, func(_ context.Context, peer pki.Identity, f findings) ([]string, error) {
		if peer.Role != pki.RoleMember {
			return nil, mail.Replyf(550, "5.7.1", "%q is not a member", peer.Name)
		}
		manager.RecordReport(peer.Member, f.Copies, f.Pressure)
		return manager.Suspects(), nil
	})
}
