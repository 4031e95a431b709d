// Package hostconfig is what a mailbox server knows about itself and its peer: the choices that the installer has saved, the names of
// our files and units, and the way to the other server. The installer writes this knowledge, and the service reads it.
//
// It changes no program.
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

// Our files on a server.
const (
	HostFile     = "/etc/mailraft/host.json"
	FirewallFile = "/etc/mailraft/firewall.nft"
	HAProxyFile  = "/etc/mailraft/haproxy.cfg"
	AcceptedFile = "/etc/mailraft/accepted.json" // the differences between the servers that are wanted
	StateDir     = "/var/lib/mailraft-host"
	BackupDir    = StateDir + "/config-backups"       // files replaced by "host pull-config"
	ProxySocket  = "/run/mailraft-haproxy/stats.sock" // HAProxyFile opens it
)

// Service is the unit that runs package daemon.
const Service = "mailraft-host"

// Host is the content of HostFile.
type Host struct {
	Addresses
	Allow   []string         `json:"allow,omitempty"`
	Postfix postfix.Settings `json:"postfix,omitempty"` // the values before "host connect"
	// AddsOriginalTo is set if a way that "host connect" has replaced added X-Original-To.
	AddsOriginalTo bool `json:"original_to,omitempty"`
	// FilterUsers are the system users of a filter between Postfix and the member.
	FilterUsers []int `json:"filter_users,omitempty"`
	HasFilter   bool  `json:"has_filter,omitempty"` // FilterUsers outlast the filter, so that another user still needs consent

	IsMirrorOff bool `json:"mirror_off,omitempty"` // the mail in Postfix gets no copy on the other server

	// These name the pair. The boundary names it too, but the witness can change that, and it must not lead users elsewhere.
	Database string  `json:"database,omitempty"`
	Servers  Servers `json:"servers,omitempty"`

	Pairing *Pairing `json:"pairing,omitempty"` // nil unless an installation or a replacement is under way
}

// Server is a host with a member, and with a copy of the database.
type Server struct {
	Copy string `json:"Copy"`
	Addr string `json:"Addr"`
}

// Servers are the servers of a database. This host comes first, if it is one of them.
type Servers []Server

// Self returns this host. It panics without a server.
func (s Servers) Self() Server { return s[0] }

// Peer returns the other server. It panics unless there are two.
func (s Servers) Peer() Server { return s[1] }

// Addresses are those of the hosts of the boundary.
type Addresses struct {
	Hosts []string `json:"hosts,omitempty"` // of the servers and of the witness
	// MailHosts may use the inner ports. The witness is not among them, because it neither delivers mail nor checks a copy.
	MailHosts    []string `json:"mail_hosts,omitempty"`
	OwnAddresses []string `json:"own_addresses,omitempty"` // those that this host has; empty behind NAT
}

// ListWitnesses returns the addresses of the witness.
func (a Addresses) ListWitnesses() []string {
	return slices.DeleteFunc(slices.Clone(a.Hosts), func(addr string) bool { return slices.Contains(a.MailHosts, addr) })
}

// Pairing is the work that Dovecot still needs before this server can be connected.
type Pairing struct {
	Secret       string   `json:"secret,omitempty"`
	IsDriver     bool     `json:"is_driver,omitempty"`     // this server runs the synchronization
	AddsDatabase bool     `json:"adds_database,omitempty"` // this is the first server of a new boundary
	Consents     []string `json:"consents,omitempty"`      // also those that were given on the other server

	// These choices must be equal on both servers.
	LMTPPort        int `json:"lmtp_port,omitempty"`
	DoveadmPort     int `json:"doveadm_port,omitempty"`
	KeepDeletedDays int `json:"keep_deleted_days,omitempty"`
}

// ReadHost returns what earlier commands have saved, or the zero value if there were none.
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

// NameFamily returns the word of nftables for the family of an address or network.
func NameFamily(addr string) string {
	if strings.Contains(addr, ":") {
		return "ip6"
	}
	return "ip"
}
