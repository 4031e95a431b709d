// Package hostconfig holds a mailbox server's local configuration: the choices
// saved by the installer, the names of our files and systemd units, and how to
// reach the other server in the pair. The installer writes this configuration
// and the mailraft-host service reads it. The package doesn't reconfigure
// Postfix, Dovecot or any other program.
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
	AcceptedFile = "/etc/mailraft/accepted.json" // configuration differences that the admin has accepted
	StateDir     = "/var/lib/mailraft-host"
	BackupDir    = StateDir + "/config-backups"       // files replaced by "host pull-config"
	ProxySocket  = "/run/mailraft-haproxy/stats.sock" // HAProxy's stats socket, as set in HAProxyFile
)

// Service is the name of the systemd unit that runs package daemon.
const Service = "mailraft-host"

// Host is the configuration saved in HostFile.
type Host struct {
	Addresses
	// Allow lists the additional addresses and networks that may use the
	// member's HTTP port.
	Allow   []string         `json:"allow,omitempty"`
	Postfix postfix.Settings `json:"postfix,omitempty"` // original values from before "host connect"
	// AddsOriginalTo is set if a Postfix transport that "host connect" replaced
	// used to add an X-Original-To header.
	AddsOriginalTo bool `json:"original_to,omitempty"`
	// FilterUsers are the uids of the content filter between Postfix and the
	// member. They're kept if the filter is removed, so that admitting a
	// different user later still requires confirmation.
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

// Pairing holds the parameters for the Dovecot setup that must be completed
// before this server can be connected.
type Pairing struct {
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

// IsConnected reports whether "host connect" has succeeded on this host.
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
