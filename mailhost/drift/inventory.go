package drift

import (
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

// An inventory is complete or missing. If it lacked a part that could not be read, such as the users of a dead database, each
// item of that part would look like a difference.

// Inventory is what one server knows about itself. Its values can have secrets, so it must go only to the other server.
type Inventory struct {
	Items     map[string]Item // by a name that has no secret, such as "Postfix message_size_limit"
	HostNames []string        // short and full, in lower case
	Addresses []string
	Version   string   // of Dovecot, such as "2.3"
	Stored    []string // the users whose mailbox is on this server

	Accepted []string // IDs of the differences that an administrator has accepted on this server
	Lasting  []string // IDs of the differences that have counted in the last comparison of this server
}

// Item is a setting, a user, a quota, or a name in a certificate.
type Item struct {
	Kind   itemKind
	Value  string
	Shown  string // Value without all that could be a secret
	Parent string // the item that this one belongs to; if a server lacks that item, only that is a difference

	IsDefault   bool // the administrator has not set it; two defaults are not compared
	IsUnordered bool // Value is a list whose order has no meaning
	IsOurs      bool // "mailraft host connect" has set it, and the service checks it on each server

	Program, DNSName string // of a name in a certificate
}

type itemKind int

const (
	postfixItem itemKind = iota // a setting
	dovecotItem                 // a setting
	userItem
	quotaItem
	certificateItem
	behaviorItem // something that Dovecot does, in words that are the same for all its versions
)

const (
	present  = "present"  // the value of an item that a server only has or lacks
	disabled = "disabled" // the value of a user that Dovecot lists, but does not know
)

// readPrograms reads all programs of this host.
func readPrograms(ctx context.Context) (*Inventory, error) {
	l, err := dovecot.ReadLayout(ctx, doveadm.Server{})
	if err != nil {
		return nil, explainFailure("doveconf -n")
	}
	inventory := &Inventory{Items: map[string]Item{}, Stored: doveadm.ListStored(l.StateDir)}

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

	if err := inventory.readPostfix(ctx); err != nil {
		return nil, err
	}
	if err := inventory.readDovecot(ctx, l.Server()); err != nil {
		return nil, err
	}
	return inventory, inventory.readUsers(ctx, l.Server())
}

// explainFailure returns the error for a command that has failed. It leaves out the command's messages, which can quote a secret.
func explainFailure(command string) error {
	return fmt.Errorf("command failed; run it to see why: %s", command)
}

// addHostName adds a name of this host, and its first label.
func (in *Inventory) addHostName(name string) {
	name = strings.ToLower(strings.TrimSpace(name))
	if short, _, _ := strings.Cut(name, "."); short != "" && short != "localhost" {
		in.HostNames = append(in.HostNames, name, short)
	}
}

// addCertificates adds the names for which the certificates in a file are valid. A missing file is valid for no name.
func (in *Inventory) addCertificates(program, path string) {
	text, _ := os.ReadFile(path)
	for block, rest := pem.Decode(text); block != nil; block, rest = pem.Decode(rest) {
		certificate, err := x509.ParseCertificate(block.Bytes)
		if err != nil {
			continue // a key
		}

		names := certificate.DNSNames
		if len(names) == 0 && !strings.Contains(certificate.Subject.CommonName, " ") {
			names = []string{certificate.Subject.CommonName}
		}
		for _, name := range names {
			name = strings.ToLower(name)

			// No user connects to such a name. The certificate that Debian makes has the name of the host at its installation.
			if !strings.Contains(name, ".") || strings.HasSuffix(name, ".localdomain") {
				continue
			}
			item := Item{Kind: certificateItem, Value: present, Shown: present, Program: program, DNSName: name}
			in.Items[nameCertificate(program, name)] = item
		}
	}
}

func nameCertificate(program, dnsName string) string {
	return "certificate name " + dnsName + " in " + program
}
