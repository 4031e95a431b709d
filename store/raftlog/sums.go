package raftlog

import (
	"encoding/binary"
	"hash/crc32"
	"slices"

	"github.com/hashicorp/raft"
)

// bbolt has no checksums, so it would return damaged values without an error. Therefore entries,
// term and vote have checksums of their own.
//
// The checksum of an entry is in its Extensions, a field that Raft leaves to the log store. The
// checksum is added when the entry is stored, and verified and removed when the entry is read. So
// other members never get the checksum.
const sumLen = 4

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

func entrySum(l *raft.Log) uint32 {
	var head [17]byte
	binary.BigEndian.PutUint64(head[:], l.Index)
	binary.BigEndian.PutUint64(head[8:], l.Term)
	head[16] = byte(l.Type)
	return crc32.Update(crc32.Checksum(head[:], castagnoli), castagnoli, l.Data)
}

// withChecksums returns copies of entries with their checksums.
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

// checkEntry verifies the checksum of the entry that was read at index, and removes it.
func checkEntry(index uint64, l *raft.Log) error {
	sum := l.Extensions
	l.Extensions = nil
	if l.Index != index || len(sum) != sumLen || binary.BigEndian.Uint32(sum) != entrySum(l) {
		return damaged("checksum mismatch in entry %d", index)
	}
	return nil
}

// seal appends the checksum to a value that is not an entry, such as the term or the vote.
func seal(key, val []byte) []byte {
	return binary.BigEndian.AppendUint32(slices.Clone(val), recordSum(key, val))
}

// unseal verifies and removes the checksum that seal has appended. All values begin with a
// number of 8 bytes.
func unseal(key, rec []byte) ([]byte, error) {
	n := len(rec) - sumLen
	if n < 8 || binary.BigEndian.Uint32(rec[n:]) != recordSum(key, rec[:n]) {
		return nil, damaged("checksum mismatch in %q", key)
	}
	return rec[:n], nil
}

// readSealed returns the verified value of a key, or ErrNotFound.
func readSealed(db Bolt, key []byte) ([]byte, error) {
	rec, err := db.Get(key)
	if err != nil {
		return nil, err
	}
	return unseal(key, rec)
}

func recordSum(key, val []byte) uint32 {
	return crc32.Update(crc32.Checksum(key, castagnoli), castagnoli, val)
}
