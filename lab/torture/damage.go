package torture

import (
	"bytes"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"time"

	"mailraft/cmd/mailraft/loopback"
	"mailraft/lab/memberlog"
)

// damageDisk stops a member, damages its disk, and starts it again. If the log or the
// state is damaged, the member must repair itself or refuse to start. It is then replaced, so that it can be damaged again.
func (r *run) damageDisk(s Step) {
	m := r.b.Members[s.Member]
	r.kill(s.Member)
	if s.Fault == Wipe {
		r.replace(s.Member, m)
		return
	}
	r.damagedAt[s.Member] = time.Now()
	rng := rand.New(rand.NewPCG(s.Draw, 1))
	pattern := map[Fault]string{
		FlipMail: "content/*.seg",
		CutMail:  "content/*.seg",
		FlipLog:  "raft/raft.*",
		FlipRows: "state/[0-9]*",
	}[s.Fault]
	files, err := filepath.Glob(filepath.Join(m.Dir, pattern))
	if err == nil && len(files) == 0 {
		r.log("%s has no %s yet", m.Name, pattern)
	}
	if r.logError(err); len(files) > 0 {
		r.logError(corruptFile(files[rng.IntN(len(files))], s.Fault == CutMail, rng))
	}
	out, err := exec.CommandContext(r.ctx, r.Exe, "disk", "check", "--dir", m.Dir).CombinedOutput()
	unusable := bytes.Contains(out, []byte("DAMAGED log")) || bytes.Contains(out, []byte("DAMAGED state"))
	if err != nil && !unusable && !bytes.Contains(out, []byte("DAMAGED content")) {
		r.violation("verify failed on %s without identifying the corruption: %v: %s", m.Name, err, out)
	}
	r.log("verify: %.200s", strings.Join(strings.Fields(string(out)), " "))
	r.logError(m.Start())
	if !unusable {
		return
	}
	r.pause(aliveTime)
	if m.Running() {
		r.log("%s has repaired itself or has not read the corrupt data yet; replacing it", m.Name)
	} else if !strings.Contains(memberlog.LastLine(m), "boundary token --replace") {
		r.violation("%s did not log how to recover: %s", m.Name, memberlog.LastLine(m))
	}
	r.replace(s.Member, m)
}

// corruptFile flips bits at a few random places of a file, or truncates it.
func corruptFile(file string, cut bool, rng *rand.Rand) error {
	info, err := os.Stat(file)
	if err != nil || info.Size() < 2 {
		return err
	}
	if cut {
		return os.Truncate(file, info.Size()/2+rng.Int64N(info.Size()/2))
	}
	f, err := os.OpenFile(file, os.O_RDWR, 0)
	if err != nil {
		return err
	}
	for range 1 + rng.IntN(3) {
		var b [1]byte
		at := rng.Int64N(info.Size())
		if _, err = f.ReadAt(b[:], at); err == nil {
			b[0] ^= 1 << rng.IntN(8)
			_, err = f.WriteAt(b[:], at)
		}
		if err != nil {
			break
		}
	}
	return errors.Join(err, f.Sync(), f.Close())
}

// recoveryTime limits how long the members may take to have all data again. A replaced member applies the whole
// log of the run, which took more than two minutes on a busy machine. The row of its predecessor goes only after
// another pass over all messages, and the leader pauses for ten times as long as the last pass took.
const recoveryTime = 10 * time.Minute

// awaitRecovery waits until all members are up and vote, have all content, and have checked
// disks that were damaged.
func (r *run) awaitRecovery() error {
	end, upTo := time.Now().Add(recoveryTime), uint64(0)
	for {
		err := r.checkRecovery(&upTo)
		if err == nil || time.Now().After(end) || r.ctx.Err() != nil {
			if err == nil {
				clear(r.damagedAt)
			}
			return err
		}
		r.pause(200 * time.Millisecond)
	}
}

func (r *run) checkRecovery(upTo *uint64) error {
	lead, err := r.b.Leader(r.ctx)
	if err != nil {
		return err
	}
	of, err := r.b.Status(r.ctx, lead)
	if err != nil {
		return err
	}
	hosts := r.Shape.Hosts()
	if of.Boundary.Voters != hosts || of.Boundary.VotersUp != hosts || len(of.Members) != hosts {
		return fmt.Errorf("%d of %d voters are up, %d members", of.Boundary.VotersUp, of.Boundary.Voters, len(of.Members))
	}
	if *upTo == 0 { // wait for all entries that are committed now
		*upTo = of.Member.CommitIndex
	}
	for i, m := range r.b.Members {
		if err := r.checkMember(i, m, *upTo); err != nil {
			return fmt.Errorf("%s: %w", m.Name, err)
		}
	}
	return nil
}

func (r *run) checkMember(i int, m *loopback.Member, upTo uint64) error {
	s, err := r.b.Status(r.ctx, m)
	if err != nil {
		return err
	}
	at, damaged := r.damagedAt[i]
	switch {
	case s.Member.AppliedIndex < upTo:
		return fmt.Errorf("applied %d of %d", s.Member.AppliedIndex, upTo)
	case s.Member.Refill.IsPending():
		return fmt.Errorf("content is missing for %d messages", s.Member.Refill.Missing)
	case s.Member.Scrub.Urgent, damaged && !s.Member.Scrub.Finished.Std().After(at):
		return errors.New("disk has not been scrubbed since it was corrupted")
	}
	for _, x := range s.Members {
		if x.ID == s.Member.ID && (x.Progress == nil || x.Progress.CompleteIndex < upTo) {
			return errors.New("content not yet confirmed complete")
		}
	}
	return nil
}
