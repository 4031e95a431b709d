package raftlog

import (
	"encoding/binary"
	"hash/crc32"
	"slices"

	"github.com/hashicorp/raft"
)

// bbolt doesn't checksum its data and would silently return corrupt values, so
// we add our own checksums to entries, the term and the vote.
//
// An entry's checksum is stored in its Extensions field, which Raft itself
// doesn't use. It's added on write, and verified and stripped on read, so it's
// never sent to other members.
const sumLen = 4

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// entrySum returns the CRC-32C of l's index, term, type and data.
func entrySum(l *raft.Log) uint32 {
	var head [17]byte
	binary.BigEndian.PutUint64(head[:], l.Index)
	binary.BigEndian.PutUint64(head[8:], l.Term)
	head[16] = byte(l.Type)
	return crc32.Update(crc32.Checksum(head[:], castagnoli), castagnoli, l.Data)
}

// withChecksums returns shallow copies of logs, with each entry's Extensions
// replaced by its checksum.
func withChecksums(logs []*raft.Log) []*raft.Log {
	copies := make([]raft.Log, len(logs))
	sums := make([]byte, 0, sumLen*len(logs))
	out := make([]*raft.Log, len(logs))
	for i, l := range logs {
		sums = binary.BigEndian.AppendUint32(sums, entrySum(l))
		copies[i] = *l
		copies[i].Extensions = sums[sumLen*i : sumLen*(i+1) : sumLen*(i+1)]
		out[i] = &copies[i]
	}
	return out
}

// checkEntry verifies that l has the expected index and a valid checksum, and
// strips the checksum.
func checkEntry(index uint64, l *raft.Log) error {
	sum := l.Extensions
	l.Extensions = nil
	if l.Index != index || len(sum) != sumLen || binary.BigEndian.Uint32(sum) != entrySum(l) {
		return corruptionErrorf("checksum mismatch in entry %d", index)
	}
	return nil
}

// seal returns a copy of val with a checksum of key and val appended. It's used
// for values other than log entries, such as the term and the vote.
func seal(key, val []byte) []byte {
	return binary.BigEndian.AppendUint32(slices.Clone(val), keyValueSum(key, val))
}

// unseal verifies and strips the checksum added by seal. Every sealed value
// starts with a uint64, so the result is at least 8 bytes long.
func unseal(key, rec []byte) ([]byte, error) {
	n := len(rec) - sumLen
	if n < 8 || binary.BigEndian.Uint32(rec[n:]) != keyValueSum(key, rec[:n]) {
		return nil, corruptionErrorf("checksum mismatch in %q", key)
	}
	return rec[:n], nil
}

// readSealed returns the verified value for key, or ErrNotFound.
func readSealed(db Bolt, key []byte) ([]byte, error) {
	rec, err := db.Get(key)
	if err != nil {
		return nil, err
	}
	return unseal(key, rec)
}

func keyValueSum(key, val []byte) uint32 {
	return crc32.Update(crc32.Checksum(key, castagnoli), castagnoli, val)
}
