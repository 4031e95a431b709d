package directory

import (
	"cmp"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"net"
	"net/url"
	"slices"
	"strconv"
	"strings"

	"mailraft/internal/mail"
)

// A next hop is a server to which the members send mail. This file has the settings that an administrator can choose
// for a next hop, such as TLS and a login, and rejects settings that are contradictory or unsafe. The same settings
// apply to the copies of databases.

// MX is the scheme of next hops that are found by MX records: those of a given domain with
// "mx:example.org", or those of the recipient's domain with "mx:".
const MX = "mx"

// NextHop contains the settings for connections to an address, which is that of a next hop or of a
// copy of a mailbox database. They apply to all domains and copies with this address, and to mail
// that is already queued.
type NextHop struct {
	// Address is smtp://, smtps://, lmtp:// or lmtps://host:port, or "mx:DOMAIN". "mx:" is for all
	// domains without settings of their own.
	Address string    `cbor:"1,keyasint" json:"address"`
	TLS     TLSPolicy `cbor:"2,keyasint,omitempty" json:"tls,omitempty"` // 0: the default, see Policy
	// CA contains the only accepted root certificates (PEM). If it is empty, those of the host are
	// used.
	CA string `cbor:"3,keyasint,omitempty" json:"ca,omitempty"`
	// TLSName is the name in the certificate, if it is not the host name.
	TLSName string `cbor:"4,keyasint,omitempty" json:"tls_name,omitempty"`
	// Credential is the name of a login. Each member has user and password in its own
	// configuration, so that they are not replicated.
	Credential string `cbor:"5,keyasint,omitempty" json:"credential,omitempty"`
	// KeepDetail means that the mailbox server gets the address user+detail instead of user. It
	// can use the detail to choose a folder (RFC 5233).
	KeepDetail bool `cbor:"6,keyasint,omitempty" json:"keep_detail,omitempty"`
	// IPVersion is 4 or 6 if connections use only this version of IP, or 0.
	IPVersion     int    `cbor:"7,keyasint,omitempty" json:"ip_version,omitempty"`
	RecipientsMax int    `cbor:"8,keyasint,omitempty" json:"recipients_max,omitempty"` // in one transaction; 0: no limit
	MessagesMax   int    `cbor:"9,keyasint,omitempty" json:"messages_max,omitempty"`   // on one connection; 0: as configured on the member
	Hello         string `cbor:"10,keyasint,omitempty" json:"hello,omitempty"`         // name in EHLO; empty: as configured on the member
	// NoDSN means that the DSN extension (RFC 3461) is not used, even if the server offers it.
	NoDSN bool `cbor:"11,keyasint,omitempty" json:"no_dsn,omitempty"`
}

// Settings returns everything except the address, as an operator writes it in a command. Settings
// that are not used are omitted.
func (h NextHop) Settings() string {
	s := []string{"tls=" + h.Policy().String()}
	if h.TLS == 0 {
		s = append(s, "(default)")
	}
	if h.CA != "" {
		sum := sha256.Sum256([]byte(h.CA))
		s = append(s, "ca=sha256:"+hex.EncodeToString(sum[:8]))
	}

	for _, option := range []struct {
		name, value string
		isSet       bool
	}{
		{"tls-name=", h.TLSName, h.TLSName != ""},
		{"credential=", h.Credential, h.Credential != ""},
		{"keep-detail", "", h.KeepDetail},
		{"ip-version=", strconv.Itoa(h.IPVersion), h.IPVersion != 0},
		{"recipients-max=", strconv.Itoa(h.RecipientsMax), h.RecipientsMax != 0},
		{"messages-max=", strconv.Itoa(h.MessagesMax), h.MessagesMax != 0},
		{"hello=", h.Hello, h.Hello != ""},
		{"no-dsn", "", h.NoDSN},
	} {
		if option.isSet {
			s = append(s, option.name+option.value)
		}
	}

	return strings.Join(s, " ")
}

// TLSPolicy is the required protection of a connection. The numbers are stored, so they must not
// change.
type TLSPolicy uint8

// The policies.
const (
	TLSOff      TLSPolicy = 1 // STARTTLS is not used
	TLSMay      TLSPolicy = 2 // used if the server offers it and it works (RFC 7435)
	TLSRequired TLSPolicy = 3 // required, but the certificate is not verified
	TLSVerified TLSPolicy = 4 // required, with a valid certificate for the host name
)

var tlsPolicies = [...]string{TLSOff: "off", TLSMay: "may", TLSRequired: "required", TLSVerified: "verified"}

// String returns the policy in lower case, or "" if there is none.
func (p TLSPolicy) String() string {
	if int(p) >= len(tlsPolicies) {
		return strconv.Itoa(int(p))
	}
	return tlsPolicies[p]
}

// MarshalText implements encoding.TextMarshaler.
func (p TLSPolicy) MarshalText() ([]byte, error) { return []byte(p.String()), nil }

// UnmarshalText implements encoding.TextUnmarshaler.
func (p *TLSPolicy) UnmarshalText(b []byte) error {
	for i, name := range tlsPolicies {
		if name == string(b) {
			*p = TLSPolicy(i)
			return nil
		}
	}
	return fmt.Errorf("tls: %q is not one of off, may, required or verified (dane is not supported)", b)
}

// ports has the default port of each scheme.
var ports = map[string]string{"smtp": "25", "smtps": "465", "lmtp": "24", "lmtps": "24"}

// NextHopKey returns the form of an address by which settings are stored and found: with a port,
// and in lower case. It returns other texts unchanged.
func NextHopKey(address string) string {
	if domain, ok := strings.CutPrefix(address, MX+":"); ok {
		return MX + ":" + DomainKey(domain)
	}
	u, err := url.Parse(address)
	if err != nil || u.Host == "" || ports[u.Scheme] == "" {
		return address
	}
	port := cmp.Or(u.Port(), ports[u.Scheme])
	return u.Scheme + "://" + net.JoinHostPort(strings.ToLower(u.Hostname()), port)
}

// Key returns the address by which the settings are stored.
func (h NextHop) Key() string { return NextHopKey(h.Address) }

func (h NextHop) scheme() string { s, _, _ := strings.Cut(h.Address, ":"); return s }

// Implicit reports whether TLS begins with the first byte (RFC 8314 §3).
func (h NextHop) Implicit() bool { return h.scheme() == "smtps" || h.scheme() == "lmtps" }

// Policy returns the policy, or the default if none is set: TLSVerified if there is a password or a
// CA, or if the scheme implies TLS; otherwise TLSMay for SMTP, and TLSOff for LMTP, whose servers
// are usually in the same network.
func (h NextHop) Policy() TLSPolicy {
	switch {
	case h.TLS != 0:
		return h.TLS
	case h.Credential != "" || h.CA != "" || h.TLSName != "" || h.Implicit():
		return TLSVerified
	case h.scheme() == "lmtp":
		return TLSOff
	}
	return TLSMay
}

// caMax is the maximum size of NextHop.CA in bytes.
const caMax = 64 << 10

// Validate returns an error for the first invalid field. It does not parse the certificates in CA,
// because it runs while a log entry is applied, and the result may depend on the version of the
// library.
func (h NextHop) Validate() error {
	if err := checkHopAddress(h.Address, anyScheme); err != nil {
		return fmt.Errorf("address: %w", err)
	}

	policy := h.Policy()
	switch {
	case h.IPVersion != 0 && h.IPVersion != 4 && h.IPVersion != 6:
		return fmt.Errorf("ip_version: must be 4 or 6, got %d", h.IPVersion)
	case h.RecipientsMax < 0 || h.MessagesMax < 0:
		return errors.New("recipients_max and messages_max: must not be negative")
	case h.Hello != "" && (!isValidDomain(h.Hello) || !strings.Contains(h.Hello, ".")):
		return fmt.Errorf("hello: %q is not a fully qualified hostname such as mx1.example.org", h.Hello)
	case int(policy) >= len(tlsPolicies):
		return fmt.Errorf("tls: unknown policy %d", policy)
	case h.Implicit() && policy < TLSRequired:
		return fmt.Errorf("tls: %s uses implicit TLS, so the policy must be \"required\" or \"verified\"", h.scheme())
	case (h.CA != "" || h.TLSName != "") && policy != TLSVerified:
		return errors.New("tls: the policy must be \"verified\" to use a CA or TLS name")
	case len(h.CA) > caMax || h.CA != "" && !strings.HasPrefix(h.CA, "-----BEGIN CERTIFICATE-----"):
		return fmt.Errorf("ca: expected PEM certificates of at most %d bytes", caMax)
	case h.TLSName != "" && !isValidDomain(h.TLSName):
		return fmt.Errorf("tls_name: %q is not a valid hostname", h.TLSName)
	case h.Credential != "" && h.scheme() == MX:
		return errors.New("credential: requires a specific server and cannot be used with MX lookups")
	case h.Credential != "" && policy < TLSRequired:
		return errors.New("tls: the policy must be \"required\" or \"verified\" to send a password")
	case h.Credential != "":
		return checkName("credential", h.Credential)
	}
	return nil
}

// hopSchemes is a set of schemes for addresses of servers.
type hopSchemes struct {
	names []string
	text  string // for errors
}

var (
	anyScheme = hopSchemes{
		names: []string{"smtp", "smtps", "lmtp", "lmtps"},
		text:  "smtp://host:port, smtps://host:port, lmtp://host:port, lmtps://host:port",
	}
	relayScheme = hopSchemes{names: []string{"smtp", "smtps"}, text: "smtp://host:port, smtps://host:port"} // for the next hop of a domain
)

// checkHopAddress returns an error unless an address names MX records, or a server with one of the allowed schemes.
func checkHopAddress(s string, allowed hopSchemes) error {
	if domain, ok := strings.CutPrefix(s, MX+":"); ok {
		if domain != "" && !isValidDomain(domain) {
			return fmt.Errorf("mx:%s: %q is not a domain name", domain, domain)
		}
		return nil
	}
	u, err := url.Parse(s)
	if err != nil || !slices.Contains(allowed.names, u.Scheme) || !isOnlyHost(u) {
		return fmt.Errorf("%q does not match %s, mx: or mx:DOMAIN", s, allowed.text)
	}
	if port, err := strconv.ParseUint(u.Port(), 10, 16); u.Port() != "" && (err != nil || port == 0) {
		return fmt.Errorf("invalid port in %q: must be between 1 and 65535", s)
	}
	return nil
}

// isOnlyHost reports whether a URL has a host, and nothing else except scheme and port.
func isOnlyHost(u *url.URL) bool {
	return u.Hostname() != "" && u.String() == u.Scheme+"://"+u.Host
}

// nextHopOf returns the next hop for an address. Each domain that is found by MX records has its own next
// hop, and so its own queue, so that a slow domain does not delay other domains.
func (d Domain) nextHopOf(a mail.Address) string {
	if domain, ok := strings.CutPrefix(d.NextHop, MX+":"); ok {
		return MX + ":" + DomainKey(cmp.Or(domain, a.Domain))
	}
	return d.NextHop
}
