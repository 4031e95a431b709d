package replica

import (
	"io"

	"mailraft/internal/mail"
	"mailraft/store/content"
)

// Disk is where this member stores content. It is an interface so that tests can use a disk that is slow, full or
// failing. OnStore returns the real one.
type Disk interface {
	Create(mail.ContentID) (Sink, error) // ErrExists, ErrFull
	Open(mail.ContentID) (Reader, error) // ErrNotFound

	// Stat returns a complete content. It may do so before the content is synced:
	// this package does not rely on Stat while one of its own commits of the same
	// content is running.
	Stat(mail.ContentID) (mail.Content, bool)
}

// Sink writes one content. Write does not keep p.
type Sink interface {
	io.Writer
	Size() int64
	Sum() uint64
	// Commit calls done once, when the content is synced or has failed. done must
	// not block. The Sink cannot be used after Commit.
	Commit(notAfter mail.Time, done func(error))
	Abort()
}

// Reader reads one content. It verifies the checksum of each record and returns
// ErrDamaged if one is wrong.
type Reader interface {
	io.ReadCloser
	Content() mail.Content
}

// Errors of a Disk.
var (
	ErrExists   = content.ErrExists
	ErrFull     = content.ErrFull
	ErrNotFound = content.ErrNotFound
	ErrDamaged  = content.ErrDamaged
)

// OnStore returns a Disk that uses the given content store.
func OnStore(s *content.Store) Disk { return storeDisk{s} }

type storeDisk struct{ *content.Store }

// Create returns a nil interface with an error, not an interface with a nil
// pointer. Open does the same.
func (s storeDisk) Create(id mail.ContentID) (Sink, error) {
	w, err := s.Store.Create(id)
	if err != nil {
		return nil, err
	}
	return w, nil
}

func (s storeDisk) Open(id mail.ContentID) (Reader, error) {
	r, err := s.Store.Open(id)
	if err != nil {
		return nil, err
	}
	return r, nil
}
