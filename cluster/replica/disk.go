package replica

import (
	"io"

	"mailraft/internal/mail"
	"mailraft/store/content"
)

// Disk is this member's local content storage. NewDisk returns the real
// implementation; tests substitute disks that are slow, full or failing.
type Disk interface {
	Create(mail.ContentID) (Sink, error) // may return ErrExists or ErrFull
	Open(mail.ContentID) (Reader, error) // may return ErrNotFound

	// Stat returns the metadata for completely written content, and reports
	// whether it exists. Content can be visible to Stat before its Commit has
	// finished syncing, so the result only proves durability if nobody is
	// writing that content. See Replica.claimContent.
	Stat(mail.ContentID) (mail.Content, bool)
}

// Sink writes one message's content to disk. Write must not retain p. Size and
// Sum return the byte count and checksum of the data written so far.
type Sink interface {
	io.Writer
	Size() int64
	Sum() uint64
	// Commit starts syncing the content and calls done exactly once with the
	// result. done must not block. notAfter is the time after which the content
	// may be deleted if no message refers to it. The Sink must not be used
	// after Commit.
	Commit(notAfter mail.Time, done func(error))
	// Abort discards the data instead of committing it.
	Abort()
}

// Reader reads one message's content from disk. Read verifies the stored
// checksums as it goes, and returns ErrDamaged on a mismatch. Content returns
// the metadata, such as the size and checksum.
type Reader interface {
	io.ReadCloser
	Content() mail.Content
}

// Errors returned by a Disk.
var (
	ErrExists   = content.ErrExists
	ErrFull     = content.ErrFull
	ErrNotFound = content.ErrNotFound
	ErrDamaged  = content.ErrDamaged
)

// NewDisk returns a Disk backed by s.
func NewDisk(s *content.Store) Disk { return storeDisk{s} }

type storeDisk struct{ *content.Store }

// Create implements Disk. Like Open, it checks the error explicitly to avoid
// returning a non-nil interface that holds a nil pointer.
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
