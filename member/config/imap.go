package config

import (
	"crypto/x509"
	"errors"
	"fmt"
	"net"
	"os"

	"mailraft/deliver/inventory"
)

// IMAP is a master user, with which this member asks mailbox servers which messages a mailbox has. After a
// failover, the member then delivers only the missing messages again.
type IMAP struct {
	Credential
	CAFile string `toml:"ca-file"` // CAs of the servers' certificates, PEM; default: those of the system
}

// completeIMAP checks that no key is missing.
func (d *Deliver) completeIMAP() error {
	for _, c := range d.IMAP {
		if len(c.Hosts) == 0 || c.User == "" || c.PasswordFile == "" {
			return errors.New("deliver.imap: requires hosts, user and password-file")
		}
	}
	return nil
}

// MasterLogin implements inventory.LoginFunc. It reads the files each time, so a new password needs no restart.
func (d *Deliver) MasterLogin(host, port string) (inventory.Login, error) {
	for _, c := range d.IMAP {
		if c.isFor(net.JoinHostPort(host, port)) {
			return c.readLogin()
		}
	}
	return inventory.Login{}, fmt.Errorf("not allowed to send a password to %s; "+
		"add it to hosts under [[deliver.imap]] in the member's configuration", host)
}

func (c IMAP) readLogin() (inventory.Login, error) {
	password, err := c.readPassword()
	login := inventory.Login{User: c.User, Password: password}
	if err != nil || c.CAFile == "" {
		return login, err
	}
	pem, err := os.ReadFile(c.CAFile)
	if err != nil {
		return login, fmt.Errorf("read ca-file: %w", err)
	}
	login.Roots = x509.NewCertPool()
	if !login.Roots.AppendCertsFromPEM(pem) {
		return login, fmt.Errorf("ca-file %s contains no PEM-encoded certificates", c.CAFile)
	}
	return login, nil
}
