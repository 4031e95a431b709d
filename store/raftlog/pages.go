package raftlog

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/fnv"
	"io"
	"math/bits"
	"slices"
)

// This file validates a bbolt file before bbolt opens it, because bbolt trusts
// its pages:
//
//   - A corrupt page causes a panic in one of bbolt's goroutines, which kills
//     the process.
//   - A truncated file causes a fault when the memory map is accessed.
//   - If the newer meta page is corrupt, bbolt silently uses the older one.
//     That rolls back the last transaction, which may be an append or vote that
//     we've already acknowledged.
//
// A bbolt file starts with two meta pages, which transactions overwrite in
// turn. They point to a B+ tree of buckets. Each bucket is itself a B+ tree,
// with keys and values in its leaves. We walk all of these trees. There's no
// freelist page to check, because we open bbolt with NoFreelistSync.
//
// A tree page consists of a header, an array of fixed-size elements, and then
// the keys and values. A large one continues into overflow pages. The format is
// defined in bbolt's internal/common package. These are the fields we read,
// with their byte offsets:
//
//	page header:    0 page ID, 8 page type, 10 element count, 12 overflow pages
//	branch element: 0 key position, 4 key length, 8 child page ID
//	leaf element:   0 flags, 4 key position, 8 key length, 12 value length
//
// A key's position is relative to its element, and a value directly follows its
// key.
const (
	pageHeaderLen   = 16
	pageElementLen  = 16
	bucketHeaderLen = 16 // a bucket's header: root page ID and sequence number
	metaLen         = 64

	pageBranch   = 0x01
	pageLeaf     = 0x02
	pageMeta     = 0x04
	flagIsBucket = 0x01
	boltMagic    = 0xED0CDAED
	boltVersion  = 2
	maxDepth     = 32
)

// ErrDamaged means that one of the log's files is corrupt or missing.
var ErrDamaged = errors.New("the raft log is corrupt")

func corruptionErrorf(format string, a ...any) error {
	return fmt.Errorf("%w: "+format, append([]any{ErrDamaged}, a...)...)
}

// Nearby pages are fetched in a single read, because reading them individually
// would dominate the running time.
const (
	maxRead = 256 << 10 // maximum read-ahead in bytes
	maxGap  = 8         // maximum distance, in pages, between two pages that are read together
)

var native = binary.NativeEndian

// pages reads and validates the pages of a bbolt file.
type pages struct {
	meta         // the newer of the two meta pages
	f            io.ReaderAt
	bytesPerPage uint64   // from meta page 0; used instead of meta.pageSize, which may come from page 1 and isn't validated
	visited      []uint64 // bitmap of visited pages; EraseDeleted erases the others, so check must visit every page in use
	buf          []byte   // most recently read pages
	bufStart     uint64   // ID of the first page in buf
}

type meta struct {
	pageSize  uint64
	root      uint64 // root page of the bucket tree
	pageCount uint64
	txid      uint64 // transaction ID; the meta page with the higher one is current
}

// readMeta reads and verifies meta page id (0 or 1), which starts at byte
// offset at. The metadata follows the page header, and has these byte offsets:
//
//	0 magic number, 4 version, 8 page size, 16 root page ID,
//	40 page count, 48 transaction ID, 56 FNV-1a checksum of the preceding bytes
func readMeta(f io.ReaderAt, at int64, id uint64) (meta, error) {
	b := make([]byte, pageHeaderLen+metaLen)
	if _, err := f.ReadAt(b, at); err != nil {
		return meta{}, corruptionErrorf("meta page %d: %w", id, err)
	}
	h := fnv.New64a()
	m := b[pageHeaderLen:]
	h.Write(m[:metaLen-8])
	isMeta := native.Uint64(b) == id && native.Uint16(b[8:]) == pageMeta
	isKnownFormat := native.Uint32(m) == boltMagic && native.Uint32(m[4:]) == boltVersion
	if !isMeta || !isKnownFormat || native.Uint64(m[metaLen-8:]) != h.Sum64() {
		return meta{}, corruptionErrorf("checksum mismatch in meta page %d", id)
	}
	return meta{
		pageSize:  uint64(native.Uint32(m[8:])),
		root:      native.Uint64(m[16:]),
		pageCount: native.Uint64(m[40:]),
		txid:      native.Uint64(m[48:]),
	}, nil
}

// openPages validates both meta pages, since we can't tell whether a corrupt
// one was the newer. It also checks that length, the file's size in bytes,
// covers all of its pages.
func openPages(f io.ReaderAt, length int64) (*pages, error) {
	first, err := readMeta(f, 0 /* at */, 0 /* id */)
	if err != nil {
		return nil, err
	}
	if first.pageSize < 1024 || bits.OnesCount64(first.pageSize) != 1 {
		return nil, corruptionErrorf("invalid page size %d", first.pageSize)
	}
	m, err := readMeta(f, int64(first.pageSize), 1)
	if err != nil {
		return nil, err
	}
	if m.txid < first.txid {
		m = first
	}
	if m.pageCount > uint64(length)/first.pageSize {
		return nil, corruptionErrorf("the file is %d bytes, expected at least %d", length, m.pageCount*first.pageSize)
	}
	return &pages{f: f, meta: m, bytesPerPage: first.pageSize, visited: make([]uint64, m.pageCount/64+1)}, nil
}

// check validates every page in use, calling visit for each key and value in
// every bucket. The slices are only valid until visit returns.
func (p *pages) check(visit func(bucket, key, value []byte) error) error {
	return p.walkTree(p.root, func(flags uint32, name, value []byte) error {
		if flags&flagIsBucket == 0 {
			return corruptionErrorf("%q is not a bucket", name)
		}

		// We're still iterating over a page in p.buf, so walk the bucket with
		// a separate buffer. The bitmap of visited pages remains shared.
		bucket := *p
		bucket.buf = nil
		return bucket.walkBucket(name, value, visit)
	})
}

// walkBucket visits every key in a bucket. entry is the bucket's value in the
// root bucket. It starts with the bucket's root page ID, which is 0 if the
// bucket is small enough for its only leaf page to follow inline. A key with
// flags would be a nested bucket, which the log doesn't use.
func (p *pages) walkBucket(name, entry []byte, visit func(bucket, key, value []byte) error) error {
	each := func(flags uint32, key, value []byte) error {
		if flags != 0 {
			return corruptionErrorf("key %q of bucket %q has flags %x", key, name, flags)
		}
		return visit(name, key, value)
	}
	if len(entry) < bucketHeaderLen {
		return corruptionErrorf("bucket %q is only %d bytes", name, len(entry))
	}
	if root := native.Uint64(entry); root != 0 {
		return p.walkTree(root, each)
	}
	if len(entry) < bucketHeaderLen+pageHeaderLen || native.Uint16(entry[bucketHeaderLen+8:]) != pageLeaf {
		return corruptionErrorf("bucket %q is malformed", name)
	}
	var last []byte
	return walkLeaf(entry[bucketHeaderLen:], 0 /* id */, nil /* low */, &last, each)
}

type leafVisitor func(flags uint32, key, value []byte) error

// walkTree validates the B+ tree rooted at page root, and calls visit for each
// leaf element in key order.
func (p *pages) walkTree(root uint64, visit leafVisitor) error {
	var last []byte
	return p.walkNode(root, 1 /* ahead */, 0 /* depth */, nil /* low */, &last, visit)
}

// walkNode does an in-order walk of the subtree at page id, checking that its
// keys are sorted. Each key must be at least low, the parent's key for this
// subtree, and greater than *last, the previously visited key. ahead is the
// number of pages to fetch if a read is needed.
func (p *pages) walkNode(id, ahead uint64, depth int, low []byte, last *[]byte, visit leafVisitor) error {
	if depth > maxDepth {
		return corruptionErrorf("tree depth exceeds %d", maxDepth)
	}

	b, err := p.readTreePage(id, ahead)
	if err != nil {
		return err
	}
	if native.Uint16(b[8:]) == pageLeaf {
		return walkLeaf(b, id, low, last, visit)
	}

	b = bytes.Clone(b) // walking the children overwrites the buffer
	n := int(native.Uint16(b[10:]))
	if n == 0 || pageHeaderLen+n*pageElementLen > len(b) {
		return corruptionErrorf("page %d has %d elements", id, n)
	}

	for i := range n {
		at := pageHeaderLen + i*pageElementLen
		k, ok := sliceAt(b, at, native.Uint32(b[at:]), native.Uint32(b[at+4:]))
		// For the first key, checking low is enough, since an ancestor has
		// already compared that with *last.
		isOrdered := bytes.Compare(k, low) >= 0 && (i == 0 || bytes.Compare(k, *last) > 0)
		if !ok || !isOrdered {
			return corruptionErrorf("page %d: key %d is out of bounds or out of order", id, i)
		}
		if err := p.walkNode(childID(b, i), p.countNearby(b, i, n), depth+1, k, last, visit); err != nil {
			return err
		}
	}
	return nil
}

func childID(b []byte, i int) uint64 { return native.Uint64(b[pageHeaderLen+i*pageElementLen+8:]) }

// countNearby decides how far to read ahead when loading child i of branch page
// b, which has n children. It returns a number of pages, starting at that
// child, that also covers the following children as long as they're close
// together in the file.
func (p *pages) countNearby(b []byte, i, n int) uint64 {
	first := childID(b, i)
	if p.isBuffered(first, 1) {
		return 1
	}
	last := first
	for i++; i < n; i++ {
		next := childID(b, i)
		if next <= last || next-last > maxGap || next-first >= maxRead/p.bytesPerPage {
			break
		}
		last = next
	}
	return last - first + 1
}

// walkLeaf visits each element of leaf page b. low and last are as for walkNode.
func walkLeaf(b []byte, id uint64, low []byte, last *[]byte, visit leafVisitor) error {
	n := int(native.Uint16(b[10:]))
	if pageHeaderLen+n*pageElementLen > len(b) {
		return corruptionErrorf("page %d has %d elements", id, n)
	}
	for i := range n {
		at := pageHeaderLen + i*pageElementLen
		flags, pos := native.Uint32(b[at:]), native.Uint32(b[at+4:])
		keyLen, valueLen := native.Uint32(b[at+8:]), native.Uint32(b[at+12:])
		k, keyFits := sliceAt(b, at, pos, keyLen)
		v, valueFits := sliceAt(b, at+int(keyLen), pos, valueLen)
		isOrdered := bytes.Compare(k, *last) > 0 && bytes.Compare(k, low) >= 0
		if !keyFits || !valueFits || keyLen == 0 || !isOrdered {
			return corruptionErrorf("page %d: element %d is out of bounds or out of order", id, i)
		}
		*last = append((*last)[:0], k...)
		if err := visit(flags, k, v); err != nil {
			return err
		}
	}
	return nil
}

// sliceAt returns the n bytes of b at offset at+pos, and reports whether
// they're in bounds.
func sliceAt(b []byte, at int, pos, n uint32) ([]byte, bool) {
	from := int64(at) + int64(pos)
	if to := from + int64(n); to <= int64(len(b)) {
		return b[from:to], true
	}
	return nil, false
}

// readTreePage returns a branch or leaf page, including its overflow pages, and
// marks them as visited. The slice is only valid until the next call. ahead is
// the number of pages to fetch if a read is needed.
func (p *pages) readTreePage(id, ahead uint64) ([]byte, error) {
	if id < 2 || id >= p.pageCount { // pages 0 and 1 are the meta pages
		return nil, corruptionErrorf("page %d is out of range (file has %d pages)", id, p.pageCount)
	}
	b, err := p.readPages(id, 1, ahead)
	if err != nil {
		return nil, err
	}
	kind := native.Uint16(b[8:])
	overflow := uint64(native.Uint32(b[12:]))
	isTreePage := kind == pageLeaf || kind == pageBranch
	if native.Uint64(b) != id || !isTreePage || overflow >= p.pageCount-id {
		return nil, corruptionErrorf("page %d is not a valid tree page", id)
	}
	for i := id; i <= id+overflow; i++ {
		if p.wasVisited(i) {
			return nil, corruptionErrorf("page %d is referenced twice", i)
		}
		p.visited[i/64] |= 1 << (i % 64)
	}
	if overflow == 0 {
		return b, nil
	}
	return p.readPages(id, overflow+1, ahead)
}

func (p *pages) wasVisited(id uint64) bool { return p.visited[id/64]&(1<<(id%64)) != 0 }

// readPages returns n pages starting at id. If they aren't buffered, it reads
// max(n, ahead) pages, stopping at the end of the file.
func (p *pages) readPages(id, n, ahead uint64) ([]byte, error) {
	if !p.isBuffered(id, n) {
		size := min(max(n, ahead), p.pageCount-id) * p.bytesPerPage
		p.bufStart = id
		p.buf = slices.Grow(p.buf[:0], int(size))[:size]
		if _, err := p.f.ReadAt(p.buf, int64(id*p.bytesPerPage)); err != nil {
			return nil, corruptionErrorf("read page %d: %w", id, err)
		}
	}
	from := (id - p.bufStart) * p.bytesPerPage
	return p.buf[from : from+n*p.bytesPerPage], nil
}

// isBuffered reports whether the n pages starting at id are in the buffer.
func (p *pages) isBuffered(id, n uint64) bool {
	return id >= p.bufStart && id+n <= p.bufStart+uint64(len(p.buf))/p.bytesPerPage
}
