package queuemirror

import (
	"context"
	"crypto/sha256"
	"time"

	"mailraft/internal/await"

	"github.com/fxamacker/cbor/v2"
)

const (
	maxBatchBytes = 8 << 20
	maxBatchFiles = 200
)

// A batch collects the copies for one Put call.
type batch struct {
	copies map[string][]byte
	bytes  int
}

func (b *batch) isFull() bool { return len(b.copies) >= maxBatchFiles || b.bytes >= maxBatchBytes }

// addToBatch adds a file to b if its copy is missing or outdated and the quota
// allows. The file is marked as copied immediately. That's safe because a
// failed Put causes a disconnect, which clears that state.
func (s *sender) addToBatch(b *batch, sp *spool, name string, f *queueFile) {
	isCurrent := f.hasCopy() && f.read == f.copied
	isInQueue := f.queue != maildrop && f.queue != ""
	if isCurrent || !isInQueue {
		return
	}

	// Check the quota before reading as well as after, so that we don't reread
	// a flood of mail in every round.
	if !s.hasSpaceFor(f) {
		return
	}
	msg, err := sp.readMessage(name, f)
	if err != nil {
		return // keep any old copy; a file without one counts as unmirrored
	}
	encoded, _ := cbor.Marshal(msg) // can't fail for this type
	f.read = Version{Digest: sha256.Sum256(encoded), Bytes: copyCost(encoded)}
	if f.read == f.copied || !s.hasSpaceFor(f) {
		return
	}

	if b.copies == nil {
		b.copies = map[string][]byte{}
	}
	s.available -= f.growth()
	b.copies[name], f.copied = encoded, f.read
	b.bytes += len(encoded)
}

// hasSpaceFor reports whether a new copy of f would fit in the receiver's
// quota. If not, it sets outOfSpace.
func (s *sender) hasSpaceFor(f *queueFile) bool {
	fits := fitsQuota(f.growth(), s.available)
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
	if err := s.recordNextMark(sp); err != nil {
		return err
	}

	start := time.Now()
	if err := s.call(ctx, "Put", PutRequest{Mark: s.mark, Copies: b.copies}, new(struct{}), b.bytes); err != nil {
		return err
	}

	// During a flood, use only half of the network and disk time, so that
	// mailbox replication can keep up.
	if len(b.copies) > 1 && b.isFull() {
		await.Sleep(ctx, min(time.Since(start), roundInterval))
	}
	*b = batch{}
	return nil
}
