package replica

import (
	"bytes"
	"errors"
	"math/rand/v2"
	"net"
	"sync"
	"testing"
	"testing/synctest"
	"time"
)

// cutConn drops the connection after a given number of bytes have been written or read.
type cutConn struct {
	net.Conn
	mu          sync.Mutex
	write, read int // bytes left; negative means no limit
}

var errCut = errors.New("cut")

func (c *cutConn) Write(p []byte) (int, error) {
	c.mu.Lock()
	n := len(p)
	if c.write >= 0 {
		n = min(n, c.write)
		c.write -= n
	}
	c.mu.Unlock()
	m, err := c.Conn.Write(p[:n])
	if n < len(p) && err == nil {
		c.Conn.Close()
		err = errCut
	}
	return m, err
}

func (c *cutConn) Read(p []byte) (int, error) {
	c.mu.Lock()
	left := c.read
	c.mu.Unlock()
	if left == 0 {
		c.Conn.Close()
		return 0, errCut
	}
	if left > 0 {
		p = p[:min(len(p), left)]
	}
	n, err := c.Conn.Read(p)
	c.mu.Lock()
	if c.read > 0 {
		c.read -= n
	}
	c.mu.Unlock()
	return n, err
}

// wrapFirst wraps only the first connection that a dials to b.
func wrapFirst(wrap func(net.Conn) net.Conn) dialHook {
	var mu sync.Mutex
	done := false
	return func(from, to string, c net.Conn) (net.Conn, error) {
		mu.Lock()
		defer mu.Unlock()
		if from == "a" && to == "b" && !done {
			done = true
			return wrap(c), nil
		}
		return c, nil
	}
}

func cutAfterWriting(n int) dialHook {
	return wrapFirst(func(c net.Conn) net.Conn { return &cutConn{Conn: c, write: n, read: -1} })
}

func cutAfterReading(n int) dialHook {
	return wrapFirst(func(c net.Conn) net.Conn { return &cutConn{Conn: c, write: -1, read: n} })
}

var helloSize = len(hello{}.frame().append(nil))

// cutPositions returns offsets into the stream that a peer receives for an
// upload of the given size: every frame boundary, the adjacent bytes, and some
// random offsets.
func cutPositions(size int) []int {
	at := []int{0}
	total := helloSize
	for _, n := range frameSizes(size) {
		at = append(at, total-1, total, total+1)
		total += n
	}
	at = append(at, total-1, total, total+1)
	for range 40 {
		at = append(at, rand.IntN(total))
	}
	return at
}

func frameSizes(size int) []int {
	if size < smallSize-maxHeaderSize {
		return []int{maxHeaderSize + size}
	}
	sizes := []int{headerSize + idSize, headerSize + idSize + smallSize - maxHeaderSize}
	size -= smallSize - maxHeaderSize
	for size > 0 {
		n := min(size, largeSize-maxHeaderSize)
		sizes = append(sizes, headerSize+idSize+n)
		size -= n
	}
	return append(sizes, headerSize+idSize+24)
}

// Wherever the connection to one peer is cut, the upload must succeed using the
// other peer, and no member may commit partial content.
func TestUploadSucceedsWhereverOneConnectionIsCut(t *testing.T) {
	for _, size := range []int{1000, 150_000} {
		b := randomBytes(size)
		for _, at := range cutPositions(size) {
			synctest.Test(t, func(t *testing.T) {
				tc := newTestCluster(t, 3, cutAfterWriting(at))
				synctest.Wait()
				id := newID()
				_, u, holders, err := uploadContent(tc.replicas[0], id, b, 30_000)
				if err != nil {
					t.Fatalf("cut after %d bytes: %v", at, err)
				}
				if len(holders) < 2 {
					t.Fatalf("cut after %d bytes: got holders %v", at, holders)
				}
				synctest.Wait()
				tc.checkContent(id, b)
				tc.checkHolders(id, u.Holders())
				tc.checkNoWriters()
			})
		}
	}
}

// With no third member, the upload depends on the second. After a dropped
// connection, the content must be resent in full, even if only the
// acknowledgment was lost.
func TestContentIsResentWhereverTheConnectionIsCut(t *testing.T) {
	for _, size := range []int{1000, 150_000} {
		b := randomBytes(size)
		for _, at := range cutPositions(size) {
			testResend(t, b, cutAfterWriting(at))
		}
		ackSize := len(frame{kind: kindAck}.append(nil))
		for at := range helloSize + ackSize {
			testResend(t, b, cutAfterReading(at))
		}
	}
}

func testResend(t *testing.T, b []byte, cut dialHook) {
	synctest.Test(t, func(t *testing.T) {
		tc := newTestCluster(t, 3, func(from, to string, c net.Conn) (net.Conn, error) {
			if to == "c" || from == "c" {
				return nil, errUnplugged
			}
			return cut(from, to, c)
		})
		synctest.Wait()
		id := newID()
		_, u, _, err := uploadContent(tc.replicas[0], id, b, 30_000)
		if err != nil {
			t.Fatal(err)
		}
		tc.checkContent(id, b)
		tc.checkHolders(id, u.Holders())
	})
}

// flipConn flips one bit in the written byte at the given offset.
type flipConn struct {
	net.Conn
	at int
}

func (c *flipConn) Write(p []byte) (int, error) {
	if c.at >= 0 && c.at < len(p) {
		p = bytes.Clone(p)
		p[c.at] ^= 0x40
	}
	c.at -= len(p)
	return c.Conn.Write(p)
}

func TestChangedByteIsNeverCommitted(t *testing.T) {
	for _, size := range []int{200, 20_000} {
		b := randomBytes(size)
		for range 150 {
			at := helloSize + rand.IntN(size+100)
			synctest.Test(t, func(t *testing.T) {
				tc := newTestCluster(t, 3, wrapFirst(func(c net.Conn) net.Conn { return &flipConn{c, at} }))
				synctest.Wait()
				id := newID()
				_, u, _, err := uploadContent(tc.replicas[0], id, b, 30_000)
				if err != nil {
					t.Fatalf("byte %d changed: %v", at, err)
				}
				time.Sleep(10 * time.Second)
				tc.checkContent(id, b)
				tc.checkHolders(id, u.Holders())
			})
		}
	}
}
