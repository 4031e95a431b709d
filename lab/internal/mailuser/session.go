// Package mailuser provides the IMAP client and mailbox checks shared by the
// lab's simulated users.
//
// A test numbers each message and tracks where it should be in a [Record]. It
// calls [Server.LogIn] to get a [Session], through which it modifies and reads
// the mailbox. [Audit] then compares the mailbox with the record, and a
// [History] checks that it's consistent with everything users have seen before.
//
// It's up to each test to decide what its users do, and which differences are
// acceptable given the faults it injected.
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

// Server holds the settings for connecting to an IMAP server.
type Server struct {
	Addr     string // host:port
	UsesTLS  bool   // implicit TLS; the certificate isn't verified, as test servers are self-signed
	Password string // shared by all users

	ConnectTimeout time.Duration // zero means no limit
	LoginTimeout   time.Duration // zero means no limit
}

// A Session is one user's authenticated IMAP connection. Use the embedded
// Client for commands that have no helper method.
type Session struct {
	*imapclient.Client
	user string
}

// LogIn connects to the server and logs in as user. The caller must close the session.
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

// CloseAfter closes the session after timeout unless the returned timer is
// stopped first. Use it to avoid hanging on a server that has lost power.
func (s *Session) CloseAfter(timeout time.Duration) *time.Timer {
	return time.AfterFunc(timeout, func() { s.Close() })
}

// CreateFolder creates a folder, and succeeds if it already exists. Dovecot also
// reports that for a new Maildir folder, if a replication job opens it while
// it's being created.
func (s *Session) CreateFolder(name string) error {
	err := s.Create(name, nil).Wait()
	if reply := (*imap.Error)(nil); errors.As(err, &reply) && reply.Code == imap.ResponseCodeAlreadyExists {
		return nil
	}
	return err
}

// EnsureFolder creates the named folder on demand, as a mail client would. It
// returns name for convenience.
func (s *Session) EnsureFolder(name string) string {
	_ = s.CreateFolder(name) // a problem will also fail the next command
	return name
}

// Save stores a message in folder using IMAP APPEND.
func (s *Session) Save(folder string, text []byte) error {
	command := s.Append(folder, int64(len(text)), nil)
	_, err := command.Write(text)
	if err := errors.Join(err, command.Close()); err != nil {
		return err
	}

	_, err = command.Wait()
	return err
}

// AddFlag sets flag on the given messages in the selected folder.
func (s *Session) AddFlag(flag imap.Flag, uids ...imap.UID) error {
	return s.storeFlag(imap.StoreFlagsAdd, flag, uids)
}

// RemoveFlag clears flag on the given messages in the selected folder.
func (s *Session) RemoveFlag(flag imap.Flag, uids ...imap.UID) error {
	return s.storeFlag(imap.StoreFlagsDel, flag, uids)
}

func (s *Session) storeFlag(op imap.StoreFlagsOp, flag imap.Flag, uids []imap.UID) error {
	return s.Store(imap.UIDSetNum(uids...), &imap.StoreFlags{Op: op, Silent: true, Flags: []imap.Flag{flag}}, nil).Close()
}

// MoveTo moves the given messages from the selected folder to folder.
func (s *Session) MoveTo(folder string, uids ...imap.UID) error {
	_, err := s.Move(imap.UIDSetNum(uids...), folder).Wait()
	return err
}

// CopyTo copies the given messages from the selected folder to folder.
func (s *Session) CopyTo(folder string, uids ...imap.UID) error {
	_, err := s.Copy(imap.UIDSetNum(uids...), folder).Wait()
	return err
}

// Remove marks the given messages in the selected folder as deleted and expunges them.
func (s *Session) Remove(uids ...imap.UID) error {
	if err := s.AddFlag(imap.FlagDeleted, uids...); err != nil {
		return err
	}
	return s.UIDExpunge(imap.UIDSetNum(uids...)).Close()
}
