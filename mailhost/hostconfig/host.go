// Package hostconfig holds a mailbox server's local configuration: the choices
// saved by the installer, the names of our files and systemd units, and how to
// reach the other server in the pair (the peer). The installer writes this
// configuration and the mailraft-host service reads it. The package doesn't
// reconfigure Postfix, Dovecot or any other program.
//
// A cluster has two mailbox servers, each with a copy of the database (the set
// of mailboxes), and a witness, a third host that votes but has no mailboxes.
// Each of the three runs a member, the mailraft cluster service.
//
// Start with [Host], which ReadHost loads from HostFile. [Sync] configures
// mailbox replication, and [Placement] is the cluster's view of where this host
// belongs.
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
)

// Service is the systemd unit for the mailbox server's daemon (see package daemon).
const Service = "mailraft-host"

// Host is the configuration saved in HostFile.
type Host struct {
	Addresses
	// Allow lists the additional addresses and networks that may use the
	// member's HTTP port.
	Allow []string `json:"allow,omitempty"`
	// Postfix holds the original values of the main.cf parameters that "host
	// connect" changed. It's empty if Postfix isn't connected to mailraft.
	Postfix postfix.Settings `json:"postfix,omitempty"`
	// AddsOriginalTo is set if Postfix added an X-Original-To header before
	// "host connect" replaced its transports. We save it because the original
	// transports can't be detected on later runs.
	AddsOriginalTo bool `json:"original_to,omitempty"`
	// FilterUsers are the uids that run the content filter between Postfix and
	// the member. The firewall lets them send mail to the member. They're kept
	// if the filter is removed, so that admitting a different user later still
	// requires confirmation.
	FilterUsers []int `json:"filter_users,omitempty"`
	HasFilter   bool  `json:"has_filter,omitempty"` // a filter is currently configured

	IsMirrorOff bool `json:"mirror_off,omitempty"` // don't mirror the Postfix queue to the peer

	// Database and Servers identify the pair. The cluster has this information
	// too, but we keep a local copy so that a compromised witness can't
	// redirect users to another host.
	Database string  `json:"database,omitempty"`
	Servers  Servers `json:"servers,omitempty"`

	Pairing *Pairing `json:"pairing,omitempty"` // nil unless an installation or replacement is in progress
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

// Self returns this host. It panics if s is empty.
func (s Servers) Self() Server { return s[0] }

// Peer returns the other server. It panics if s has fewer than two entries.
func (s Servers) Peer() Server { return s[1] }

// Addresses lists the IP addresses of the cluster's hosts, for use in firewall rules.
type Addresses struct {
	Hosts []string `json:"hosts,omitempty"` // both servers and the witness
	// MailHosts may connect to the internal ports. The witness is excluded
	// because it doesn't deliver mail or check database copies.
	MailHosts    []string `json:"mail_hosts,omitempty"`
	OwnAddresses []string `json:"own_addresses,omitempty"` // the Hosts assigned to a local interface; empty behind NAT
}

// ListWitnesses returns the entries in Hosts that aren't in MailHosts.
func (a Addresses) ListWitnesses() []string {
	return slices.DeleteFunc(slices.Clone(a.Hosts), func(addr string) bool { return slices.Contains(a.MailHosts, addr) })
}

// Pairing holds the parameters for setting up Dovecot as one of a pair. It's
// saved until that setup is done and the server has been connected.
type Pairing struct {
	// Secret authenticates the two servers to each other.
	Secret        string   `json:"secret,omitempty"`
	IsDriver      bool     `json:"is_driver,omitempty"`     // this server runs the replication scheduler
	AddsDatabase  bool     `json:"adds_database,omitempty"` // this is the first server of a new cluster
	Confirmations []string `json:"consents,omitempty"`      // --confirm values given on either server

	// These must be the same on both servers.
	LMTPPort        int `json:"lmtp_port,omitempty"`
	DoveadmPort     int `json:"doveadm_port,omitempty"`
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

// IsConnected reports whether "host connect", which writes HAProxyFile, has
// succeeded on this host.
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
