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

// Each member builds its tracking records from the replicated state. A member
// that is new, or has been down for a long time, never sees the messages that
// expired from the state in its absence, which leaves a gap in its records.
// Tracker.Follow detects the gap and saves it in the tracker's position. This
// file backfills the gap from the other members of the shard, which record the
// same mail.

// copyRequest requests another member's records for a gap, newest first.
// BeforeID is zero if there is no gap.
type copyRequest struct {
	Gap gap `cbor:"1,keyasint"`
}

// copyResponse carries one batch of records. An empty batch means there are no more.
type copyResponse struct {
	Records []copiedRecord `cbor:"1,keyasint,omitempty"`
}

type copiedRecord struct {
	ID   mail.ID `cbor:"1,keyasint"`
	Body []byte  `cbor:"2,keyasint"`
}

const maxCopyBytes = 256 << 10 // a response ends with the record that reaches this size

// kindCopy identifies a copyRequest on the wire. We don't use a link.Method
// because the records are sent in their stored CBOR form.
const kindCopy byte = 0x2a

// HandleRequests registers the handlers for other members' search and backfill
// requests.
func (t *Tracker) HandleRequests(mux link.Mux) {
	searchMethod.Handle(mux, t.HandleSearch)
	mux.Add(kindCopy, t.HandleCopy)
}

// HandleCopy serves another member's backfill request. It takes a CBOR-encoded
// copyRequest and returns an encoded copyResponse.
func (t *Tracker) HandleCopy(_ context.Context, _ pki.Identity, request []byte) ([]byte, error) {
	var req copyRequest
	if err := tables.Dec.Unmarshal(request, &req); err != nil {
		return nil, mail.Replyf(501, "5.5.4", "malformed request for tracking records")
	}
	var resp copyResponse
	size := 0
	err := t.Store.Search(tracking.Query{Since: req.Gap.Since, Before: req.Gap.BeforeID}, func(x tracking.Record) bool {
		if !isRejection(x.ID) { // records of rejected mail stay on the member that created them
			resp.Records = append(resp.Records, copiedRecord{ID: x.ID, Body: x.Body})
			size += len(x.Body)
		}
		return size < maxCopyBytes
	})
	if err != nil {
		return nil, err
	}
	return tables.Enc.Marshal(resp)
}

// runBackfill fills gaps from other members' records until ctx is canceled. It
// holds off while MayBackfill is false, because fetching missing message
// content takes priority.
func (t *Tracker) runBackfill(ctx context.Context) {
	var progress backfillProgress
	for {
		if t.MayBackfill() {
			t.backfillGap(ctx, &progress)
		}
		if !await.Sleep(ctx, backfillInterval) {
			return
		}
	}
}

// backfillProgress tracks which members we've finished copying a gap from.
type backfillProgress struct {
	gap  gap
	done map[mail.MemberID]bool
}

// backfillGap makes one attempt to fill the current gap, if there is one. It
// queries every other member of the shard, since any one of them may have been
// down or have deleted old records to free space. The gap is closed once
// they've all responded, even if some of its records were never found.
func (t *Tracker) backfillGap(ctx context.Context, progress *backfillProgress) {
	missing := t.currentPosition().Gap
	if missing.BeforeID.IsZero() {
		return
	}
	if progress.gap != missing {
		*progress = backfillProgress{gap: missing, done: map[mail.MemberID]bool{}}
	}

	shard, _ := t.Shard() // must be known, or Follow wouldn't have detected a gap
	settings := t.State.Settings()
	incomplete := false
	for id, addr := range t.Peers() {
		// Ask a peer even if our state doesn't list it, since we can't rule out
		// that it's in the shard.
		if peer := settings.Member(id); progress.done[id] || peer != nil && !peer.InShard(shard) {
			continue
		}
		if err := t.copyFrom(ctx, addr, missing); err != nil {
			t.Logger.Debug("cannot copy tracking records, will retry", "member", id, "error", err)
			incomplete = true
			continue
		}
		progress.done[id] = true
	}

	if !incomplete {
		t.closeGap(missing)
	}
}

// closeGap marks a gap as filled, unless it has grown since we started copying.
func (t *Tracker) closeGap(copied gap) {
	t.mu.Lock()
	defer t.mu.Unlock()
	at := t.pos
	if at.Gap != copied {
		return
	}
	at.Gap = gap{}
	if err := t.writeWithPosition(nil /* records */, at); err != nil {
		t.Logger.Warn("cannot mark tracking records as complete, will retry", "error", err)
	}
}

// copyFrom copies all records in the gap from the member at addr.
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

		var resp copyResponse
		if err := tables.Dec.Unmarshal(b, &resp); err != nil {
			return fmt.Errorf("decode tracking records: %w", err)
		}
		if len(resp.Records) == 0 {
			return nil
		}

		// Records arrive newest first, so continue below the oldest one.
		missing.BeforeID = resp.Records[len(resp.Records)-1].ID
		if err := t.storeCopied(ctx, resp.Records); err != nil {
			return err
		}
	}
}

// storeCopied stores the copied records that this member doesn't have, or only
// has in an outdated form. It leaves the position alone, so an interrupted
// backfill starts over and skips what's already stored. It then sleeps to limit
// CPU use.
func (t *Tracker) storeCopied(ctx context.Context, copies []copiedRecord) error {
	p := t.State.Settings().Params
	if p.TrackingHoldTime == 0 { // tracking is disabled
		return nil
	}

	start := time.Now()
	var records []tracking.Record
	for _, x := range copies {
		copied, err := decodeRow(x.ID, x.Body)
		if err != nil {
			return err
		}
		local, err := t.loadRecord(x.ID)
		if err != nil {
			return err
		}

		// Only replace a local record if it's still active (being delivered)
		// and the copy no longer is. The status comparison is the opposite of
		// Active, a method that copied's type doesn't have.
		isNewer := local == nil || local.Active() && copied.Status >= tables.StatusFinished
		if !isNewer {
			continue
		}
		// toRecord drops the subject unless TrackingSubjects is set.
		r, err := copied.toRecord(p.TrackingSubjects)
		if err != nil {
			return err
		}
		records = append(records, r)
	}

	if err := t.Store.Write(records, nil /* position */); err != nil {
		return err
	}
	return throttle(ctx, start)
}
