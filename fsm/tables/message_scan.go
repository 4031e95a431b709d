package tables

import (
	"iter"
	"slices"
	"sync"

	"mailraft/internal/mail"
)

// This file reads the whole queue, for status reports and searches. Decoding takes
// nine tenths of the time, so the caller can skip rows or decode only part of
// them, and several CPUs share the work.

// Reading rows in batches is faster than looking them up one by one. These limits
// bound the CPUs in use, and the memory for messages with many recipients.
const (
	scanBatchSize  = 32
	maxScanBatches = 4
)

// ScanActive iterates over the active messages in ID order, starting at from. It calls
// decode concurrently and a little ahead, and skips the rows for which that returns nil.
func (v *View) ScanActive(from mail.ID, decode func(k, row []byte) *Message) iter.Seq[*Message] {
	return func(yield func(*Message) bool) {
		var wg sync.WaitGroup
		defer wg.Wait() // the caller may close v next

		var pending []chan []*Message
		yieldDownTo := func(n int) bool {
			for ; len(pending) > n; pending = pending[1:] {
				for _, m := range <-pending[0] {
					if m != nil && !yield(m) {
						return false
					}
				}
			}
			return true
		}

		for keys := range v.activeKeys(from) {
			done := make(chan []*Message, 1)
			pending = append(pending, done)
			wg.Go(func() {
				batch := make([]*Message, len(keys))
				for i, row := range v.GetAll(keys) {
					batch[i] = decode(keys[i], row)
				}
				done <- batch
			})
			if !yieldDownTo(maxScanBatches - 1) {
				return
			}
		}
		yieldDownTo(0)
	}
}

// ScanMessages is like Messages, but uses decode, and skips the rows for which that
// returns nil.
func (t Tables) ScanMessages(from mail.ID, decode func(k, row []byte) *Message) iter.Seq[*Message] {
	return func(yield func(*Message) bool) {
		for k, row := range t.Scan(Tab(TabMessage).ID(from), Tab(TabMessage).End()) {
			if m := decode(k, row); m != nil && !yield(m) {
				return
			}
		}
	}
}

// StartOfNewest returns an ID at or after which there are at most n active messages,
// and usually nearly that many.
func (t Tables) StartOfNewest(n int) (start mail.ID) {
	members := t.Settings().Members
	for _, m := range members {
		owned, left := Tab(TabOwner).Member(m.ID), n/len(members)
		for k := range t.ScanBack(owned, owned.End()) {
			if left--; left <= 0 {
				start = slices.MaxFunc([]mail.ID{start, LastID(k)}, mail.ID.Compare)
				break
			}
		}
	}
	return start
}

// activeKeys iterates over the keys of the active messages' rows in order, in batches.
// The index has a sorted list for each primary server, so this is a k-way merge.
func (t Tables) activeKeys(from mail.ID) iter.Seq[[][]byte] {
	return func(yield func([][]byte) bool) {
		var heads []mail.ID
		var nexts []func() (mail.ID, bool)
		for member := range t.Members() {
			next, stop := iter.Pull(t.idsBetween(Tab(TabOwner).Member(member.ID).ID(from), Tab(TabOwner).Member(member.ID).End()))
			defer stop()
			if id, ok := next(); ok {
				heads, nexts = append(heads, id), append(nexts, next)
			}
		}

		for len(heads) > 0 {
			var keys [][]byte
			for len(heads) > 0 && len(keys) < scanBatchSize {
				i := slices.Index(heads, slices.MinFunc(heads, mail.ID.Compare))
				keys = append(keys, Tab(TabMessage).ID(heads[i]))

				var ok bool
				if heads[i], ok = nexts[i](); !ok {
					heads, nexts = slices.Delete(heads, i, i+1), slices.Delete(nexts, i, i+1)
				}
			}
			if !yield(keys) {
				return
			}
		}
	}
}

// DecodeBrief is like DecodeMessage, but leaves out what the queue's totals don't
// need: Events, Fields, all of Content but its size, and all of Trace but the user
// and application.
func (t Tables) DecodeBrief(k, row []byte) *Message {
	// The outer fields hide the message's fields with the same numbers.
	var brief struct {
		Message
		Content struct {
			Size int64 `cbor:"2,keyasint"`
		} `cbor:"2,keyasint"`
		Trace struct {
			User        string `cbor:"7,keyasint"`
			Application string `cbor:"10,keyasint"`
		} `cbor:"4,keyasint"`
		Fields skipped `cbor:"5,keyasint"`
		Events skipped `cbor:"13,keyasint"`
	}
	t.Decode(k, row, &brief)

	m := &brief.Message
	m.Content.Size, m.Trace.User, m.Trace.Application = brief.Content.Size, brief.Trace.User, brief.Trace.Application
	m.uncompact(LastID(k))
	return m
}

// skipped is the type of a field that isn't decoded.
type skipped struct{}

func (*skipped) UnmarshalCBOR([]byte) error { return nil }
