package replica

import (
	"bytes"
	"fmt"
	"io"
	"sync"
	"sync/atomic"

	"github.com/cespare/xxhash/v2"

	"mailraft/internal/mail"
)

// memoryDisk is an in-memory Disk that can be made to stall or fail.
type memoryDisk struct {
	mu         sync.Mutex
	contents   map[mail.ContentID]storedContent
	writers    int           // open Sinks
	full       bool          // Create fails
	damaged    bool          // reading fails in the middle
	writeGate  chan struct{} // if set, Write waits until it is closed
	commitGate chan struct{} // if set, each Commit waits to receive a value
	commitErr  error
	discard    bool // data is not kept
	opens      atomic.Int64
}

type storedContent struct {
	mail.Content
	data []byte
}

func newMemoryDisk() *memoryDisk {
	return &memoryDisk{contents: map[mail.ContentID]storedContent{}}
}

func (d *memoryDisk) Create(id mail.ContentID) (Sink, error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.full {
		return nil, fmt.Errorf("test disk: %w", ErrFull)
	}
	if _, ok := d.contents[id]; ok {
		return nil, ErrExists
	}
	d.writers++
	return &memorySink{d: d, id: id, sum: xxhash.New()}, nil
}

func (d *memoryDisk) Stat(id mail.ContentID) (mail.Content, bool) {
	d.mu.Lock()
	defer d.mu.Unlock()
	s, ok := d.contents[id]
	return s.Content, ok
}

func (d *memoryDisk) Open(id mail.ContentID) (Reader, error) {
	d.opens.Add(1)
	d.mu.Lock()
	defer d.mu.Unlock()
	s, ok := d.contents[id]
	if !ok {
		return nil, ErrNotFound
	}
	r := &memoryReader{Reader: bytes.NewReader(s.data), c: s.Content}
	if d.damaged {
		r.Reader = io.MultiReader(bytes.NewReader(s.data[:len(s.data)/2]), damagedReader{})
	}
	return r, nil
}

// set runs change under the lock, so that tests can modify a disk that is in use.
func (d *memoryDisk) set(change func()) {
	d.mu.Lock()
	defer d.mu.Unlock()
	change()
}

func (d *memoryDisk) openWriters() int {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.writers
}

type damagedReader struct{}

func (damagedReader) Read([]byte) (int, error) { return 0, fmt.Errorf("record 7: %w", ErrDamaged) }

type memoryReader struct {
	io.Reader
	c mail.Content
}

func (r *memoryReader) Content() mail.Content { return r.c }
func (r *memoryReader) Close() error          { return nil }

type memorySink struct {
	d    *memoryDisk
	id   mail.ContentID
	sum  *xxhash.Digest
	size int64
	data []byte
}

func (s *memorySink) Write(p []byte) (int, error) {
	s.d.mu.Lock()
	gate := s.d.writeGate
	s.d.mu.Unlock()
	if gate != nil {
		<-gate
	}
	s.size += int64(len(p))
	if !s.d.discard {
		s.data = append(s.data, p...)
	}
	return s.sum.Write(p)
}

func (s *memorySink) Size() int64 { return s.size }
func (s *memorySink) Sum() uint64 { return s.sum.Sum64() }

func (s *memorySink) Commit(notAfter mail.Time, done func(error)) {
	go func() {
		if s.d.commitGate != nil {
			<-s.d.commitGate
		}
		s.d.mu.Lock()
		s.d.writers--
		err := s.d.commitErr
		if err == nil {
			c := mail.Content{ID: s.id, Size: s.size, Sum: s.sum.Sum64(), NotAfter: notAfter}
			s.d.contents[s.id] = storedContent{c, s.data}
		}
		s.d.mu.Unlock()
		done(err)
	}()
}

func (s *memorySink) Abort() { s.d.set(func() { s.d.writers-- }) }
