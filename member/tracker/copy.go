package tracker

import (
	"context"
	"fmt"
	"time"

	"mailraft/cluster/link"
	"mailraft/cluster/pki"
	"mailraft/fsm/tables"
	"mailraft/internal/await"
	"mailraft/internal/mail"
	"mailraft/store/tracking"
)

// Each member writes its tracking records from the replicated state. A member that is new, or was down for long,
// has never seen the messages that left the state meanwhile. That period is a gap. This file fills it with
// the records of the other members of its shard.

// copyRequest asks another member for the records of a gap, the newest first.
type copyRequest struct {
	Gap gap `cbor:"1,keyasint"`
}

// copyReply has the next records. There are no more if it is empty.
type copyReply struct {
	Records []copiedRecord `cbor:"1,keyasint,omitempty"`
}

type copiedRecord struct {
	ID   mail.ID `cbor:"1,keyasint"`
	Body []byte  `cbor:"2,keyasint"`
}

const copyBytesMax = 256 << 10 // bytes of one reply

// kindCopy is the kind of a copyRequest. It is no link.Method, because records are sent as CBOR, as they are stored.
const kindCopy byte = 0x2a

// HandleRequests registers the handlers that answer the trackers of other members.
func (t *Tracker) HandleRequests(mux link.Mux) {
	searchMethod.Handle(mux, t.HandleSearch)
	mux.Add(kindCopy, t.HandleCopy)
}

// HandleCopy answers the copyRequest of another member.
func (t *Tracker) HandleCopy(_ context.Context, _ pki.Identity, request []byte) ([]byte, error) {
	var q copyRequest
	if err := tables.Dec.Unmarshal(request, &q); err != nil {
		return nil, mail.Replyf(501, "5.5.4", "malformed request for tracking records")
	}
	var r copyReply
	size := 0
	err := t.Store.Search(tracking.Query{Since: q.Gap.Since, Before: q.Gap.Before}, func(x tracking.Record) bool {
		if !isRejection(x.ID) { // records of rejected mail stay on the member that has rejected it
			r.Records = append(r.Records, copiedRecord{ID: x.ID, Body: x.Body})
			size += len(x.Body)
		}
		return size < copyBytesMax
	})
	if err != nil {
		return nil, err
	}
	return tables.Enc.Marshal(r)
}

// copyMissing copies the records of gaps from other members until ctx ends.
func (t *Tracker) copyMissing(ctx context.Context) {
	var c copier
	for {
		if t.MayCopy() {
			t.copyGap(ctx, &c)
		}
		if !await.Sleep(ctx, copyEvery) {
			return
		}
	}
}

// copier remembers which members have been asked for the records of a gap.
type copier struct {
	gap   gap
	asked map[mail.MemberID]bool
}

// copyGap copies the records of the present gap. It asks all other members of the shard, because each of them may have
// been down, or have deleted old records for lack of space. The gap stays until all of them have replied.
func (t *Tracker) copyGap(ctx context.Context, c *copier) {
	missing := t.reached().Missing
	if missing.Before.IsZero() {
		return
	}
	if c.gap != missing {
		*c = copier{gap: missing, asked: map[mail.MemberID]bool{}}
	}

	shard, _ := t.Shard() // it is known, because Follow has found the gap
	settings := t.State.Settings()
	waiting := false
	for id, addr := range t.Peers() {
		if peer := settings.Member(id); c.asked[id] || peer != nil && !peer.InShard(shard) {
			continue
		}
		if err := t.copyFrom(ctx, addr, missing); err != nil {
			t.Logger.Debug("cannot copy tracking records, will retry", "member", id, "error", err)
			waiting = true
			continue
		}
		c.asked[id] = true
	}

	if !waiting {
		t.endGap(missing)
	}
}

// endGap records that no records of a gap are missing any more. It does nothing if the gap has grown.
func (t *Tracker) endGap(copied gap) {
	t.mu.Lock()
	defer t.mu.Unlock()
	at := t.at
	if at.Missing != copied {
		return
	}
	at.Missing = gap{}
	if err := t.store(nil, at); err != nil {
		t.Logger.Warn("cannot mark tracking records as complete, will retry", "error", err)
	}
}

// copyFrom copies the records of a gap from one member.
func (t *Tracker) copyFrom(ctx context.Context, addr string, missing gap) error {
	for {
		request, err := tables.Enc.Marshal(copyRequest{missing})
		if err != nil {
			return err
		}
		b, err := t.Caller.Call(ctx, addr, kindCopy, request)
		if err != nil {
			return err
		}

		var r copyReply
		if err := tables.Dec.Unmarshal(b, &r); err != nil {
			return fmt.Errorf("decode tracking records: %w", err)
		}
		if len(r.Records) == 0 {
			return nil
		}

		missing.Before = r.Records[len(r.Records)-1].ID
		if err := t.storeCopied(ctx, r.Records); err != nil {
			return err
		}
	}
}

// storeCopied stores the copied records that this member lacks.
func (t *Tracker) storeCopied(ctx context.Context, copies []copiedRecord) error {
	p := t.State.Settings().Params
	if p.TrackingHoldTime == 0 { // records are kept for no time, so tracking is off
		return nil
	}

	began := time.Now()
	var records []tracking.Record
	for _, x := range copies {
		copied, err := decodeRow(x.ID, x.Body)
		if err != nil {
			return err
		}
		own, err := t.find(x.ID)
		if err != nil {
			return err
		}

		// A copy replaces an own record only if the message is undelivered (active) in the own one, and finished in
		// the copy.
		isNewer := own == nil || own.Active() && copied.Status >= tables.StatusFinished
		if !isNewer {
			continue
		}
		r, err := copied.record(p.TrackingSubjects)
		if err != nil {
			return err
		}
		records = append(records, r)
	}

	if err := t.Store.Write(records, nil); err != nil {
		return err
	}
	return yieldProcessor(ctx, began)
}
