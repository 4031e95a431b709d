package drift

import (
	"bytes"
	"context"
	"crypto/x509"
	"encoding/pem"
	"fmt"
	"net"
	"os"
	"strings"

	"mailraft/mailhost/doveadm"
	"mailraft/mailhost/dovecot"
)

// This file defines the inventory and takes one of this host.
//
// Apart from certificate files and /etc/mailname, taking an inventory is all or
// nothing. If we skipped a part that couldn't be read, such as the users while
// the userdb is down, every item in it would show up as a difference.

// Inventory is a snapshot of one server's mail configuration. Its values can
// contain secrets, so it must only be sent to the peer. HostNames and Addresses
// are expected to differ between the servers, so they're masked in the items
// before comparing.
type Inventory struct {
	Items     map[string]Item // keyed by a name without secrets, such as "Postfix message_size_limit"
	HostNames []string        // short and fully qualified, in lowercase
	Addresses []string
	Version   string // Dovecot version, such as "2.3"; set by readDovecot
	// Stored lists the users whose replicated mailbox is stored here. Enforced
	// quotas are only compared for users stored on both servers.
	Stored []string

	Accepted []string // IDs of the differences that an admin has chosen to ignore
	Lasting  []string // IDs of the differences that lasted long enough for the last Server.Compare to report them
}

// Item is one entry in an inventory: a setting, user, quota or certificate name.
type Item struct {
	Kind   itemKind
	Value  string
	Shown  string // Value with possible secrets redacted
	Parent string // containing item, such as a quota's user; if only one server has the parent, this item isn't compared

	IsDefault   bool // not set explicitly; two defaults are never compared
	IsUnordered bool // Value is a list whose order doesn't matter
	IsOurs      bool // written by mailraft itself; checked on each server rather than compared

	Program, DNSName string // for a certificateItem: "Postfix" or "Dovecot", and one name in its certificate
	IsSelfSigned     bool   // for a certificateItem: clients can't verify the certificate, whatever its names
}

type itemKind int

const (
	postfixItem itemKind = iota // a Postfix setting
	dovecotItem                 // a Dovecot setting; only compared if both servers run the same version
	// A userItem's Value is presentValue or disabledValue. A quotaItem holds
	// that user's quota fields from the userdb.
	userItem
	quotaItem
	certificateItem
	crossVersionItem // a Dovecot value that's compared even if the versions differ: auth_mechanisms or an enforced quota
	domainItem       // whether Postfix accepts mail for a domain; see domains.go
)

const (
	// Special values for Item.Value.
	presentValue  = "present"  // for items where only existence matters
	disabledValue = "disabled" // for users that Dovecot lists but can't look up
)

// readInventory takes an inventory of this host, leaving Accepted and Lasting unset.
func readInventory(ctx context.Context) (*Inventory, error) {
	l, err := dovecot.ReadLayout(ctx, doveadm.Server{})
	if err != nil {
		return nil, redactedCommandError("doveconf -n")
	}
	inventory := &Inventory{Items: map[string]Item{}, Stored: doveadm.ListStoredUsers(l.StateDir)}

	name, err := os.Hostname()
	if err != nil {
		return nil, fmt.Errorf("get hostname: %w", err)
	}
	inventory.addHostName(name)

	addresses, err := net.InterfaceAddrs()
	if err != nil {
		return nil, fmt.Errorf("list local addresses: %w", err)
	}
	for _, address := range addresses {
		if network, isIP := address.(*net.IPNet); isIP && !network.IP.IsLoopback() {
			inventory.Addresses = append(inventory.Addresses, network.IP.String())
		}
	}

	if err := inventory.readDovecot(ctx, l.Server()); err != nil {
		return nil, err
	}
	if err := inventory.readUsers(ctx, l.Server()); err != nil {
		return nil, err
	}
	return inventory, inventory.readPostfix(ctx) // last, because it needs the users
}

// redactedCommandError returns an error that tells the admin to run the failed command.
// It omits the command's output, which may quote a secret.
func redactedCommandError(command string) error {
	return fmt.Errorf("command failed; run it to see why: %s", command)
}

// addHostName adds name and its first label to in.HostNames.
func (in *Inventory) addHostName(name string) {
	name = strings.ToLower(strings.TrimSpace(name))
	if short, _, _ := strings.Cut(name, "."); short != "" && short != "localhost" {
		in.HostNames = append(in.HostNames, name, short)
	}
}

// addCertificates adds an item for each DNS name in the certificates at path.
// An unreadable file is treated as having none.
func (in *Inventory) addCertificates(program, path string) {
	text, _ := os.ReadFile(path)
	for block, rest := pem.Decode(text); block != nil; block, rest = pem.Decode(rest) {
		certificate, err := x509.ParseCertificate(block.Bytes)
		if err != nil {
			continue // not a certificate; probably the key
		}

		names := certificate.DNSNames
		// Fall back to the common name, unless a space shows that it isn't a
		// hostname, as in a CA's certificate.
		if len(names) == 0 && !strings.Contains(certificate.Subject.CommonName, " ") {
			names = []string{certificate.Subject.CommonName}
		}
		for _, name := range names {
			name = strings.ToLower(name)

			// Skip names that clients never connect to. Debian's self-signed
			// certificate, for example, uses whatever hostname was set at
			// install time.
			if !strings.Contains(name, ".") || strings.HasSuffix(name, ".localdomain") {
				continue
			}
			item := Item{Kind: certificateItem, Value: presentValue, Shown: presentValue, Program: program, DNSName: name}
			item.IsSelfSigned = bytes.Equal(certificate.RawIssuer, certificate.RawSubject)
			in.Items[certificateItemName(program, name)] = item
		}
	}
}

func certificateItemName(program, dnsName string) string {
	return "certificate name " + dnsName + " in " + program
}
