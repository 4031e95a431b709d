package config

import (
	"cmp"
	"encoding/json"
	"fmt"
	"maps"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"mailraft/internal/mail"
)

// This file reads cluster.members. Its names are usually hostnames, so case and
// a trailing dot don't matter, and they may or may not be fully qualified.

// Members holds each expected member's cluster address, by name.
type Members map[string]string

// UnmarshalTOML implements toml.Unmarshaler. It removes surrounding spaces, and
// accepts an unquoted name such as mx1.example.org, which TOML treats as nested tables.
func (m *Members) UnmarshalTOML(table any) error {
	*m = Members{}
	return m.add(nil, table)
}

// add adds the entries in value, whose key consists of the given labels.
func (m Members) add(labels []string, value any) error {
	if table, ok := value.(map[string]any); ok {
		for label, inner := range table {
			if err := m.add(append(labels, label), inner); err != nil {
				return err
			}
		}
		return nil
	}

	name := strings.TrimSpace(strings.Join(labels, "."))
	addr, isString := value.(string)
	if _, isRepeated := m[name]; isRepeated || !isString || name == "" {
		return fmt.Errorf(`cluster.members: %q: list each member once, as in mx1 = "192.0.2.11:8025"`, name)
	}
	m[name] = strings.TrimSpace(addr)
	return nil
}

// Find returns the list's spelling of name, or "" if it isn't listed.
func (m Members) Find(name string) string {
	for listed := range m {
		if hostKey(listed) == hostKey(name) {
			return listed
		}
	}
	return ""
}

// EntryFor returns the entry of the member that joined under the given name, which
// may since have gained or lost a domain. It returns "" unless there's exactly one.
func (m Members) EntryFor(name string) string {
	if entries := m.matching(name); len(entries) == 1 {
		return entries[0]
	}
	return m.Find(name)
}

func (m Members) matching(host string) []string {
	return slices.DeleteFunc(slices.Collect(maps.Keys(m)), func(listed string) bool { return !isSameHost(listed, host) })
}

// nameFor returns the name of the entry for the given hostname or, if there's
// none, the hostname's first label. stored is the name that the host joined under, if any.
func (m Members) nameFor(hostname, stored string) (string, error) {
	label, _, _ := strings.Cut(hostname, ".")
	entries := m.matching(hostname)
	if name := m.Find(stored); slices.Contains(entries, name) {
		return name, nil
	}

	name := m.EntryFor(hostname)
	if name == "" && len(entries) > 1 {
		return "", fmt.Errorf("cluster.members: several entries match the hostname %s; set name to this host's entry", hostname)
	}
	return cmp.Or(name, label), nil
}

// storedName returns the name in the data directory's identity, or "" if it can't
// be read. Package datadir writes and verifies that file.
func storedName(dir string) string {
	var id struct {
		Name string `json:"name"`
	}
	text, _ := os.ReadFile(filepath.Join(dir, "identity", "member.json"))
	_ = json.Unmarshal(text, &id)
	return id.Name
}

// hostKey returns the form of a hostname to use in comparisons.
func hostKey(host string) string { return strings.ToLower(strings.TrimSuffix(host, ".")) }

// isSameHost reports whether two hostnames are equal, or one is the other's first label.
func isSameHost(a, b string) bool {
	a, b = hostKey(a), hostKey(b)
	labelA, _, _ := strings.Cut(a, ".")
	labelB, _, _ := strings.Cut(b, ".")
	return a == b || a == labelB || b == labelA
}

// addressKey returns the form of a host:port to use in comparisons. It returns
// false if addr isn't something that another host could connect to.
func addressKey(addr string) (key string, ok bool) {
	host, service, _ := net.SplitHostPort(addr) // both are empty after an error
	port, _ := net.LookupPort("tcp", service)   // zero after an error
	if ip, err := netip.ParseAddr(host); err == nil {
		return fmt.Sprint(ip.Unmap(), " ", port), port != 0 && !ip.IsUnspecified()
	}
	return fmt.Sprint(hostKey(host), " ", port), port != 0 && host != "" && mail.IsSafeName(host)
}

func newAddressError(key, addr string) error {
	return fmt.Errorf("%s: %q: must be host:port that the other members can reach, "+
		"such as 192.0.2.11:8025, [2001:db8::11]:8025 or mx1.example.org:8025", key, addr)
}
