package boundary

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"syscall"
	"time"

	"mailraft/admin/api"
	"mailraft/cluster/enroll"
	"mailraft/cluster/pki"
	"mailraft/cluster/port"
	"mailraft/internal/mail"
)

// The command line can manage a boundary from a host that is no member. It then needs a client certificate,
// which it keeps in a directory of the user. No daemon runs there, so each command renews the certificate when due.

// Enroll gives this user's command line access to a boundary. It writes the key and
// the certificate to dir.
func Enroll(ctx context.Context, dir, name, addr, tokenText string) error {
	token, err := pki.ParseToken(tokenText)
	if err != nil {
		return err
	}
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return fmt.Errorf("create directory: %w", err)
	}
	unlock, err := lockClient(dir)
	if err != nil {
		return err
	}
	defer unlock()
	_, err = enroll.Join(ctx, dir, addr, token, enroll.Request{Client: name})
	return err
}

// ErrExpired reports an expired certificate of a client. The members do not renew it, because a
// forgotten key must lose its access.
var ErrExpired = errors.New("has expired")

// DialAPI returns a function that connects to the API of a member, with the
// certificate in dir.
func DialAPI(dir string) (func(ctx context.Context, addr string) (net.Conn, error), error) {
	creds, err := enroll.Open(dir)
	if err != nil {
		return nil, err
	}
	if leaf := creds.Current().Cert.Leaf; time.Now().After(leaf.NotAfter) {
		self, _ := pki.IdentityOf(leaf) // only for the text
		remove := mail.ShellCommand("mailraft boundary client remove", self.Name)
		enrollAgain := mail.ShellCommand("mailraft boundary enroll --identity", dir, "--name", self.Name, "HOST:PORT")
		return nil, fmt.Errorf("the certificate in %s %w; on a member, run: %s; "+
			"mailraft boundary token --role ROLE (the client's previous role); then on this host, run: %s",
			dir, ErrExpired, remove, enrollAgain)
	}
	p, err := port.Dialer(port.Config{Credentials: creds.Current})
	if err != nil {
		return nil, err
	}
	return func(ctx context.Context, addr string) (net.Conn, error) { return p.Dial(ctx, addr, port.API) }, nil
}

// RenewClient renews the certificate in dir after two thirds of its lifetime. It
// returns an error only if the certificate expires within weeks. Before that, the
// next use tries again.
func RenewClient(ctx context.Context, dir string, c *api.Client, now time.Time) error {
	creds, err := enroll.Read(dir)
	if err != nil || now.Before(pki.RenewAt(creds.Cert.Leaf)) {
		return err
	}
	err = renewClient(ctx, dir, c, now)
	if err == nil || now.Before(pki.WarnAt(creds.Cert.Leaf)) {
		return nil
	}
	return fmt.Errorf("the certificate in %s expires on %s and cannot be renewed: %w",
		dir, creds.Cert.Leaf.NotAfter.Format(time.DateOnly), err)
}

// renewClient renews the certificate while it holds the lock of dir. If two processes
// renewed the same certificate, the boundary would know only the later one, but the
// files might contain the earlier one.
func renewClient(ctx context.Context, dir string, c *api.Client, now time.Time) error {
	unlock, err := lockClient(dir)
	if errors.Is(err, syscall.EWOULDBLOCK) {
		return nil // another process is renewing it
	}
	if err != nil {
		return err
	}
	defer unlock()

	creds, err := enroll.Open(dir)
	if err != nil || now.Before(pki.RenewAt(creds.Current().Cert.Leaf)) {
		return err // another process has renewed it meanwhile
	}
	if err := enroll.CheckOwner(dir); err != nil {
		return err
	}

	req, err := enroll.NewRenewRequest(creds.Current())
	if err != nil {
		return err
	}

	ctx, cancel := context.WithTimeout(ctx, ClientRenewTime+time.Second)
	defer cancel()
	var r enroll.Renewal
	if err := c.Post(ctx, api.PathRenew, nil, req, &r); err != nil {
		return err
	}
	return creds.Replace(r)
}

// ClientRenewTime limits how long a command waits for the renewal. It is short,
// because the command may be used to find out why there is no quorum. Tests set it
// higher.
var ClientRenewTime = 2 * time.Second

// lockClient prevents other processes from changing the files in dir.
func lockClient(dir string) (unlock func(), err error) {
	f, err := os.Open(dir)
	if err != nil {
		return nil, fmt.Errorf("lock certificate: %w", err)
	}
	const write = 2 // W_OK of access(2)
	if err = syscall.Access(dir, write); err == nil {
		err = syscall.Flock(int(f.Fd()), syscall.LOCK_EX|syscall.LOCK_NB)
	}
	if err != nil {
		f.Close()
		return nil, fmt.Errorf("lock certificate in %s: %w", dir, err)
	}
	return func() { f.Close() }, nil
}
