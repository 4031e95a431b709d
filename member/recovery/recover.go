package recovery

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"mailraft/fsm/command"
	"mailraft/fsm/tables"
	"mailraft/internal/mail"
	"mailraft/member/config"
	"mailraft/member/datadir"
	"mailraft/store/raftlog"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
)

// RecoverOrder contains the options of Recover.
type RecoverOrder struct {
	DryRun  bool   // only report what may be lost
	Consent string // must be the name of the boundary
	Alive   bool   // recover although something answers at the address of another member
	By      string // name of the operator
	Reason  string // stored in the state
}

// ErrConsent reports that Recover needs the consent of the operator. It is wrapped in an error that
// says why.
var ErrConsent = errors.New("no changes made")

// Recover makes this member the only member of its boundary, after a majority of the
// voters was lost for good. It begins a new generation of the boundary, to which all
// other members no longer belong; they can join again. The member must not be
// running.
//
// Recover returns a report on what may be lost, also if it returns ErrConsent.
//
// The new configuration and the new generation are
// written to the log in one transaction. If the process dies after that, the next
// start or the next Recover completes the recovery. See "Recovery" in
// cluster/DESIGN.md for why this is safe.
func Recover(c config.Config, o RecoverOrder, log hclog.Logger) (r Recovery, err error) {
	dir, err := datadir.OpenOffline(&c, log, func(err error) {
		fmt.Fprintf(os.Stderr, "mailraft: cannot recover the cluster from this member: %v\n", err)
		os.Exit(1)
	})
	if err != nil {
		return r, fmt.Errorf("cannot recover the cluster from this member: %w", err)
	}
	defer func() { logCloseError(log, dir.Close()) }()
	return RecoverOpened(dir, o)
}

// RecoverOpened is Recover for stores that the caller has opened, for example on a simulated disk.
func RecoverOpened(dir *datadir.Offline, o RecoverOrder) (Recovery, error) {
	p, err := planRecovery(dir)
	if err != nil {
		return Recovery{}, err
	}
	defer p.end()

	// An earlier call has recovered the boundary. Only its last step may be left: to remove the marks that keep this
	// member from voting.
	if p.report.Done {
		return p.report, dir.Identity.ClearLimits()
	}

	p.report.probeMembers()
	if err := p.report.checkConsent(o); err != nil {
		return p.report, err
	}

	logs, err := p.newEntries(o)
	if err != nil {
		return p.report, err
	}
	if err := dir.Log.Extend(p.report.AppliedIndex, p.report.appliedTerm, logs); err != nil {
		return p.report, err
	}
	if err := dir.FinishRecovery(); err != nil {
		return p.report, err
	}

	p.report.Done = true
	return p.report, dir.Identity.ClearLimits()
}

// logCloseError logs an error from closing the stores. Everything is on disk before.
func logCloseError(log hclog.Logger, err error) {
	if err != nil {
		log.Error("cannot close the data directory cleanly", "error", err)
	}
}

// recoveryPlan contains the report on a recovery, and the state as it will be when
// the whole log is applied.
type recoveryPlan struct {
	report Recovery
	state  tables.Tables
	self   tables.Member
	end    func()
}

// planRecovery reads the state and applies the whole log to it in memory. Nothing is
// written.
func planRecovery(dir *datadir.Offline) (*recoveryPlan, error) {
	v := dir.FSM.View()
	at := v.Applied()
	v.Close()
	last, err := dir.Log.LastIndex()
	if err != nil {
		return nil, fmt.Errorf("read last log index: %w", err)
	}
	last = max(last, at.Index)

	// With an old state, the member would delete the content of all newer messages.
	if healing, _ := dir.Identity.LastHealing(); last < healing.Index {
		return nil, fmt.Errorf("this member has not caught up since its state was corrupted: recover on another member, "+
			"or create a new cluster and run: %s",
			mail.ShellCommand("mailraft salvage", filepath.Join(dir.Identity.DataDir(), datadir.DirDamaged)))
	}

	p := &recoveryPlan{report: Recovery{
		Member:       dir.Identity.Name,
		MemberID:     dir.Identity.ID,
		AppliedIndex: at.Index,
		AppliedTime:  at.Time,
		appliedTerm:  at.Term,
		LastIndex:    last,
	}}
	if p.report.LastTerm, err = termOf(dir.Log, last, at); err != nil {
		return nil, err
	}

	p.state, p.end = dir.FSM.Preview(dir.Entries(at.Index+1, last))
	if err := p.fillReport(dir); err != nil {
		p.end()
		return nil, err
	}
	return p, nil
}

// termOf returns the term of a log entry, which may be the last one applied.
func termOf(log *raftlog.Store, index uint64, at tables.Applied) (uint64, error) {
	if index == at.Index {
		return at.Term, nil
	}
	var l raft.Log
	if err := log.GetLog(index, &l); err != nil {
		return 0, fmt.Errorf("read entry %d: %w", index, err)
	}
	return l.Term, nil
}

// newEntries returns the log entries of the recovery: a Raft configuration with this
// member only, and the command that begins the new generation. They must be written in
// one transaction, because the first has no meaning without the second.
func (p *recoveryPlan) newEntries(o RecoverOrder) ([]*raft.Log, error) {
	begin := command.Recover{
		Generation:   p.report.Generation + 1,
		Survivor:     p.self.ID,
		CertainIndex: p.report.CertainIndex,
		By:           o.By,
		Reason:       o.Reason,
		Nonce:        rand.Uint64(),
		Config:       p.report.config,
		LastIndex:    p.report.LastIndex,
	}
	log := newSoleMemberLog(p.self, p.report.LastTime)
	err := log.addCommand(command.KindRecover, begin)
	return log.logs, err
}

// probeTimeout limits how long to wait for another member to answer.
const probeTimeout = time.Second

// probeMembers checks whether something answers at the addresses of the other
// members.
func (r *Recovery) probeMembers() {
	var probes sync.WaitGroup
	for i := range r.Lost {
		probes.Go(func() {
			c, err := net.DialTimeout("tcp", r.Lost[i].Address, probeTimeout)
			if err == nil {
				c.Close()
			}
			r.Lost[i].Answers = err == nil
		})
	}
	probes.Wait()
}

// checkConsent returns an error with ErrConsent if the operator has not agreed to the
// recovery, or if another member may still be running.
func (r *Recovery) checkConsent(o RecoverOrder) error {
	for _, l := range r.Lost {
		if l.Answers && !o.Alive && !o.DryRun {
			return fmt.Errorf("%s is responding at %s: %w. If it is still running, try starting the other members instead of recovering;"+
				" if the cluster must continue without it, stop it first."+
				" If a different program is using this address, add --force", l.Name, l.Address, ErrConsent)
		}
	}
	switch {
	case o.DryRun:
		return fmt.Errorf("dry run: %w", ErrConsent)
	case o.Consent != r.Name:
		return fmt.Errorf("recovery requires confirmation: %w. Review what may be lost, then add %s (the cluster name)",
			ErrConsent, mail.ShellCommand("--confirm", r.Name))
	}
	return nil
}

// checkRecoverable returns an error if there is nothing to recover, or if it cannot
// be done with this member.
// It also sets p.self, and sets p.report.Done if this member is the only voter because of an earlier recovery.
func (p *recoveryPlan) checkRecoverable(self mail.MemberID, b tables.Boundary) error {
	row, ok := p.state.Member(self)
	p.self = row
	switch {
	case b.Boundary == "":
		return errors.New("this member has not received the cluster state yet: recover on another member")
	case !ok || row.Retired != 0:
		return fmt.Errorf("this member was removed or replaced: %w", datadir.ErrUnusable)
	case !slices.Equal(b.Voters, []mail.MemberID{self}): // the usual case: there are other voters to give up
	case b.Recovery != nil && b.Recovery.Survivor == self:
		p.report.Done = true
	default:
		return errors.New("this member is the only voter, so there is nothing to recover; start it normally")
	}
	return nil
}

// lostMembers returns the other members, which will be given up.
func (p *recoveryPlan) lostMembers(self mail.MemberID, b tables.Boundary) (lost []LostMember) {
	for other := range p.state.Members() {
		if other.ID == self || other.Retired != 0 {
			continue
		}

		member := LostMember{
			Name:          other.Name,
			ID:            other.ID,
			Address:       other.Addr,
			Voter:         slices.Contains(b.Voters, other.ID),
			Up:            other.Up,
			CommitIndex:   other.Commit,
			CompleteIndex: other.Complete,
		}

		for m := range p.state.Active(other.ID) {
			member.Active++
			member.ActiveBytes += m.Content.Size
		}
		lost = append(lost, member)
	}
	return lost
}
