package raftlog

import (
	"maps"
	"slices"
	"sync"

	"github.com/hashicorp/raft"
)

const (
	blockEntries  = 1024
	entryOverhead = 128 // approximate overhead per entry, in bytes
)

// sizeTracker estimates the total size of the log's entries. Raft only limits
// the number of entries, but we need a limit in bytes (see
// Store.EntriesToKeep). The file's size is no guide, because bbolt never
// shrinks it.
//
// Sizes are tracked per block of blockEntries indexes, which is accurate enough
// for deciding how many entries to keep.
type sizeTracker struct {
	mu     sync.Mutex
	blocks map[uint64]block // keyed by index/blockEntries
}

// block holds the totals for one range of blockEntries consecutive log indexes.
type block struct {
	entries uint64
	bytes   int64
}

// addEntry records that the entry at index takes up n bytes.
func (s *sizeTracker) addEntry(index uint64, n int64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.blocks == nil {
		s.blocks = map[uint64]block{}
	}
	b := s.blocks[index/blockEntries]
	s.blocks[index/blockEntries] = block{entries: b.entries + 1, bytes: b.bytes + n}
}

func (s *sizeTracker) addLogs(logs []*raft.Log) {
	for _, l := range logs {
		s.addEntry(l.Index, int64(len(l.Data))+entryOverhead)
	}
}

// removeRange subtracts entries lo through hi. When removing part of a block,
// it assumes that the block's entries are all the same size.
func (s *sizeTracker) removeRange(lo, hi uint64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for i, b := range s.blocks { // order doesn't matter
		first := max(lo, i*blockEntries)
		last := min(hi, i*blockEntries+blockEntries-1)
		if first > last {
			continue
		}
		n := min(last-first+1, b.entries)
		if n == b.entries {
			delete(s.blocks, i)
			continue
		}
		s.blocks[i] = block{entries: b.entries - n, bytes: b.bytes - b.bytes/int64(b.entries)*int64(n)}
	}
}

func (s *sizeTracker) total() (n int64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, b := range s.blocks {
		n += b.bytes
	}
	return n
}

// countNewest returns how many of the newest entries fit in limit bytes,
// counting whole blocks. The newest block is always included.
func (s *sizeTracker) countNewest(limit int64) (n uint64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	keys := slices.Sorted(maps.Keys(s.blocks))
	for _, i := range slices.Backward(keys) {
		b := s.blocks[i]
		limit -= b.bytes
		if limit < 0 && n > 0 {
			break
		}
		n += b.entries
	}
	return n
}
