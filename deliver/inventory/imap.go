package inventory

import (
	"bytes"
	"cmp"
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/base64"
	"errors"
	"fmt"
	"net"
	"net/url"
	"slices"
	"time"

	"github.com/emersion/go-imap/v2"
	"github.com/emersion/go-imap/v2/imapclient"
	"github.com/emersion/go-sasl"

	"mailraft/internal/mail"
)

// This file is the IMAP client that finds out which messages a mailbox has, so that they are not
// delivered twice. Each delivery adds a header field with the queue id, the stamp. The client logs in
// as a master user, opens the folders read-only, and fetches only the stamps of recent messages.

// Inventory lists the recent messages of a mailbox.
type Inventory struct {
	// Folders has a folder of each message, by queue id. It names the folder for deleted mail
	// (mail.ExpungedFolder) only if no other folder has the message.
	Folders map[mail.ID]string
	// Unreadable is the error of a folder that could not be read. If it is set, the mailbox may have further messages.
	Unreadable error
}

// Login is a master user: a login at a server that may read the mailboxes of all users.
type Login struct {
	User, Password string
	Roots          *x509.CertPool // of the server's certificate; nil: those of the system
}

// LoginFunc returns the login for a server. It returns an error if no password may be sent there.
type LoginFunc func(host, port string) (Login, error)

// stepTimeout limits the login, and the reading of each folder.
const stepTimeout = time.Minute

var errNoAnswer = fmt.Errorf("no response within %v", stepTimeout)

var errLoginRefused = errors.New("refused")

// serverError is an error that may quote the server. Its text is one short line, because it appears in the status and in alerts.
type serverError struct{ error }

const errorTextMax = 500

func (e serverError) Error() string { return mail.CleanText(e.error.Error(), errorTextMax) }
func (e serverError) Unwrap() error { return e.error }

// Read returns the inventory of a mailbox at an address such as imaps://host. It has all messages that were accepted
// at since or later. Read returns an error if the login fails, or if INBOX cannot be read.
func Read(ctx context.Context, findLogin LoginFunc, addr, mailbox string, since mail.Time) (Inventory, error) {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil) // closes the connection
	watchdog := time.AfterFunc(stepTimeout, func() { cancel(errNoAnswer) })
	defer watchdog.Stop()
	// SINCE compares only dates, in the time zone of the server (RFC 3501 §6.4.4), whose clock may be wrong.
	s := scan{since: since.Std().AddDate(0, 0, -2), watchdog: watchdog, nextUID: map[string]imap.UID{}}
	s.Folders = map[mail.ID]string{}
	var err error
	s.client, err = logIn(ctx, findLogin, addr, mailbox)
	if err == nil {
		err = s.readMailbox()
	}
	if err != nil {
		return Inventory{}, fmt.Errorf("read mailbox %s at %s: %w", mailbox, addr, serverError{cmp.Or(context.Cause(ctx), err)})
	}
	_ = s.client.Logout().Wait() // the inventory is complete
	return s.Inventory, nil
}

// logIn opens a session for a mailbox, which ends with ctx. The password is sent only to a server with a verified
// certificate, or on loopback.
func logIn(ctx context.Context, findLogin LoginFunc, addr, mailbox string) (*imapclient.Client, error) {
	u, err := url.Parse(addr)
	if err != nil {
		return nil, err
	}
	port := cmp.Or(u.Port(), map[string]string{"imap": "143", "imaps": "993"}[u.Scheme])
	login, err := findLogin(u.Hostname(), port)
	if err != nil {
		return nil, err
	}

	conn, err := dial(ctx, "tcp", net.JoinHostPort(u.Hostname(), port))
	if err != nil {
		return nil, err
	}
	conn = &limitedConn{Conn: conn}
	context.AfterFunc(ctx, func() { conn.Close() }) // the commands of the library take no context

	config := &tls.Config{ServerName: u.Hostname(), RootCAs: login.Roots}
	var client *imapclient.Client
	switch peer, _ := conn.RemoteAddr().(*net.TCPAddr); {
	case u.Scheme == "imaps":
		client = imapclient.New(tls.Client(conn, config), nil)
	case peer != nil && peer.IP.IsLoopback():
		client = imapclient.New(conn, nil)
	default:
		if client, err = imapclient.NewStartTLS(conn, &imapclient.Options{TLSConfig: config}); err != nil {
			return nil, fmt.Errorf("STARTTLS: %w", err)
		}
	}
	if err := client.WaitGreeting(); err != nil {
		return nil, err
	}

	// The mailbox is the authorization identity (RFC 4616 §2).
	err = client.Authenticate(sasl.NewPlainClient(mailbox, login.User, login.Password))
	if err != nil {
		return nil, explainFailedLogin(err, mailbox, login)
	}
	return client, nil
}

// explainFailedLogin returns the error for a login that has failed with err. The error never quotes the password.
func explainFailedLogin(err error, mailbox string, login Login) error {
	refusal, isReply := errors.AsType[*imap.Error](err)

	sent := base64.StdEncoding.EncodeToString([]byte(mailbox + "\x00" + login.User + "\x00" + login.Password))
	secrets := mail.Secrets{sent, login.Password}
	if secrets.AreQuotedIn(err.Error()) {
		err = errors.New(mail.WithheldReply)
	}

	if isReply && refusal.Code != imap.ResponseCodeUnavailable {
		err = fmt.Errorf("%w: %w", errLoginRefused, err)
	}
	return fmt.Errorf("log in as master user %s: %w", login.User, err)
}

// sessionMax limits the bytes that a server can send in one session, because the library keeps each answer in memory,
// and a user can store messages with huge fields. It is enough for about 200,000 recent messages.
const sessionMax = 32 << 20

var errTooLarge = fmt.Errorf("the server sent more than %d MiB", sessionMax>>20)

// limitedConn is a connection that fails after it has received sessionMax bytes.
type limitedConn struct {
	net.Conn
	received int
}

func (c *limitedConn) Read(p []byte) (int, error) {
	if c.received > sessionMax {
		return 0, errTooLarge
	}
	n, err := c.Conn.Read(p)
	c.received += n
	return n, err
}

// dial is replaced by tests that run in virtual time.
var dial = new(net.Dialer).DialContext

// scan reads the inventory of one mailbox.
type scan struct {
	Inventory
	client   *imapclient.Client
	since    time.Time
	watchdog *time.Timer
	nextUID  map[string]imap.UID // each folder had this UIDNEXT when it was read
}

// readMailbox reads the user's own folders. The user may move a message meanwhile to a folder that was read already.
// Therefore a second round reads the folders that have got messages since the first one.
func (s *scan) readMailbox() error {
	// With a wrong ACL, Dovecot lists INBOX, but does not open it. Such a mailbox must not count as empty.
	if err := s.readFolder("INBOX"); err != nil {
		return fmt.Errorf("folder INBOX: %w", err)
	}
	for range 2 {
		folders, err := listOwnFolders(s.client)
		if err != nil {
			return fmt.Errorf("list folders: %w", err)
		}
		for _, folder := range folders {
			err := s.readFolder(folder)
			if _, refused := errors.AsType[*imap.Error](err); refused { // the other folders can still be read
				s.Unreadable = serverError{fmt.Errorf("folder %s: %w", folder, err)}
			} else if err != nil {
				return fmt.Errorf("folder %s: %w", folder, err)
			}
		}
	}
	return nil
}

// stampSection fetches the stamp of a message without marking the message as seen.
var stampSection = &imap.FetchItemBodySection{
	Specifier:    imap.PartSpecifierHeader,
	HeaderFields: []string{mail.StampField},
	Peek:         true,
}

// readFolder adds the recent messages of a folder, unless it has got none since it was read.
func (s *scan) readFolder(folder string) error {
	s.watchdog.Reset(stepTimeout)
	selected, err := s.client.Select(folder, &imap.SelectOptions{ReadOnly: true}).Wait()
	if err != nil {
		return err
	}

	isUnchanged := selected.UIDNext != 0 && selected.UIDNext == s.nextUID[folder]
	if isUnchanged || selected.NumMessages == 0 {
		return nil
	}
	s.nextUID[folder] = selected.UIDNext

	recent, err := s.client.UIDSearch(&imap.SearchCriteria{Since: s.since}, nil).Wait()
	if err != nil {
		return err
	}
	ranges, _ := recent.All.(imap.UIDSet) // AllUIDs would panic or exhaust the memory if the server sends absurd numbers
	if len(ranges) == 0 {
		return nil
	}

	// One range keeps the command short, however many gaps there are. Older messages within it do no harm.
	var uids imap.UIDSet
	uids.AddRange(ranges[0].Start, 0) // 0 is "*", the last message
	options := &imap.FetchOptions{Flags: true, BodySection: []*imap.FetchItemBodySection{stampSection}}
	messages, err := s.client.Fetch(uids, options).Collect()

	for _, m := range messages {
		// A message that the user has deleted counts as present, so that it does not come back. But
		// mail.DuplicateKeyword marks a message that we have moved there ourselves, as a duplicate.
		// That does not count, because the message that we kept may have been lost with another server.
		if mail.IsExpungedFolder(folder) && slices.Contains(m.Flags, mail.DuplicateKeyword) {
			continue
		}
		for _, section := range m.BodySection {
			if stamp, ok := mail.ReadStamp(bytes.NewReader(section.Bytes)); ok {
				s.addMessage(stamp.ID, folder)
			}
		}
	}
	return err
}

// addMessage records that a folder has a message.
func (s *scan) addMessage(id mail.ID, folder string) {
	if known, ok := s.Folders[id]; !ok || mail.IsExpungedFolder(known) {
		s.Folders[id] = folder
	}
}
