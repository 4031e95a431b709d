package directory

import (
	"cmp"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"net/url"
	"slices"
	"strconv"
	"strings"

	"mailraft/internal/mail"
)

// This file defines the connection settings that an administrator can give a
// next hop, such as TLS and authentication, and rejects contradictory or unsafe
// combinations. The same settings are used to connect to a database copy.

// NextHop holds the connection settings for a next hop or database copy. They
// apply to every domain and copy that uses the address, and to mail that is
// already queued.
type NextHop struct {
	// Address is smtp://, smtps://, lmtp:// or lmtps:// followed by host:port,
	// or "mx:DOMAIN". A bare "mx:" covers all domains that have no settings of
	// their own. An SMTP address can end in #LABEL, which gives the same server
	// a separate queue and separate settings.
	Address Addr      `cbor:"1,keyasint" json:"address"`
	TLS     TLSPolicy `cbor:"2,keyasint,omitempty" json:"tls,omitempty"` // if unset, depends on the scheme and the other settings
	// CA holds the trusted root certificates in PEM format. If set, it replaces
	// the host's trust store.
	CA string `cbor:"3,keyasint,omitempty" json:"ca,omitempty"`
	// TLSName is the name to expect in the server's certificate. It defaults to
	// the hostname.
	TLSName string `cbor:"4,keyasint,omitempty" json:"tls_name,omitempty"`
	// Credential names the login to authenticate with. The username and
	// password are kept in each member's own configuration so that they aren't
	// replicated.
	Credential string `cbor:"5,keyasint,omitempty" json:"credential,omitempty"`
	// KeepDetail passes a subaddress such as anna+shop@ to the mailbox server
	// unchanged, instead of as anna@, for example so that the server can pick a
	// folder (RFC 5233).
	KeepDetail bool `cbor:"6,keyasint,omitempty" json:"keep_detail,omitempty"`
	// IPVersion restricts connections to IPv4 (4) or IPv6 (6). Zero allows both.
	IPVersion     int    `cbor:"7,keyasint,omitempty" json:"ip_version,omitempty"`
	MaxRecipients int    `cbor:"8,keyasint,omitempty" json:"recipients_max,omitempty"` // per transaction; 0 for no limit
	MaxMessages   int    `cbor:"9,keyasint,omitempty" json:"messages_max,omitempty"`   // per connection; 0 for the member's setting
	HELOName      string `cbor:"10,keyasint,omitempty" json:"helo_name,omitempty"`     // EHLO name; empty for the member's setting
	// NoDSN disables the DSN extension (RFC 3461) even if the server advertises it.
	NoDSN bool `cbor:"11,keyasint,omitempty" json:"no_dsn,omitempty"`

	// The remaining settings are for smart hosts. They don't apply to a database
	// copy with the same address.

	// Rate limits the messages from all members together, such as "30/1m". It's
	// empty for no limit.
	Rate string `cbor:"12,keyasint,omitempty" json:"rate,omitempty"`
	// MaxConnections limits the connections from all members together. It's zero
	// for no limit.
	MaxConnections int `cbor:"13,keyasint,omitempty" json:"connections_max,omitempty"`
	// RetryRejected keeps mail queued after a permanent rejection, unless the
	// status code blames the recipient or the message.
	RetryRejected bool `cbor:"14,keyasint,omitempty" json:"retry_rejected,omitempty"`
	// Fallback is the address of a smart host that takes the mail if we can't
	// connect or log in to this one. Its own Fallback is ignored.
	Fallback Addr `cbor:"15,keyasint,omitempty" json:"fallback,omitempty"`

	// RemoveHeaders names the header fields to remove from relayed mail.
	RemoveHeaders []string `cbor:"16,keyasint,omitempty" json:"remove_headers,omitempty" format:"2"`
	// AddHeaders lists fields to add, as "NAME: VALUE". They replace the message's
	// own fields with those names.
	AddHeaders []string `cbor:"17,keyasint,omitempty" json:"add_headers,omitempty" format:"2"`
	// DKIM lists the domains to sign submitted mail for. Their keys are kept in
	// each member's own configuration.
	DKIM []string `cbor:"18,keyasint,omitempty" json:"dkim,omitempty" format:"2"`
}

// Settings formats h for display, using the names of the command-line options.
// It omits the address and any unset options, but always includes the TLS
// policy.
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
		{"recipients-max=", strconv.Itoa(h.MaxRecipients), h.MaxRecipients != 0},
		{"messages-max=", strconv.Itoa(h.MaxMessages), h.MaxMessages != 0},
		{"helo-name=", h.HELOName, h.HELOName != ""},
		{"no-dsn", "", h.NoDSN},
		{"rate=", h.Rate, h.Rate != ""},
		{"connections-max=", strconv.Itoa(h.MaxConnections), h.MaxConnections != 0},
		{"retry-rejected", "", h.RetryRejected},
		{"fallback=", h.Fallback.String(), h.Fallback != ""},
	} {
		if option.isSet {
			s = append(s, option.name+option.value)
		}
	}

	s = slices.Concat(s, listOption("remove-header", h.RemoveHeaders), listOption("dkim", h.DKIM))
	for _, field := range h.AddHeaders {
		s = append(s, "add-header="+strconv.Quote(field))
	}
	return strings.Join(s, " ")
}

// TLSPolicy is the level of TLS protection that a connection requires. The
// values are persisted and must not change.
type TLSPolicy uint8

// TLS policies, from weakest to strongest.
const (
	TLSOff      TLSPolicy = 1 // never use STARTTLS
	TLSMay      TLSPolicy = 2 // opportunistic: use TLS if it's offered and works (RFC 7435)
	TLSRequired TLSPolicy = 3 // require TLS, but don't verify the certificate
	TLSVerified TLSPolicy = 4 // require TLS and a valid certificate for the hostname
)

var tlsPolicies = [...]string{TLSOff: "off", TLSMay: "may", TLSRequired: "required", TLSVerified: "verified"}

// String returns the policy's lowercase name, or "" for the zero value.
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

// Key returns the directory key for h.
func (h NextHop) Key() Addr { return h.Address.Key() }

// IsLimited reports whether h has a limit on its rate or connections.
func (h NextHop) IsLimited() bool { return h.Rate != "" || h.MaxConnections != 0 }

// Policy returns the effective TLS policy. If h.TLS is unset, the default is:
//
//   - TLSVerified if h has a credential, CA or TLS name, or uses implicit TLS
//   - TLSOff for other LMTP servers on this host
//   - TLSMay for everything else
func (h NextHop) Policy() TLSPolicy {
	switch {
	case h.TLS != 0:
		return h.TLS
	case h.Credential != "" || h.CA != "" || h.TLSName != "" || h.Address.ImplicitTLS():
		return TLSVerified
	case h.Address.IsLMTP() && (h.Address.IsLoopback() || h.Address.Hostname() == ""):
		return TLSOff
	}
	return TLSMay
}

// maxCASize is the maximum length of NextHop.CA, in bytes.
const maxCASize = 64 << 10

// Validate returns an error describing the first invalid field. It doesn't
// parse Rate or the certificates in CA, because it runs while applying a log
// entry and must give the same result regardless of library version.
func (h NextHop) Validate() error {
	if err := checkHopAddress(h.Address, anyScheme); err != nil {
		return fmt.Errorf("address: %w", err)
	}
	if err := h.checkFallback(); err != nil {
		return fmt.Errorf("fallback: %w", err)
	}
	if err := h.checkEdits(); err != nil {
		return err
	}

	policy := h.Policy()
	switch {
	case h.IPVersion != 0 && h.IPVersion != 4 && h.IPVersion != 6:
		return fmt.Errorf("ip_version: must be 4 or 6, got %d", h.IPVersion)
	case h.MaxRecipients < 0 || h.MaxMessages < 0 || h.MaxConnections < 0:
		return errors.New("recipients_max, messages_max and connections_max: must not be negative")
	case h.IsLimited() && !h.Address.IsSMTP():
		return errors.New("rate and connections_max: only valid for a smart host (smtp:// or smtps://)")
	case h.HELOName != "" && (!isValidDomain(h.HELOName) || !strings.Contains(h.HELOName, ".")):
		return fmt.Errorf("helo-name: %q is not a fully qualified hostname such as mx1.example.org", h.HELOName)
	case int(policy) >= len(tlsPolicies):
		return fmt.Errorf("tls: unknown policy %d", policy)
	case h.Address.ImplicitTLS() && policy < TLSRequired:
		return fmt.Errorf("tls: %s uses implicit TLS, so the policy must be \"required\" or \"verified\"", h.Address.Scheme())
	case (h.CA != "" || h.TLSName != "") && policy != TLSVerified:
		return errors.New("tls: the policy must be \"verified\" to use a CA or TLS name")
	case len(h.CA) > maxCASize || h.CA != "" && !strings.HasPrefix(h.CA, "-----BEGIN CERTIFICATE-----"):
		return fmt.Errorf("ca: expected PEM certificates of at most %d bytes", maxCASize)
	case h.TLSName != "" && !isValidDomain(h.TLSName):
		return fmt.Errorf("tls_name: %q is not a valid hostname", h.TLSName)
	case h.RetryRejected && h.Address.IsMX():
		return errors.New("retry_rejected: requires a specific server and cannot be used with MX lookups")
	case h.Credential != "" && h.Address.IsMX():
		return errors.New("credential: requires a specific server and cannot be used with MX lookups")
	case h.Credential != "" && policy < TLSRequired:
		return errors.New("tls: the policy must be \"required\" or \"verified\" to send a password")
	case h.Credential != "":
		return checkName("credential", h.Credential)
	}
	return nil
}

func (h NextHop) checkFallback() error {
	switch {
	case h.Fallback == "":
		return nil
	case !h.Address.IsSMTP() || !h.Fallback.IsSMTP():
		return errors.New("the next hop and its fallback must both be smart hosts (smtp:// or smtps://)")
	case h.Fallback.Key() == h.Key():
		return errors.New("must differ from the next hop itself")
	}
	return checkHopAddress(h.Fallback, relayScheme)
}

// hopSchemes is a set of URL schemes allowed in a server address.
type hopSchemes struct {
	names []string
	text  string // describes the set in error messages
}

var (
	anyScheme = hopSchemes{
		names: []string{"smtp", "smtps", "lmtp", "lmtps"},
		text:  "smtp://host:port, smtps://host:port, lmtp://host:port, lmtps://host:port",
	}
	relayScheme = hopSchemes{names: []string{"smtp", "smtps"}, text: "smtp://host:port, smtps://host:port"} // for a domain's next hop
)

// checkHopAddress checks that s is either an mx: address or a server URL with
// an allowed scheme and, for SMTP, an optional label.
func checkHopAddress(s Addr, allowed hopSchemes) error {
	if s.IsMX() {
		if domain := s.Target(); domain != "" && !isValidDomain(domain) {
			return fmt.Errorf("%s: %q is not a domain name", s, Addr(domain))
		}
		return nil
	}
	if err := s.CheckNoLogin(); err != nil {
		return err
	}

	server, label, hasLabel := strings.Cut(string(s), "#")
	u, err := url.Parse(server)
	if err != nil || !slices.Contains(allowed.names, u.Scheme) || !isHostOnly(u) {
		return fmt.Errorf("%q does not match %s, mx: or mx:DOMAIN", s, allowed.text)
	}
	if port, err := strconv.ParseUint(u.Port(), 10, 16); u.Port() != "" && (err != nil || port == 0) {
		return fmt.Errorf("invalid port in %q: must be between 1 and 65535", s)
	}

	switch {
	case !hasLabel:
		return nil
	case !slices.Contains(relayScheme.names, u.Scheme):
		return fmt.Errorf("%q: only smtp:// and smtps:// addresses can have a label", s)
	}
	return checkName("label", label)
}

// isHostOnly reports whether u consists of just a scheme, a host and an optional port.
func isHostOnly(u *url.URL) bool {
	return u.Hostname() != "" && u.String() == u.Scheme+"://"+u.Host
}

// nextHopFor returns the next hop for a recipient in d. With MX routing, each
// target domain gets its own next hop, and therefore its own queue, so a slow
// domain can't delay the others.
func (d Domain) nextHopFor(a mail.Address) Addr {
	if d.NextHop.IsMX() {
		return MXOf(DomainKey(cmp.Or(d.NextHop.Target(), a.Domain)))
	}
	return d.NextHop
}
