package maildir

import (
	"errors"
	"io/fs"
	"syscall"

	"mailraft/internal/mail"
)

// This file turns errors of the file system into SMTP replies, because the queue handles a delivery
// to a Maildir like one to a server.

// copyError is an error that affects all mailboxes of the copy, which is the directory of a Store.
type copyError struct{ error }

func (e *copyError) Unwrap() error { return e.error }

// Reply returns the reply for an error of Deliver. It is always temporary, because an
// administrator can remove the cause. down means that the other mailboxes of the copy are
// affected, too.
func (s *Store) Reply(err error) (r mail.Reply, down bool) {
	if reply, ok := errors.AsType[*mail.Reply](err); ok {
		return *reply, false
	}
	var c *copyError
	switch {
	case errors.Is(err, syscall.ENOSPC), errors.Is(err, syscall.EDQUOT), errors.Is(err, syscall.EROFS):
		return *mail.Replyf(452, "4.3.1", "no space left in %s: %v", s.dir, err), true
	case errors.As(err, &c), errors.Is(err, syscall.EIO), errors.Is(err, syscall.ESTALE):
		return *mail.Replyf(451, "4.3.0", "cannot use %s: %v", s.dir, err), true
	case errors.Is(err, fs.ErrPermission):
		return *mail.Replyf(451, "4.3.0", "no permission to write to %s: %v", s.dir, err), false
	}
	return *mail.Replyf(451, "4.3.0", "cannot deliver to %s: %v", s.dir, err), false
}
