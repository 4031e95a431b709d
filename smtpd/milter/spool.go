package milter

import (
	"bytes"
	"io"
	"os"
)

// spool is an append-only buffer for the large parts of a message being
// filtered. A message may be too big to hold in memory, so the data spills to a
// temporary file. The file is unlinked immediately, so it disappears even if
// the process is killed. It's never synced, since we haven't acknowledged the
// message yet.
type spool struct {
	dir  string   // where to create the file; defaults to os.TempDir
	file *os.File // nil until the first flush
	tail []byte   // data not yet written to the file
	size int64
}

// maxTail is the size in bytes at which the tail is flushed to the file.
const maxTail = 64 << 10

// span is a byte range in the spool.
type span struct{ start, size int64 }

// extend appends data to the spool and grows part to include it. part must be
// empty or end at the end of the spool.
func (s *spool) extend(part *span, data []byte) error {
	if part.size == 0 {
		part.start = s.size
	}
	part.size += int64(len(data))
	s.size += int64(len(data))
	s.tail = append(s.tail, data...)
	if len(s.tail) < maxTail {
		return nil
	}
	return s.flush()
}

// flush appends the tail to the file, creating the file on first use.
func (s *spool) flush() (err error) {
	if s.file == nil {
		if s.file, err = os.CreateTemp(s.dir, ".filter-*"); err != nil {
			return err
		}
		if err := os.Remove(s.file.Name()); err != nil {
			return err
		}
	}
	_, err = s.file.Write(s.tail)
	s.tail = s.tail[:0]
	return err
}

// ReadAt implements io.ReaderAt. Once there's a file, it flushes the tail first
// so that all the data is in one place.
func (s *spool) ReadAt(p []byte, offset int64) (int, error) {
	if s.file == nil {
		return bytes.NewReader(s.tail).ReadAt(p, offset)
	}
	if len(s.tail) > 0 {
		if err := s.flush(); err != nil {
			return 0, err
		}
	}
	return s.file.ReadAt(p, offset)
}

// copySpan writes the bytes in part to w.
func (s *spool) copySpan(w io.Writer, part span) error {
	_, err := io.CopyN(w, io.NewSectionReader(s, part.start, part.size), part.size)
	return err
}

func (s *spool) close() {
	if s.file != nil {
		s.file.Close()
	}
}
