package milter

import (
	"bytes"
	"io"
	"os"
)

// spool keeps the large parts of a message while the filters check it one after the other. A message
// can be larger than a session's share of the memory, so all but the last bytes go into a file. The
// file has no name, and therefore disappears even if the process is killed. It is never synced,
// because the client has no reply yet.
type spool struct {
	dir  string   // for the file; empty for the system's temporary directory
	file *os.File // nil while the message is small
	tail []byte   // not in the file yet
	size int64
}

// tailMax is the number of bytes after which the tail is moved to the file.
const tailMax = 64 << 10

// span is a part of the spool.
type span struct{ start, size int64 }

// extend appends data to a span, which must be empty or the last one.
func (s *spool) extend(part *span, data []byte) error {
	if part.size == 0 {
		part.start = s.size
	}
	part.size += int64(len(data))
	s.size += int64(len(data))
	s.tail = append(s.tail, data...)
	if len(s.tail) < tailMax {
		return nil
	}
	return s.flush()
}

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

// ReadAt implements io.ReaderAt.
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

// copySpan writes a span to w.
func (s *spool) copySpan(w io.Writer, part span) error {
	_, err := io.CopyN(w, io.NewSectionReader(s, part.start, part.size), part.size)
	return err
}

func (s *spool) close() {
	if s.file != nil {
		s.file.Close()
	}
}
