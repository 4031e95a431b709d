package config

import (
	"crypto/x509"
	"errors"
	"fmt"
	"net"
	"os"
	"slices"
	"strings"

	"mailraft/deliver/inventory"
)

// IMAP is a master user, with which this member asks mailbox servers which messages a mailbox has. After a
// failover, the member then delivers only the missing messages again.
//
// The password of a master user can read all mail. So the servers that may get it are listed in the configuration
// file. They are not in the replicated state, because every administrator of the boundary can change that.
type IMAP struct {
	Hosts []string `toml:"hosts"` // as in the IMAP addresses of copies; host:port allows only this port
	Credential
	CAFile string `toml:"ca-file"` // CAs of the servers' certificates, PEM; default: those of the system
}

// completeIMAP checks that no key is missing.
func (d *Deliver) completeIMAP() error {
	for _, c := range d.IMAP {
		if len(c.Hosts) == 0 || c.User == "" || c.PasswordFile == "" {
			return errors.New("deliver.imap: want hosts, user and password-file")
		}
	}
	return nil
}

// MasterLogin implements inventory.LoginFunc. It reads the files each time, so a new password needs no restart.
func (d *Deliver) MasterLogin(host, port string) (inventory.Login, error) {
	isServer := func(name string) bool {
		return strings.EqualFold(name, host) || strings.EqualFold(name, net.JoinHostPort(host, port))
	}
	for _, c := range d.IMAP {
		if slices.ContainsFunc(c.Hosts, isServer) {
			return c.readLogin()
		}
	}
	return inventory.Login{}, fmt.Errorf("no password may be sent to %s; "+
		"add it to the hosts of [[deliver.imap]] in the member's configuration", host)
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
		return login, fmt.Errorf("ca-file %s has no certificate in PEM format", c.CAFile)
	}
	return login, nil
}
