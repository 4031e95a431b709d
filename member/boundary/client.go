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
	"mailraft/internal/files"
	"mailraft/internal/phrase"
)

// This file manages the client certificate that lets the CLI administer a
// cluster from a host that isn't a member. The certificate is kept in a
// per-user directory. There's no daemon to renew it, so each command does that
// when it's due.

// Enroll uses a join token to register an API client called name with the
// member at addr. It writes the client's key and certificate to dir, creating
// the directory if necessary.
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

// ErrExpired is wrapped by the error that DialAPI returns for an expired client
// certificate. Expired certificates can't be renewed, so that a forgotten key
// eventually loses access.
var ErrExpired = errors.New("has expired")

// DialAPI returns a function that connects to a member's API using the client
// certificate in dir. The error wraps ErrExpired if the certificate has
// expired.
func DialAPI(dir string) (func(ctx context.Context, addr string) (net.Conn, error), error) {
	creds, err := enroll.Open(dir)
	if err != nil {
		return nil, err
	}
	if leaf := creds.Current().Cert.Leaf; time.Now().After(leaf.NotAfter) {
		self, _ := pki.IdentityOf(leaf) // only needed for the error message
		remove := phrase.ShellCommand("mailraft boundary client remove", self.Name)
		enrollAgain := phrase.ShellCommand("mailraft boundary enroll --identity", dir, "--name", self.Name, "HOST:PORT")
		return nil, fmt.Errorf("the certificate in %s %w; on a member, run: %s; "+
			"mailraft boundary token --role ROLE (the client's previous role); then on this host, run: %s",
			dir, ErrExpired, remove, enrollAgain)
	}
	dialer, err := port.NewDialer(port.Config{Credentials: creds.Current})
	if err != nil {
		return nil, err
	}
	return func(ctx context.Context, addr string) (net.Conn, error) {
		conn, err := dialer.Dial(ctx, addr, port.API)
		if errors.Is(err, port.ErrCA) { // its own advice is meant for members
			return nil, api.Forbiddenf("this client does not know the member's CA; if the CA was rotated, get a new token and run: %s",
				phrase.ShellCommand("mailraft boundary enroll --identity", dir, addr))
		}
		return conn, err
	}, nil
}

// ClientSerial returns the serial number of the client certificate in dir, or ""
// if there's no usable certificate.
func ClientSerial(dir string) string {
	creds, err := enroll.Read(dir)
	if err != nil {
		return ""
	}
	self, _ := pki.IdentityOf(creds.Cert.Leaf) // empty on error
	return self.Serial
}

// RenewClient renews the client certificate in dir if two thirds of its
// lifetime have passed. A failed renewal is only reported if the certificate is
// within weeks of expiring (see pki.WarnAt). Until then, it's left for the next
// command to retry.
func RenewClient(ctx context.Context, dir string, c *api.Client, now time.Time) error {
	// Check without the lock first, since renewal is rarely due.
	creds, err := enroll.Read(dir)
	if err != nil || now.Before(pki.RenewAt(creds.Cert.Leaf)) {
		return err
	}
	err = lockAndRenew(ctx, dir, c, now)
	if err == nil || now.Before(pki.WarnAt(creds.Cert.Leaf)) {
		return nil
	}
	return fmt.Errorf("the certificate in %s expires on %s and cannot be renewed: %w",
		dir, creds.Cert.Leaf.NotAfter.Format(time.DateOnly), err)
}

// lockAndRenew locks dir and renews the certificate. Without the lock, two
// processes could renew concurrently and leave the earlier certificate on disk,
// while the cluster only recognizes the later one.
func lockAndRenew(ctx context.Context, dir string, c *api.Client, now time.Time) error {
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
		return err // if err is nil, another process has already renewed it
	}
	// Don't renew a certificate that other users rely on. The new files would
	// only be readable by the current user.
	if err := enroll.CheckOwner(dir); err != nil {
		return err
	}

	req, err := enroll.NewRenewRequest(creds.Current())
	if err != nil {
		return err
	}

	// The member gives up after ClientRenewTimeout. Allow an extra second for
	// its response to arrive.
	ctx, cancel := context.WithTimeout(ctx, ClientRenewTimeout+time.Second)
	defer cancel()
	var r enroll.Renewal
	if err := c.Post(ctx, api.PathRenew, nil, req, &r); err != nil {
		return err
	}
	return creds.Replace(r)
}

// ClientRenewTimeout limits how long a CLI command waits for a certificate
// renewal. It's short because the user may be trying to diagnose a lost quorum.
// Tests increase it.
var ClientRenewTimeout = 2 * time.Second

// lockClient takes an exclusive lock on dir, which must be writable. If another
// process holds the lock, it fails immediately with an error wrapping
// syscall.EWOULDBLOCK.
func lockClient(dir string) (unlock func(), err error) {
	f, err := os.Open(dir)
	if err != nil {
		return nil, fmt.Errorf("lock certificate: %w", err)
	}
	const writable = 2 // W_OK in access(2)
	if err = syscall.Access(dir, writable); err == nil {
		err = syscall.Flock(int(f.Fd()), syscall.LOCK_EX|syscall.LOCK_NB)
	}
	if err != nil {
		f.Close()
		return nil, fmt.Errorf("lock certificate in %s: %w", dir, err)
	}
	return func() { files.Release(f) }, nil
}
