package queuemirror

import (
	"context"
	"crypto/sha256"
	"time"

	"mailraft/internal/await"

	"github.com/fxamacker/cbor/v2"
)

// The sender uploads queue files in batches, so that a burst of mail doesn't
// need an RPC for every message. A round sends its batch as soon as it reaches
// either of these limits.
const (
	maxBatchBytes = 8 << 20
	maxBatchFiles = 200
)

// A batch collects the copies for one call to the receiver's Put method.
type batch struct {
	// copies holds the CBOR-encoded messages, by queue ID.
	copies map[string][]byte
	bytes  int
}

func (b *batch) isFull() bool { return len(b.copies) >= maxBatchFiles || b.bytes >= maxBatchBytes }

// addIfOutdated adds f, whose queue ID is name, to b if its copy is missing or
// outdated and the receiver's disk quota allows.
//
// f.copyVersion and s.availableQuota are updated right away, as if the receiver
// had already stored the copy. That's safe because a failed Put makes the
// sender disconnect, and the next session gets both from the receiver.
func (s *sender) addIfOutdated(b *batch, sp *spool, name string, f *queueFile) {
	// Files in maildrop aren't mirrored, because Postfix hasn't checked them yet.
	isUpToDate := f.hasCopy() && f.diskVersion == f.copyVersion
	isInQueue := f.queue != maildrop && f.queue != ""
	if isUpToDate || !isInQueue {
		return
	}

	// Check the quota before reading, so that we don't reread a flood of mail
	// in every round only to find that it doesn't fit. Until diskVersion is
	// set, hasSpaceFor goes by the queue file's size. That leaves out the
	// bounce and trace logs, so we check again below.
	if !s.hasSpaceFor(f) {
		return
	}
	msg, err := sp.readMessage(name, f)
	if err != nil {
		return // keep any old copy; a file without one counts as unmirrored
	}
	encoded, _ := cbor.Marshal(msg) // can't fail for this type
	f.diskVersion = Version{Digest: sha256.Sum256(encoded), Bytes: quotaCost(encoded)}
	if f.diskVersion == f.copyVersion || !s.hasSpaceFor(f) {
		return
	}

	if b.copies == nil {
		b.copies = map[string][]byte{}
	}
	s.availableQuota -= f.quotaGrowth()
	b.copies[name], f.copyVersion = encoded, f.diskVersion
	b.bytes += len(encoded)
}

// hasSpaceFor reports whether the receiver's quota has room for the bytes by
// which the new copy of f exceeds any old one. If not, it sets s.outOfSpace for
// the rest of the round, so that the status can report why mail isn't being
// mirrored.
func (s *sender) hasSpaceFor(f *queueFile) bool {
	fits := fitsQuota(f.quotaGrowth(), s.availableQuota)
	if !fits {
		s.outOfSpace = true
	}
	return fits
}

// send durably stores b on the other server, then empties it.
func (s *sender) send(ctx context.Context, sp *spool, b *batch) error {
	if len(b.copies) == 0 {
		return nil
	}
	// The receiver later uses the mark to detect a spool that was restored from a
	// snapshot (see history.go).
	if err := s.recordNextMark(sp); err != nil {
		return err
	}

	// The call's timeout grows with b.bytes.
	start := time.Now()
	if err := s.call(ctx, "Put", PutRequest{Mark: s.mark, Copies: b.copies}, new(struct{}), b.bytes); err != nil {
		return err
	}

	// A full batch of several files suggests a mail flood. Sleep for as long as
	// the call took, up to one round, to leave half of the network and disk
	// time for mailbox replication.
	if len(b.copies) > 1 && b.isFull() {
		await.Sleep(ctx, min(time.Since(start), roundInterval))
	}
	*b = batch{}
	return nil
}
