package raftlog

import (
	"maps"
	"slices"
	"sync"

	"github.com/hashicorp/raft"
)

const (
	blockEntries = 1024
	entryCost    = 128 // approximate size of an entry without its data, in bytes
)

// sizes estimates how many bytes the entries of the log need. Raft limits the log only by the number
// of entries, but the disk needs a limit in bytes (see Store.EntriesToKeep). The size of the file
// does not help, because the file never shrinks.
//
// sizes counts in blocks of blockEntries indexes, which is exact enough to decide how many entries
// to keep.
type sizes struct {
	mu     sync.Mutex
	blocks map[uint64]block // by index/blockEntries
}

type block struct {
	entries uint64
	bytes   int64
}

func (s *sizes) addEntry(index uint64, n int64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.blocks == nil {
		s.blocks = map[uint64]block{}
	}
	b := s.blocks[index/blockEntries]
	s.blocks[index/blockEntries] = block{entries: b.entries + 1, bytes: b.bytes + n}
}

func (s *sizes) addLogs(logs []*raft.Log) {
	for _, l := range logs {
		s.addEntry(l.Index, int64(len(l.Data))+entryCost)
	}
}

// removeRange subtracts the entries from lo to hi. If only a part of a block is removed, it
// assumes that its entries have equal sizes.
func (s *sizes) removeRange(lo, hi uint64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for i, b := range s.blocks { // in any order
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

func (s *sizes) total() (n int64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, b := range s.blocks {
		n += b.bytes
	}
	return n
}

// countNewest returns how many of the newest entries fit into limit bytes, in whole blocks.
// It returns at least the newest block.
func (s *sizes) countNewest(limit int64) (n uint64) {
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
