package directory

import (
	"cmp"
	"fmt"
	"net"
	"net/netip"
	"net/url"
	"regexp"
	"strings"

	"mailraft/internal/mail"
)

// Addr is the address of a next hop or a database copy, in one of these forms:
//
//   - smtp://HOST:PORT or smtps://HOST:PORT, optionally followed by #LABEL, which
//     gives the same server a separate queue and separate settings
//   - lmtp://HOST:PORT or lmtps://HOST:PORT, or lmtp:///PATH for a Unix socket
//   - mx:DOMAIN, for that domain's MX hosts, or [AnyMX]
//   - maildir:PATH
//   - webhook:NAME, which only takes an application's events
//
// It holds what the administrator typed, which may not be valid. Use Key to
// compare addresses, and String to show them.
type Addr string

// Schemes of the addresses that aren't URLs.
const (
	MX      = "mx"
	Maildir = "maildir"
	Webhook = "webhook"
)

// AnyMX routes each recipient to its own domain's MX hosts. Its settings apply
// to every MX address that has none of its own.
const AnyMX = MX + ":"

// defaultPorts maps each URL scheme to its default port.
var defaultPorts = map[string]string{"smtp": "25", "smtps": "465", "lmtp": "24", "lmtps": "24"}

// MXOf returns the address of a domain's MX hosts.
func MXOf(domain string) Addr { return AnyMX + Addr(domain) }

// WebhookNamed returns the address of a webhook.
func WebhookNamed(name string) Addr { return Addr(Webhook + ":" + name) }

// HopOf returns the next hop that a queue delivers to, or "" if it isn't a relay queue.
func HopOf(queue mail.QueueKey) Addr {
	if queue.Kind() != mail.QueueRelay {
		return ""
	}
	return Addr(queue.Name())
}

// Queue returns the queue for the next hop a.
func (a Addr) Queue() mail.QueueKey { return mail.QueueRelay.Key(string(a)) }

// String returns a with any login or query replaced by "...". Neither is allowed,
// but many programs take a password there, so people try. It may contain any
// character, which is why we don't parse a.
func (a Addr) String() string {
	if a.IsMaildir() || strings.HasPrefix(string(a), "lmtp:///") { // a path
		return string(a)
	}
	scheme, rest, isURL := strings.Cut(string(a), "://")
	prefix := scheme + "://"
	if !isURL || strings.ContainsAny(scheme, ":@?") {
		prefix, rest = "", string(a)
	}

	switch at, query := strings.LastIndex(rest, "@"), strings.Index(rest, "?"); {
	case at >= 0 && query >= 0:
		return prefix + "..."
	case at >= 0:
		return prefix + "..." + rest[at:]
	case query >= 0:
		return prefix + rest[:query] + "?..."
	}
	return string(a)
}

// Redacted is like String, for JSON and other encodings that don't call it.
func (a Addr) Redacted() Addr { return Addr(a.String()) }

// IsRedacted reports whether a has the placeholder that String inserts.
func (a Addr) IsRedacted() bool {
	return strings.Contains(string(a), "://...") || strings.HasSuffix(string(a), "?...")
}

var serverURL = regexp.MustCompile(`(?i)[ls]mtps?://\S+`)

// maxShownURL is the longest address that HideLogins shows any of. Stored texts
// are truncated, so a longer one may end in the middle of a password.
const maxShownURL = 128

// HideLogins redacts every server address in text. Version 0.9.0 stored copies'
// addresses with a password, although they never worked, and repeated them in
// the errors and events that it recorded.
func HideLogins(text string) string {
	if !strings.Contains(text, "://") { // much faster than the pattern, for scans of the whole queue
		return text
	}
	return serverURL.ReplaceAllStringFunc(text, func(a string) string {
		if len(a) > maxShownURL {
			return Addr(a).Scheme() + "://..."
		}
		return Addr(a).String()
	})
}

// CheckNoLogin returns an error if a has a login or query.
func (a Addr) CheckNoLogin() error {
	if a.String() != string(a) {
		return fmt.Errorf("%q must not contain a login or query; to log in, give the next hop a credential", a)
	}
	return nil
}

// Scheme returns the part of a before the colon.
func (a Addr) Scheme() string {
	scheme, _, _ := strings.Cut(string(a), ":")
	return scheme
}

// IsSMTP reports whether a is a specific SMTP server, with or without implicit TLS.
func (a Addr) IsSMTP() bool { return a.Scheme() == "smtp" || a.Scheme() == "smtps" }

// IsLMTP reports whether a is an LMTP server, with or without implicit TLS.
func (a Addr) IsLMTP() bool { return a.Scheme() == "lmtp" || a.Scheme() == "lmtps" }

// ImplicitTLS reports whether connections start with a TLS handshake rather
// than using STARTTLS (RFC 8314 §3).
func (a Addr) ImplicitTLS() bool { return a.Scheme() == "smtps" || a.Scheme() == "lmtps" }

// IsMX reports whether a's servers are found through MX records.
func (a Addr) IsMX() bool { return strings.HasPrefix(string(a), AnyMX) }

// IsMaildir reports whether a is a directory that members write to themselves.
func (a Addr) IsMaildir() bool { return strings.HasPrefix(string(a), Maildir+":") }

// IsWebhook reports whether a is an HTTP endpoint in the members' configuration.
func (a Addr) IsWebhook() bool { return a.Scheme() == Webhook }

// Target returns the domain of an MX address, the path of a Maildir, or the name of a webhook.
func (a Addr) Target() string {
	_, target, _ := strings.Cut(string(a), ":")
	return target
}

// Server returns a's Key without any label.
func (a Addr) Server() Addr {
	server, _, _ := strings.Cut(string(a.Key()), "#")
	return Addr(server)
}

// Key normalizes a, by lowercasing the host and adding the default port if
// needed. An unrecognized address is returned unchanged.
func (a Addr) Key() Addr {
	if a.IsMX() {
		return MXOf(DomainKey(a.Target()))
	}
	u := a.parse()
	if u.Host == "" || defaultPorts[u.Scheme] == "" {
		return a
	}

	key := u.Scheme + "://" + net.JoinHostPort(strings.ToLower(u.Hostname()), a.Port())
	if u.Fragment != "" {
		key += "#" + u.Fragment
	}
	return Addr(key)
}

// Hostname returns a's host without the port, or "" if a isn't a URL with a host.
func (a Addr) Hostname() string { return a.parse().Hostname() }

// Port returns a's port, or else its scheme's default one.
func (a Addr) Port() string {
	u := a.parse()
	return cmp.Or(u.Port(), defaultPorts[u.Scheme])
}

// HostPort returns a's host, followed by the port if a names one.
func (a Addr) HostPort() string { return a.parse().Host }

// IsLoopback reports whether a's host is a loopback address or localhost.
func (a Addr) IsLoopback() bool {
	ip, _ := netip.ParseAddr(a.Hostname())
	return ip.IsLoopback() || strings.EqualFold(a.Hostname(), "localhost")
}

// parse returns a as a URL, which is empty if a is malformed.
func (a Addr) parse() *url.URL {
	u, err := url.Parse(string(a))
	if err != nil {
		return &url.URL{}
	}
	return u
}

// SettingsFor returns the settings with which mail is sent to a, given a function
// that looks up a next hop by its key. If there are none, only Address is set.
func SettingsFor(a Addr, lookup func(key Addr) (NextHop, bool)) (h NextHop, ok bool) {
	if h, ok = lookup(a.Key()); !ok && a.IsMX() {
		h, ok = lookup(AnyMX)
	}
	if !ok {
		h = NextHop{Address: a}
	}
	return h, ok
}

// UsesSettings reports whether mail for a may be sent with the settings of the
// next hop that has the given key, directly or as a fallback. lookup is as for
// SettingsFor, but needn't find that next hop.
func UsesSettings(a, key Addr, lookup func(key Addr) (NextHop, bool)) bool {
	if a == AnyMX {
		return key.IsMX()
	}
	h, _ := SettingsFor(a, func(k Addr) (NextHop, bool) {
		h, ok := lookup(k)
		if !ok && k == key {
			return NextHop{Address: key}, true
		}
		return h, ok
	})
	return h.Key() == key || h.Fallback.Key() == key
}
