// Package hostconfig holds a mailbox server's local configuration: the choices
// saved by the installer, the names of our files and systemd units, and how to
// reach the other server in the pair (the peer). The installer writes this
// configuration and the mailraft-host service reads it. The package doesn't
// reconfigure Postfix, Dovecot or any other program.
//
// A cluster has two mailbox servers, each with a copy of the database (the set
// of mailboxes), and a witness. Each of the three runs a member. A server is
// connected once "mailraft host connect" has routed its deliveries through the
// members, and its mail clients through HAProxy to the active Dovecot.
//
// Start with [Host], which ReadHost loads from HostFile. [Sync] configures
// mailbox replication, and [Placement] is the cluster's view of where this host
// belongs.
//
// File names here are as the admin sees them. Package system prefixes them with
// a fake root directory in tests, so pass them through system.Path when
// accessing a file other than through that package. Settings and messages
// should use the original name.
package hostconfig

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"slices"
	"strings"

	"mailraft/internal/system"
	"mailraft/mailhost/postfix"
)

// Paths of our files on a mailbox server.
const (
	HostFile     = "/etc/mailraft/host.json"
	FirewallFile = "/etc/mailraft/firewall.nft"
	HAProxyFile  = "/etc/mailraft/haproxy.cfg"
	// AcceptedFile lists the differences between the two servers'
	// configurations that the admin has accepted.
	AcceptedFile = "/etc/mailraft/accepted.json"
	StateDir     = "/var/lib/mailraft-host"
	BackupDir    = StateDir + "/config-backups"       // files replaced by "host pull-config"
	ProxySocket  = "/run/mailraft-haproxy/stats.sock" // HAProxy's stats socket, as set in HAProxyFile
	// AdmissionSocket is where HAProxy asks the daemon for connection limits, as
	// set in HAProxyFile.
	AdmissionSocket = "/run/mailraft-admission.sock"
)

// Service is the systemd unit for the mailbox server's daemon (see package daemon).
const Service = "mailraft-host"

// Host is the configuration saved in HostFile.
type Host struct {
	Addresses
	// AllowedMonitors lists the addresses and networks, besides Hosts, that may
	// use the member's HTTP port.
	AllowedMonitors []string `json:"allow,omitempty"`
	// PostfixOriginals holds the original values of the main.cf parameters that
	// "mailraft host connect" changed to route mail through the cluster. It's
	// empty if Postfix isn't connected to mailraft.
	PostfixOriginals postfix.Settings `json:"postfix,omitempty"`
	// AddsOriginalTo is set if Postfix added an X-Original-To header before
	// "host connect" replaced its transports. We save it because the original
	// transports can't be detected on later runs.
	AddsOriginalTo bool `json:"original_to,omitempty"`
	// FilterUsers are the uids that run the content filter between Postfix and
	// the member. While HasFilter is set, the firewall lets them send mail to
	// the member.
	//
	// Once the list is non-empty, the admin must confirm any change to it,
	// because another user could have taken over the filter's port. The list
	// outlives the filter, so that this check still applies if one reappears.
	FilterUsers []int `json:"filter_users,omitempty"`
	HasFilter   bool  `json:"has_filter,omitempty"` // a filter is currently configured

	IsMirrorOff bool `json:"mirror_off,omitempty"` // don't replicate the Postfix queue to the peer (see package queuemirror)

	// Database and Servers identify the pair, and are empty until the installer
	// saves one. The cluster has this information too, but a compromised
	// witness could change it there to redirect users to another host. The
	// admin must therefore confirm any change to the saved addresses.
	Database string  `json:"database,omitempty"`
	Servers  Servers `json:"servers,omitempty"`

	Pairing *Pairing `json:"pairing,omitempty"` // nil unless an installation or replacement is in progress
	// IsConnecting is set while "host connect" or "host replace" reconfigures
	// the services, and stays set if it fails. They may then be running with
	// settings other than those in their files.
	IsConnecting bool `json:"connecting,omitempty"`
}

// Server is a host that runs a cluster member and has a copy of the database.
type Server struct {
	// Copy is the name of the server's database copy, such as "a", and Addr is
	// the server's IP address.
	Copy string `json:"Copy"`
	Addr string `json:"Addr"`
}

// Servers lists a database's servers. If this host is one of them, it comes first.
type Servers []Server

// Self returns the first server, which is this host unless it has no copy of
// the database (see Placement.HasOwnCopy). It panics if s is empty.
func (s Servers) Self() Server { return s[0] }

// Peer returns the other server. It panics if s has fewer than two entries.
func (s Servers) Peer() Server { return s[1] }

// Addresses lists the IP addresses of the cluster's hosts, for use in firewall rules.
type Addresses struct {
	Hosts []string `json:"hosts,omitempty"` // both servers and the witness
	// MailHosts are the two servers, which may connect to internal ports such
	// as LMTP and doveadm. The witness is excluded because it doesn't deliver
	// mail or check database copies.
	MailHosts []string `json:"mail_hosts,omitempty"`
	// OwnAddresses are the Hosts assigned to a local interface. The other
	// server may only reach our internal ports at these. Behind NAT, the list
	// is empty and any local address is allowed.
	OwnAddresses []string `json:"own_addresses,omitempty"`
}

// ListWitnesses returns the entries in Hosts that aren't in MailHosts.
func (a Addresses) ListWitnesses() []string {
	return slices.DeleteFunc(slices.Clone(a.Hosts), func(addr string) bool { return slices.Contains(a.MailHosts, addr) })
}

// Pairing holds the parameters for setting up Dovecot as one of a pair. It's
// saved until that setup is done and the server has been connected.
type Pairing struct {
	// Secret authenticates the two servers to each other.
	Secret       string `json:"secret,omitempty"`
	IsDriver     bool   `json:"is_driver,omitempty"`     // this server runs the replication scheduler
	AddsDatabase bool   `json:"adds_database,omitempty"` // this is the first server of a new cluster
	// Confirmations are the --confirm values given on either server, which
	// override installation checks.
	Confirmations []string `json:"consents,omitempty"`

	// The remaining fields must be the same on both servers.
	LMTPPort    int `json:"lmtp_port,omitempty"`
	DoveadmPort int `json:"doveadm_port,omitempty"`
	// KeepDeletedDays is how long Dovecot retains deleted mail.
	KeepDeletedDays int `json:"keep_deleted_days,omitempty"`
}

// ReadHost reads HostFile. It returns the zero Host if the file doesn't exist.
func ReadHost() (Host, error) { return readJSON[Host](HostFile) }

func readJSON[T any](path string) (value T, err error) {
	text, err := system.ReadFile(path)
	if errors.Is(err, fs.ErrNotExist) {
		return value, nil
	}
	if err := cmp.Or(err, json.Unmarshal(text, &value)); err != nil {
		return value, fmt.Errorf("read %s: %w", path, err)
	}
	return value, nil
}

// IsConnected reports whether this server is connected. "host connect" writes
// HAProxyFile, and "host disconnect" removes it.
func IsConnected() bool {
	_, err := system.Stat(HAProxyFile)
	return err == nil
}

// NftFamily returns the nftables keyword, "ip" or "ip6", for an address or network.
func NftFamily(addr string) string {
	if strings.Contains(addr, ":") {
		return "ip6"
	}
	return "ip"
}
