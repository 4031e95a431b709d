// Package mailuser has what all simulated mail users of the lab share: an IMAP client, and the audit of a mailbox.
//
// A test gives each message a number, and records where the message should be. A Session changes and reads the mailbox. Audit
// compares the mailbox with the record, and a History compares it with all that users have seen before. The test decides
// what its users do, and which differences its faults excuse.
package mailuser

import (
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"time"

	"github.com/emersion/go-imap/v2"
	"github.com/emersion/go-imap/v2/imapclient"
)

// Server says how a user reaches an IMAP server.
type Server struct {
	Addr     string // host and port
	UsesTLS  bool   // from the first byte; any certificate is accepted, because test servers sign their own
	Password string // of all users

	ConnectTimeout time.Duration // zero means no limit
	LoginTimeout   time.Duration // zero means no limit
}

// Session is the IMAP session of a user. The commands of Client are available too.
type Session struct {
	*imapclient.Client
	user string
}

// LogIn opens a session, which the caller must close.
func (s Server) LogIn(user string) (*Session, error) {
	conn, err := s.connect()
	if err != nil {
		return nil, fmt.Errorf("connect: %w", err)
	}

	session := &Session{Client: imapclient.New(conn, nil), user: user}
	if s.LoginTimeout > 0 {
		defer session.CloseAfter(s.LoginTimeout).Stop()
	}
	if err := session.Login(user, s.Password).Wait(); err != nil {
		session.Close()
		return nil, fmt.Errorf("log in: %w", err)
	}
	return session, nil
}

func (s Server) connect() (net.Conn, error) {
	dialer := &net.Dialer{Timeout: s.ConnectTimeout}
	if s.UsesTLS {
		return tls.DialWithDialer(dialer, "tcp", s.Addr, &tls.Config{InsecureSkipVerify: true})
	}
	return dialer.Dial("tcp", s.Addr)
}

// CloseAfter ends the wait for a server that has lost its power, unless the caller stops the timer.
func (s *Session) CloseAfter(timeout time.Duration) *time.Timer {
	return time.AfterFunc(timeout, func() { s.Close() })
}

// EnsureFolder creates a folder when it is first needed, as mail programs do, and returns its name.
func (s *Session) EnsureFolder(name string) string {
	_ = s.Create(name, nil).Wait() // it may exist; after other errors the next command fails
	return name
}

// Save appends a message to a folder.
func (s *Session) Save(folder string, text []byte) error {
	command := s.Append(folder, int64(len(text)), nil)
	_, err := command.Write(text)
	if err := errors.Join(err, command.Close()); err != nil {
		return err
	}

	_, err = command.Wait()
	return err
}

// AddFlag gives a flag to messages of the selected folder.
func (s *Session) AddFlag(flag imap.Flag, uids ...imap.UID) error {
	return s.storeFlag(imap.StoreFlagsAdd, flag, uids)
}

// RemoveFlag takes a flag from messages of the selected folder.
func (s *Session) RemoveFlag(flag imap.Flag, uids ...imap.UID) error {
	return s.storeFlag(imap.StoreFlagsDel, flag, uids)
}

func (s *Session) storeFlag(op imap.StoreFlagsOp, flag imap.Flag, uids []imap.UID) error {
	return s.Store(imap.UIDSetNum(uids...), &imap.StoreFlags{Op: op, Silent: true, Flags: []imap.Flag{flag}}, nil).Close()
}

// MoveTo moves messages of the selected folder.
func (s *Session) MoveTo(folder string, uids ...imap.UID) error {
	_, err := s.Move(imap.UIDSetNum(uids...), folder).Wait()
	return err
}

// CopyTo copies messages of the selected folder.
func (s *Session) CopyTo(folder string, uids ...imap.UID) error {
	_, err := s.Copy(imap.UIDSetNum(uids...), folder).Wait()
	return err
}

// Remove deletes and expunges messages of the selected folder.
func (s *Session) Remove(uids ...imap.UID) error {
	if err := s.AddFlag(imap.FlagDeleted, uids...); err != nil {
		return err
	}
	return s.UIDExpunge(imap.UIDSetNum(uids...)).Close()
}
