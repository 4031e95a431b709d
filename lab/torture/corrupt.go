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
	"mailraft/lab/internal/memberlog"
)

// damageDisk kills a member and wipes or corrupts its disk. A wiped member is
// replaced immediately. A corrupted one is examined with "disk check" and
// restarted.
//
// If that finds corruption in the Raft log or state tables, the member may
// either keep running or exit with recovery instructions. Either way, we then
// replace it so that later steps start with a healthy disk.
func (r *run) damageDisk(s Step) {
	m := r.b.Members[s.Member]
	r.kill(s.Member)
	if s.Fault == Wipe {
		r.replace(s.Member, m)
		return
	}
	r.damagedAt[s.Member] = time.Now()
	rng := rand.New(rand.NewPCG(s.Rand, 1))
	pattern := map[Fault]string{
		FlipContent:     "content/*.seg",
		TruncateContent: "content/*.seg",
		FlipLog:         "raft/raft.*",
		FlipState:       "state/[0-9]*",
	}[s.Fault]
	files, err := filepath.Glob(filepath.Join(m.Dir, pattern))
	if err == nil && len(files) == 0 {
		r.log("%s has no %s yet", m.Name, pattern)
	}
	if r.logError(err); len(files) > 0 {
		r.logError(corruptFile(files[rng.IntN(len(files))], s.Fault == TruncateContent, rng))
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
	r.sleep(minUptime)
	if m.Running() {
		r.log("%s has repaired itself or has not read the corrupt data yet; replacing it", m.Name)
	} else if !strings.Contains(memberlog.LastLine(m), "boundary token --replace") {
		r.violation("%s did not log how to recover: %s", m.Name, memberlog.LastLine(m))
	}
	r.replace(s.Member, m)
}

// corruptFile flips one to three random bits in file or, if truncate is set,
// cuts off up to half of it.
func corruptFile(file string, truncate bool, rng *rand.Rand) error {
	info, err := os.Stat(file)
	if err != nil || info.Size() < 2 {
		return err
	}
	if truncate {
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

// recoveryTimeout is how long awaitRecovery waits. It's generous because a
// replaced member has to replay the entire run's log, which has taken over two
// minutes on a busy machine. Its predecessor's row is only removed after the
// leader's next pass over all messages, and the delay between passes is ten
// times as long as the previous pass took.
const recoveryTimeout = 10 * time.Minute

// awaitRecovery waits until every member is a running voter with all of its
// content, and every corrupted or replaced disk has been scrubbed. On timeout
// or cancellation, it returns the condition that was still unmet.
func (r *run) awaitRecovery() error {
	end, upTo := time.Now().Add(recoveryTimeout), uint64(0)
	for {
		err := r.checkRecovery(&upTo)
		if err == nil || time.Now().After(end) || r.ctx.Err() != nil {
			if err == nil {
				clear(r.damagedAt)
			}
			return err
		}
		r.sleep(200 * time.Millisecond)
	}
}

// checkRecovery returns nil if every member has recovered up to log index
// *upTo. If *upTo is zero, it's first set to the leader's commit index.
func (r *run) checkRecovery(upTo *uint64) error {
	leader, err := r.b.Leader(r.ctx)
	if err != nil {
		return err
	}
	status, err := r.b.Status(r.ctx, leader)
	if err != nil {
		return err
	}
	hosts := r.Topology.Hosts()
	if status.Boundary.Voters != hosts || status.Boundary.VotersUp != hosts || len(status.Members) != hosts {
		return fmt.Errorf("%d of %d voters are up, %d members", status.Boundary.VotersUp, status.Boundary.Voters, len(status.Members))
	}
	if *upTo == 0 { // pin the target, or new mail would keep moving it
		*upTo = status.Member.CommitIndex
	}
	for i, m := range r.b.Members {
		if err := r.checkMemberRecovery(i, m, *upTo); err != nil {
			return fmt.Errorf("%s: %w", m.Name, err)
		}
	}
	return nil
}

func (r *run) checkMemberRecovery(i int, m *loopback.Member, upTo uint64) error {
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
