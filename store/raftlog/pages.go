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

// This file checks the pages of a bbolt file (format: internal/common in bbolt) before
// bbolt opens it, because bbolt trusts them:
//
//   - A damaged page causes a panic in a goroutine of bbolt, which ends the process.
//   - A truncated file causes a fault in the memory map.
//   - If the newer meta page is damaged, bbolt uses the older one. This undoes the last
//     transaction, such as an append or a vote that was already reported.
//
// A bbolt file begins with two meta pages, which point to a B+ tree of buckets. Each bucket is another
// B+ tree, with the keys and values in its leaves. The check walks all these trees.
const (
	pageHeaderLen  = 16 // id, flags, count, overflow
	pageElementLen = 16
	bucketLen      = 16 // root page, sequence
	metaLen        = 64

	pageBranch  = 0x01
	pageLeaf    = 0x02
	pageMeta    = 0x04
	leafBucket  = 0x01
	boltMagic   = 0xED0CDAED
	boltVersion = 2
	depthMax    = 32
)

// ErrDamaged means that the files of the log are not as they were written.
var ErrDamaged = errors.New("the raft log is corrupt")

func damaged(format string, a ...any) error {
	return fmt.Errorf("%w: "+format, append([]any{ErrDamaged}, a...)...)
}

// Pages that are close together are read together, because reading them one by one takes
// most of the time.
const (
	readMax = 256 << 10 // bytes
	gapMax  = 8         // largest distance, in pages, between two needed pages that are read together
)

var native = binary.NativeEndian

// pages reads the pages of one bbolt file.
type pages struct {
	meta // the newer one
	f    io.ReaderAt
	size uint64   // of a page, in bytes
	seen []uint64 // a bit for each page that was visited
	buf  []byte   // the pages that were read last
	at   uint64   // id of the first page in buf
}

// meta is the contents of a meta page.
type meta struct {
	pageSize uint64
	root     uint64 // root page of the tree of buckets
	end      uint64 // number of pages
	txid     uint64 // number of the transaction; the meta page with the higher number counts
}

func readMeta(f io.ReaderAt, at int64, id uint64) (meta, error) {
	b := make([]byte, pageHeaderLen+metaLen)
	if _, err := f.ReadAt(b, at); err != nil {
		return meta{}, damaged("meta page %d: %w", id, err)
	}
	h := fnv.New64a()
	m := b[pageHeaderLen:]
	h.Write(m[:metaLen-8])
	isMeta := native.Uint64(b) == id && native.Uint16(b[8:]) == pageMeta
	isKnownFormat := native.Uint32(m) == boltMagic && native.Uint32(m[4:]) == boltVersion
	if !isMeta || !isKnownFormat || native.Uint64(m[metaLen-8:]) != h.Sum64() {
		return meta{}, damaged("checksum mismatch in meta page %d", id)
	}
	return meta{
		pageSize: uint64(native.Uint32(m[8:])),
		root:     native.Uint64(m[16:]),
		end:      native.Uint64(m[40:]),
		txid:     native.Uint64(m[48:]),
	}, nil
}

// openPages reads the meta pages of a file with the given length.
func openPages(f io.ReaderAt, length int64) (*pages, error) {
	first, err := readMeta(f, 0, 0)
	if err != nil {
		return nil, err
	}
	if first.pageSize < 1024 || bits.OnesCount64(first.pageSize) != 1 {
		return nil, damaged("invalid page size %d", first.pageSize)
	}
	m, err := readMeta(f, int64(first.pageSize), 1)
	if err != nil {
		return nil, err
	}
	if m.txid < first.txid {
		m = first
	}
	if m.end > uint64(length)/first.pageSize {
		return nil, damaged("the file is %d bytes, expected at least %d", length, m.end*first.pageSize)
	}
	return &pages{f: f, meta: m, size: first.pageSize, seen: make([]uint64, m.end/64+1)}, nil
}

// check checks all pages in use. It calls visit with each key and value of every bucket. Both
// are valid only until visit returns.
func (p *pages) check(visit func(bucket, key, value []byte) error) error {
	return p.walkTree(p.root, func(flags uint32, name, value []byte) error {
		if flags&leafBucket == 0 {
			return damaged("%q is not a bucket", name)
		}
		return p.walkBucket(bytes.Clone(name), bytes.Clone(value), visit)
	})
}

// walkBucket visits all keys of a bucket. entry is its value in the root bucket, which
// contains either the id of a page or, for a small bucket, the page itself.
func (p *pages) walkBucket(name, entry []byte, visit func(bucket, key, value []byte) error) error {
	each := func(flags uint32, key, value []byte) error {
		if flags != 0 {
			return damaged("key %q of bucket %q has flags %x", key, name, flags)
		}
		return visit(name, key, value)
	}
	if len(entry) < bucketLen {
		return damaged("bucket %q is only %d bytes", name, len(entry))
	}
	if root := native.Uint64(entry); root != 0 {
		return p.walkTree(root, each)
	}
	if len(entry) < bucketLen+pageHeaderLen || native.Uint16(entry[bucketLen+8:]) != pageLeaf {
		return damaged("bucket %q is malformed", name)
	}
	var last []byte
	return walkLeaf(entry[bucketLen:], 0, nil, &last, each)
}

// leafVisitor is called for each element in the leaves of a tree.
type leafVisitor func(flags uint32, key, value []byte) error

func (p *pages) walkTree(root uint64, visit leafVisitor) error {
	var last []byte
	return p.walkNode(root, 1, 0, nil, &last, visit)
}

// walkNode visits the tree below page id in order, and checks the order of the keys: no key may be
// less than low, and each key must be greater than last, the key that was visited before. ahead is
// the number of pages to read at once.
func (p *pages) walkNode(id, ahead uint64, depth int, low []byte, last *[]byte, visit leafVisitor) error {
	if depth > depthMax {
		return damaged("tree depth exceeds %d", depthMax)
	}

	b, err := p.readTreePage(id, ahead)
	if err != nil {
		return err
	}
	if native.Uint16(b[8:]) == pageLeaf {
		return walkLeaf(b, id, low, last, visit)
	}

	b = bytes.Clone(b) // the buffer is used again for the children
	n := int(native.Uint16(b[10:]))
	if n == 0 || pageHeaderLen+n*pageElementLen > len(b) {
		return damaged("page %d has %d elements", id, n)
	}

	for i := range n {
		at := pageHeaderLen + i*pageElementLen
		k, ok := sliceAt(b, at, native.Uint32(b[at:]), native.Uint32(b[at+4:]))
		isOrdered := bytes.Compare(k, low) >= 0 && (i == 0 || bytes.Compare(k, *last) > 0)
		if !ok || !isOrdered {
			return damaged("page %d: key %d is out of bounds or out of order", id, i)
		}
		if err := p.walkNode(childID(b, i), p.countNearby(b, i, n), depth+1, k, last, visit); err != nil {
			return err
		}
	}
	return nil
}

// childID returns the page that element i of branch page b points to.
func childID(b []byte, i int) uint64 { return native.Uint64(b[pageHeaderLen+i*pageElementLen+8:]) }

// countNearby returns how many pages to read at once from child i on, so that they include
// the next children that are close to it. n is the number of children.
func (p *pages) countNearby(b []byte, i, n int) uint64 {
	first := childID(b, i)
	if p.isBuffered(first, 1) {
		return 1
	}
	last := first
	for i++; i < n; i++ {
		next := childID(b, i)
		if next <= last || next-last > gapMax || next-first >= readMax/p.size {
			break
		}
		last = next
	}
	return last - first + 1
}

func walkLeaf(b []byte, id uint64, low []byte, last *[]byte, visit leafVisitor) error {
	n := int(native.Uint16(b[10:]))
	if pageHeaderLen+n*pageElementLen > len(b) {
		return damaged("page %d has %d elements", id, n)
	}
	for i := range n {
		at := pageHeaderLen + i*pageElementLen
		flags, pos := native.Uint32(b[at:]), native.Uint32(b[at+4:])
		keyLen, valueLen := native.Uint32(b[at+8:]), native.Uint32(b[at+12:])
		k, keyFits := sliceAt(b, at, pos, keyLen)
		v, valueFits := sliceAt(b, at+int(keyLen), pos, valueLen)
		isOrdered := bytes.Compare(k, *last) > 0 && bytes.Compare(k, low) >= 0
		if !keyFits || !valueFits || keyLen == 0 || !isOrdered {
			return damaged("page %d: element %d is out of bounds or out of order", id, i)
		}
		*last = append((*last)[:0], k...)
		if err := visit(flags, k, v); err != nil {
			return err
		}
	}
	return nil
}

// sliceAt returns n bytes of b at offset at+pos, and whether b is long enough.
func sliceAt(b []byte, at int, pos, n uint32) ([]byte, bool) {
	from := int64(at) + int64(pos)
	if to := from + int64(n); to <= int64(len(b)) {
		return b[from:to], true
	}
	return nil, false
}

// readTreePage returns a page with its overflow pages, and marks them as visited. The slice
// is valid until the next call. ahead is the number of pages to read at once.
func (p *pages) readTreePage(id, ahead uint64) ([]byte, error) {
	if id < 2 || id >= p.end { // 0 and 1 are the meta pages
		return nil, damaged("page %d is out of range (file has %d pages)", id, p.end)
	}
	b, err := p.readPages(id, 1, ahead)
	if err != nil {
		return nil, err
	}
	kind := native.Uint16(b[8:])
	overflow := uint64(native.Uint32(b[12:]))
	isTreePage := kind == pageLeaf || kind == pageBranch
	if native.Uint64(b) != id || !isTreePage || overflow >= p.end-id {
		return nil, damaged("page %d is not a valid tree page", id)
	}
	for i := id; i <= id+overflow; i++ {
		if p.wasVisited(i) {
			return nil, damaged("page %d is referenced twice", i)
		}
		p.seen[i/64] |= 1 << (i % 64)
	}
	if overflow == 0 {
		return b, nil
	}
	return p.readPages(id, overflow+1, ahead)
}

func (p *pages) wasVisited(id uint64) bool { return p.seen[id/64]&(1<<(id%64)) != 0 }

// readPages returns n pages from id on. If they are not in the buffer, it reads at least
// ahead pages.
func (p *pages) readPages(id, n, ahead uint64) ([]byte, error) {
	if !p.isBuffered(id, n) {
		size := min(max(n, ahead), p.end-id) * p.size
		p.at = id
		p.buf = slices.Grow(p.buf[:0], int(size))[:size]
		if _, err := p.f.ReadAt(p.buf, int64(id*p.size)); err != nil {
			return nil, damaged("read page %d: %w", id, err)
		}
	}
	from := (id - p.at) * p.size
	return p.buf[from : from+n*p.size], nil
}

// isBuffered reports whether n pages from id on are in the buffer.
func (p *pages) isBuffered(id, n uint64) bool {
	return id >= p.at && id+n <= p.at+uint64(len(p.buf))/p.size
}
