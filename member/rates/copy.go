package rates

import (
	"context"
	"encoding/json"
	"fmt"
	"time"

	"mailraft/internal/mail"
)

// known has a bit for each minute of a ring that a member has.
type known []byte

func (k known) add(minute uint32) {
	i := minute % minutesKept
	k[i/8] |= 1 << (i % 8)
}

func (k known) has(minute uint32) bool {
	i := minute % minutesKept
	return int(i/8) < len(k) && k[i/8]&(1<<(i%8)) != 0
}

// copyRequest asks for all minutes except those that are known, by member.
type copyRequest map[mail.MemberID]known

// copyReply has encoded records, by member.
type copyReply map[mail.MemberID][]byte

const (
	copiesMax = 20_000          // records of one reply, so that it fits into an answer between members
	copyTime  = 2 * time.Second // to wait for one reply
)

// copyMissing copies the minutes that this member lacks from all other members.
func (h *History) copyMissing(ctx context.Context) {
	for id, addr := range h.Peers() {
		for {
			copied, err := h.copyFrom(ctx, addr)
			if err != nil {
				h.Logger.Debug("cannot copy the rates of mail, will retry", "member", id, "error", err)
			}
			if copied == 0 || err != nil {
				break
			}
		}
	}
}

// copyFrom returns the number of minutes that it has copied from a member. There may be more.
func (h *History) copyFrom(ctx context.Context, addr string) (copied int, err error) {
	ctx, cancel := context.WithTimeout(ctx, copyTime)
	defer cancel()
	request, err := json.Marshal(h.listKnown())
	if err != nil {
		return 0, err
	}
	b, err := h.Ask(ctx, addr, request)
	if err != nil {
		return 0, err
	}
	var reply copyReply
	if err := json.Unmarshal(b, &reply); err != nil {
		return 0, fmt.Errorf("decode the rates of mail: %w", err)
	}
	return h.storeCopies(reply), nil
}

func (h *History) listKnown() copyRequest {
	h.mu.Lock()
	defer h.mu.Unlock()
	q := copyRequest{}
	for id, r := range h.rings {
		k := make(known, minutesKept/8)
		for minute := range h.completeMinutes() {
			if _, ok := r.find(minute); ok {
				k.add(minute)
			}
		}
		q[id] = k
	}
	return q
}

// completeMinutes iterates over the minutes that are kept and have ended. The oldest one is left out,
// because the clock of another member may be a little ahead.
func (h *History) completeMinutes() func(yield func(uint32) bool) {
	return func(yield func(uint32) bool) {
		for minute := h.minute - minutesKept + 2; minute < h.minute; minute++ {
			if !yield(minute) {
				return
			}
		}
	}
}

// storeCopies stores the records that this member lacks, and returns their number. These may be its own
// records, if it has lost its file.
func (h *History) storeCopies(reply copyReply) (stored int) {
	h.mu.Lock()
	defer h.mu.Unlock()
	for id, b := range reply {
		to := h.ringOf(id)
		for ; len(b) >= recordSize; b = b[recordSize:] {
			r, ok := decodeRecord(b[:recordSize])
			if !ok || r.Minute >= h.minute || r.Minute+minutesKept <= h.minute {
				continue
			}
			if _, ok := to.find(r.Minute); !ok {
				h.put(to, r)
				stored++
			}
		}
	}
	return stored
}

// HandleCopy answers a request that another member has sent with Config.Ask.
func (h *History) HandleCopy(request []byte) ([]byte, error) {
	var q copyRequest
	if err := json.Unmarshal(request, &q); err != nil {
		return nil, mail.Replyf(501, "5.5.4", "malformed request for the rates of mail")
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	reply, left := copyReply{}, copiesMax
	for id, r := range h.rings {
		for minute := range h.completeMinutes() {
			if x, ok := r.find(minute); ok && !q[id].has(minute) && left > 0 {
				reply[id] = x.encode(reply[id])
				left--
			}
		}
	}
	return json.Marshal(reply)
}
