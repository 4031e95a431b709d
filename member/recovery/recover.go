package recovery

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"mailraft/cluster/port"
	"mailraft/fsm/command"
	"mailraft/fsm/tables"
	"mailraft/internal/mail"
	"mailraft/internal/phrase"
	"mailraft/member/config"
	"mailraft/member/datadir"
	"mailraft/store/raftlog"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
)

// RecoverRequest holds the options for [Recover].
type RecoverRequest struct {
	DryRun  bool   // only report what may be lost
	Confirm string // must match the cluster's name
	Force   bool   // proceed even if another member may still be running
	By      string // administrator's name
	Reason  string // recorded in the state
}

// ErrNotConfirmed means that [Recover] made no changes, because it was a dry
// run or needs confirmation from the administrator. It's wrapped in an error
// that explains which.
var ErrNotConfirmed = errors.New("no changes made")

// Recover makes the member configured in c the cluster's only member, after a
// majority of the voters have been permanently lost. This increments the
// cluster's generation, and the other members have to rejoin. The member must
// be stopped.
//
// Recover returns a report of what may be lost, even if the error wraps
// [ErrNotConfirmed]. A fatal storage error terminates the process.
//
// The new configuration and generation are written to the log in one
// transaction. If the process dies after that, the recovery is completed the
// next time the stores are opened, whether at startup or by Recover. See
// "Recovery" in cluster/DESIGN.md for why this is safe.
func Recover(c config.Config, req RecoverRequest, log hclog.Logger) (r Recovery, err error) {
	// The callback runs if a store fails after it's opened, and must not return.
	dir, err := datadir.OpenOffline(&c, log, func(err error) {
		fmt.Fprintf(os.Stderr, "mailraft: cannot recover the cluster from this member: %v\n", err)
		os.Exit(1)
	})
	if err != nil {
		return r, fmt.Errorf("cannot recover the cluster from this member: %w", err)
	}
	defer func() { logCloseError(log, dir.Close()) }()
	return RecoverOpened(dir, req)
}

// RecoverOpened is like [Recover], but uses a data directory that's already
// open, such as one on a simulated disk.
func RecoverOpened(dir *datadir.Offline, req RecoverRequest) (Recovery, error) {
	p, err := planRecovery(dir)
	if err != nil {
		return Recovery{}, err
	}
	defer p.release()

	// An earlier call already recovered the cluster, but may have been
	// interrupted before ClearRestrictions removed the marker files that can
	// stop this member from voting. They may also have been set since then, to
	// prevent split brain, so removing them needs confirmation.
	if p.report.Done {
		if err := p.report.checkConfirmed(req); err != nil && dir.Identity.HasRestrictions() {
			p.report.Done = false
			return p.report, err
		}
		return p.report, dir.Identity.ClearRestrictions()
	}

	p.report.probeMembers()
	if err := p.report.checkConfirmed(req); err != nil {
		return p.report, err
	}

	logs, err := p.newEntries(req)
	if err != nil {
		return p.report, err
	}
	// Extend appends the entries in a new term, bypassing Raft. It needs the
	// last applied entry's index and term because the log may no longer contain
	// that entry. FinishRecovery then applies the whole log.
	if err := dir.Log.Extend(p.report.AppliedIndex, p.report.appliedTerm, logs); err != nil {
		return p.report, err
	}
	if err := dir.FinishRecovery(); err != nil {
		return p.report, err
	}

	p.report.Done = true
	return p.report, dir.Identity.ClearRestrictions()
}

// logCloseError logs an error from closing the stores. It isn't a failure,
// because everything is already on disk.
func logCloseError(log hclog.Logger, err error) {
	if err != nil {
		log.Error("cannot close the data directory cleanly", "error", err)
	}
}

// recoveryPlan holds a recovery's report, and a preview of the state with the
// entire log applied. Call release when done with it.
type recoveryPlan struct {
	report  Recovery
	state   tables.Tables
	self    tables.Member
	release func()
}

// planRecovery applies the entire log in memory and builds the report, without
// writing anything. Entries that aren't known to be committed are applied too,
// since the lost members may have committed them.
func planRecovery(dir *datadir.Offline) (*recoveryPlan, error) {
	v := dir.FSM.View()
	applied := v.Applied()
	v.Close()
	last, err := dir.Log.LastIndex()
	if err != nil {
		return nil, fmt.Errorf("read last log index: %w", err)
	}
	last = max(last, applied.Index)

	// A member that has healed is missing entries until it catches up to
	// healing.Index. Recovering from that old state would delete the content of
	// all newer messages. LastHealing only fails on a corrupt record, which
	// opening the directory has ruled out.
	if healing, _ := dir.Identity.LastHealing(); last < healing.Index {
		return nil, fmt.Errorf("this member has not caught up since its state was corrupted: recover on another member, "+
			"or create a new cluster and run: %s",
			phrase.ShellCommand("mailraft salvage", filepath.Join(dir.Identity.DataDir(), datadir.DirDamaged)))
	}

	p := &recoveryPlan{report: Recovery{
		Member:       dir.Identity.Name,
		MemberID:     dir.Identity.ID,
		AppliedIndex: applied.Index,
		AppliedTime:  applied.Time,
		appliedTerm:  applied.Term,
		LastIndex:    last,
	}}
	if p.report.LastTerm, err = termOf(dir.Log, last, applied); err != nil {
		return nil, err
	}

	p.state, p.release = dir.FSM.Preview(dir.Entries(applied.Index+1, last))
	if err := p.fillReport(dir); err != nil {
		p.release()
		return nil, err
	}
	return p, nil
}

// termOf returns the term of the entry at index. If that's the last applied
// entry, the term comes from applied, because the log may no longer contain it.
func termOf(log *raftlog.Store, index uint64, applied tables.Applied) (uint64, error) {
	if index == applied.Index {
		return applied.Term, nil
	}
	var l raft.Log
	if err := log.GetLog(index, &l); err != nil {
		return 0, fmt.Errorf("read entry %d: %w", index, err)
	}
	return l.Term, nil
}

// newEntries returns the log entries that perform the recovery: a Raft
// configuration containing only this member, and the command that starts the
// new generation. They must be written in one transaction, since the first
// makes no sense without the second. Their Index and Term are left for
// Log.Extend to set.
func (p *recoveryPlan) newEntries(req RecoverRequest) ([]*raft.Log, error) {
	// Config is the old Raft configuration, which this member later uses to find
	// the old voters in case they still have a quorum. Nonce distinguishes our new
	// term from a term with the same number in the abandoned cluster.
	cmd := command.Recover{
		Generation:   p.report.Generation + 1,
		Survivor:     p.self.ID,
		CertainIndex: p.report.CertainIndex,
		By:           req.By,
		Reason:       req.Reason,
		Nonce:        rand.Uint64(),
		Config:       p.report.config,
		LastIndex:    p.report.LastIndex,
	}
	log := newSoleMemberLog(p.self, p.report.LastTime /* at */)
	err := log.addCommand(command.KindRecover, cmd)
	return log.logs, err
}

const probeTimeout = time.Second

// probeMembers sets Reachable for each lost member whose address accepts a TCP
// connection, unless the host there has lost its data and is waiting to join.
func (r *Recovery) probeMembers() {
	var probes sync.WaitGroup
	for i := range r.Lost {
		probes.Go(func() {
			c, err := net.DialTimeout("tcp", r.Lost[i].Address, probeTimeout)
			if err != nil {
				return
			}
			c.Close()
			_, err = port.Identify(context.Background(), r.Lost[i].Address)
			r.Lost[i].Reachable = !errors.Is(err, port.ErrNotMember)
		})
	}
	probes.Wait()
}

// checkConfirmed returns an error wrapping ErrNotConfirmed if this is a dry
// run, if the administrator hasn't confirmed the recovery, or if another member
// may still be running and Force isn't set.
func (r *Recovery) checkConfirmed(req RecoverRequest) error {
	for _, l := range r.Lost {
		if l.Reachable && !req.Force && !req.DryRun {
			return fmt.Errorf("%s is responding at %s: %w. If it is still running, try starting the other members instead of recovering;"+
				" if the cluster must continue without it, stop it first."+
				" If a different program is using this address, add --force", l.Name, l.Address, ErrNotConfirmed)
		}
	}
	switch {
	case req.DryRun:
		return fmt.Errorf("dry run: %w", ErrNotConfirmed)
	case r.Outdated != "" && !req.Force: // we can't probe members that we don't know of
		return fmt.Errorf("another member has newer data than this one (%s): %w. Start the other members, or recover on one of them;"+
			" if they are all permanently lost, add --force", r.Outdated, ErrNotConfirmed)
	case req.Confirm != r.Name:
		return fmt.Errorf("recovery requires confirmation: %w. Review what may be lost, then add %s (the cluster name)",
			ErrNotConfirmed, phrase.ShellCommand("--confirm", r.Name))
	}
	return nil
}

// checkRecoverable returns an error if there's nothing to recover, or if this
// member can't be the survivor. It also sets p.self, and sets p.report.Done if
// an earlier recovery already made this member the only voter.
func (p *recoveryPlan) checkRecoverable(id *datadir.Identity, b tables.Boundary) error {
	self := id.ID
	row, ok := p.state.Member(self)
	p.self = row
	switch {
	case b.Boundary == "":
		return errors.New("this member has not received the cluster state yet: recover on another member")
	case !ok || row.IsRetired():
		return fmt.Errorf("this member was removed or replaced: %w", datadir.ErrUnusable)
	case !slices.Equal(b.Voters, []mail.MemberID{self}): // the usual case: there are other voters to remove
	case b.Recovery != nil && b.Recovery.Survivor == self:
		p.report.Done = true
	case id.HasRestrictions(): // it's the only voter, but won't elect itself
		rollback, _ := id.Mark(datadir.MarkRolledBack)
		wait, _ := id.Mark(datadir.MarkWaitingForAdmin)
		p.report.Outdated = cmp.Or(wait, rollback, "it is not voting")
	default:
		return errors.New("this member is the only voter, so there is nothing to recover; start it normally")
	}
	return nil
}

// lostMembers returns the members that the recovery will remove, which is all
// of them except self and those that have already left (retired).
func (p *recoveryPlan) lostMembers(self mail.MemberID, b tables.Boundary) (lost []LostMember) {
	for other := range p.state.Members() {
		if other.ID == self || other.IsRetired() {
			continue
		}

		member := LostMember{
			Name:    other.Name,
			ID:      other.ID,
			Address: other.Addr,
			Voter:   slices.Contains(b.Voters, other.ID),
			Up:      other.Up,
			// These are the member's last reported commit index, and the index
			// up to which it had all content.
			CommitIndex:   other.Commit,
			CompleteIndex: other.Complete,
		}

		// Count the messages that the member had yet to deliver.
		for m := range p.state.Active(other.ID) {
			member.Active++
			member.ActiveBytes += m.Content.Size
		}
		lost = append(lost, member)
	}
	return lost
}
