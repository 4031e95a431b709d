package ingress

import (
	"cmp"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strings"

	"mailraft/internal/mail"
	"mailraft/smtpd"
)

// Listener is an [[smtp.listener]] table. It describes one SMTP port and what
// its clients are allowed to do. Config.Complete rejects unsafe combinations,
// such as an open relay or cleartext passwords, so that mistakes are caught at
// startup.
type Listener struct {
	Listen string `toml:"listen"`
	Role   string `toml:"role"` // "mx" (mail from the internet), "submission" (our users) or "internal" (our servers)
	// TLS is "off", "may", "required" or "implicit". Submission listeners
	// default to "required". Others default to "may" if they have a
	// certificate, and "off" if not.
	TLS     string `toml:"tls"`
	TLSCert string `toml:"tls-cert"` // defaults to Config.TLSCert
	TLSKey  string `toml:"tls-key"`

	// RelayNetworks lists the addresses and networks that may relay, that is,
	// send mail to external domains.
	RelayNetworks []string `toml:"relay-networks"`
	// LenientRelayNetworks tolerates careless SMTP from clients in RelayNetworks.
	LenientRelayNetworks bool `toml:"lenient-relay-networks"`

	// ClientCA and RelayClients allow relaying based on a TLS client
	// certificate. Each entry in RelayClients is either a name in a certificate
	// issued by the CA in the ClientCA file, or a certificate fingerprint
	// ("sha256:" and 64 hex digits). Fingerprints don't need a CA.
	ClientCA     string   `toml:"client-ca"`
	RelayClients []string `toml:"relay-clients"`
	// ProxyFrom lists the addresses and networks of load balancers and other
	// proxies, such as mailraft's frontends. Their connections must start with
	// a PROXY protocol header giving the real client's address, and no one else
	// may send one.
	ProxyFrom []string `toml:"proxy-from"`

	// Milters names the mail filters to run, in order. If it's nil, all filters
	// run in configuration order. An empty list disables filtering.
	Milters []string `toml:"milters"`

	// Auth is "off", "may" or "required". It defaults to "required" for
	// submission listeners and "off" for the rest.
	Auth string `toml:"auth"`
	// SenderLoginCheck restricts authenticated users to their own sender
	// addresses. It defaults to true for submission listeners only.
	SenderLoginCheck *bool `toml:"sender-login-check"`
	// RewriteSender is an address that replaces the sender of mail from clients
	// that may relay, unless they use XFORWARD.
	RewriteSender string `toml:"rewrite-sender"`

	// Parsed settings, set by complete.
	role      smtpd.Role
	tls       smtpd.TLSPolicy
	auth      smtpd.AuthPolicy
	relay     []netip.Prefix
	proxyFrom []netip.Prefix
}

// MX returns the address that the cluster reports as this server's SMTP
// address. That's the first listener with the mx role or, failing that, the
// first listener. Complete must have been called, which ensures that there is
// one.
func (c *Config) MX() string {
	for _, l := range c.listeners {
		if l.role == smtpd.MX {
			return l.Listen
		}
	}
	return c.listeners[0].Listen
}

// Addresses returns the configured address of every listener.
func (c *Config) Addresses() (list []string) {
	for _, l := range c.listeners {
		list = append(list, l.Listen)
	}
	return list
}

// Complete applies defaults and validates the configuration. It also builds
// c.listeners, the effective list, from the Listen shorthand and the Listeners
// tables. Errors start with the offending key, relative to [smtp]. It doesn't
// read any files; see [Config.Check].
func (c *Config) Complete() error {
	if len(c.Listeners) == 0 {
		c.Listen = cmp.Or(c.Listen, "127.0.0.1:2525")
	}
	if c.Listen == "" && len(c.RelayNetworks) > 0 {
		return errors.New("relay-networks: requires listen in [smtp]; each listener has its own relay-networks")
	}
	if (c.TLSCert == "") != (c.TLSKey == "") {
		return errors.New("tls-cert and smtp.tls-key: must be set together")
	}
	if c.Auth.countBackends() > 1 {
		return errors.New("auth: set only one of users, passwords-dir and dovecot")
	}

	if err := c.Limits.complete(); err != nil {
		return fmt.Errorf("limits.%w", err)
	}

	c.listeners = slices.Clone(c.Listeners)
	if c.Listen != "" {
		c.listeners = slices.Insert(c.listeners, 0, Listener{Listen: c.Listen, Role: smtpd.MX.String(), RelayNetworks: c.RelayNetworks})
	}
	for i := range c.listeners {
		if err := c.listeners[i].complete(c); err != nil {
			return fmt.Errorf("listener: %q: %w", c.listeners[i].Listen, err)
		}
	}

	return c.completeMilters()
}

// complete applies defaults to l, validates it and sets its parsed fields. c
// supplies the default certificate and the password backend.
func (l *Listener) complete(c *Config) error {
	if _, _, err := net.SplitHostPort(l.Listen); err != nil {
		return errors.New("listen: must be host:port")
	}
	if err := l.role.UnmarshalText([]byte(l.Role)); err != nil {
		return fmt.Errorf("role: %w", err)
	}
	if (l.TLSCert == "") != (l.TLSKey == "") {
		return errors.New("tls-cert and tls-key: must be set together")
	}

	l.TLSCert, l.TLSKey = cmp.Or(l.TLSCert, c.TLSCert), cmp.Or(l.TLSKey, c.TLSKey)
	policy := smtpd.TLSOff
	switch {
	case l.role == smtpd.Submission:
		policy = smtpd.TLSRequired
	case l.TLSCert != "":
		policy = smtpd.TLSMay
	}
	l.TLS = cmp.Or(l.TLS, policy.String())
	if err := l.tls.UnmarshalText([]byte(l.TLS)); err != nil {
		return fmt.Errorf("tls: %w", err)
	}

	switch {
	case l.tls != smtpd.TLSOff && l.TLSCert == "":
		return fmt.Errorf("tls: policy %q needs tls-cert and tls-key, here or in [smtp]", l.TLS)
	case l.role == smtpd.Submission && l.tls < smtpd.TLSRequired:
		return fmt.Errorf("tls: policy %q would allow cleartext passwords; use required or implicit for submission", l.TLS)
	case l.role == smtpd.Submission && len(l.RelayNetworks)+len(l.RelayClients) > 0:
		return errors.New("relay-networks and relay-clients: all clients of a submission listener must authenticate; " +
			"use a separate listener with the internal role")
	}

	if l.RewriteSender != "" {
		a, err := mail.ParseAddress(l.RewriteSender)
		if err != nil || a.Domain == "" || a.UTF8() {
			return fmt.Errorf("rewrite-sender: %q: must be an ASCII address, such as relay@example.org", l.RewriteSender)
		}
		l.RewriteSender = a.String()
	}

	if err := l.completeAuth(c); err != nil {
		return err
	}
	return l.completeRelay()
}

// completeAuth applies defaults to the AUTH settings and validates them. The
// role and TLS policy must already be parsed.
func (l *Listener) completeAuth(c *Config) error {
	policy := smtpd.AuthOff
	if l.role == smtpd.Submission {
		policy = smtpd.AuthRequired
	}
	l.Auth = cmp.Or(l.Auth, policy.String())
	if err := l.auth.UnmarshalText([]byte(l.Auth)); err != nil {
		return fmt.Errorf("auth: %w", err)
	}
	l.SenderLoginCheck = cmp.Or(l.SenderLoginCheck, new(l.role == smtpd.Submission))
	switch {
	case l.role == smtpd.Submission && l.auth != smtpd.AuthRequired:
		return fmt.Errorf(`auth: must be "required" for submission, got %q`, l.Auth)
	case l.auth != smtpd.AuthOff && l.tls == smtpd.TLSOff:
		return fmt.Errorf("auth: policy %q needs TLS, but tls is off", l.Auth)
	case l.auth != smtpd.AuthOff && c.Auth.countBackends() == 0:
		return fmt.Errorf("auth: policy %q needs users, passwords-dir or dovecot in [smtp.auth]", l.Auth)
	}
	return nil
}

// completeRelay validates the settings that trust a client without a password:
// relay networks, client certificates and proxy addresses.
func (l *Listener) completeRelay() (err error) {
	if l.relay, err = parseNetworks(l.RelayNetworks, "which would create an open relay"); err != nil {
		return fmt.Errorf("relay-networks: %w", err)
	}

	if l.LenientRelayNetworks && len(l.relay) == 0 {
		return errors.New("lenient-relay-networks: has no effect without relay-networks; list the devices' addresses there")
	}

	hasNames := false // whether any client is listed by name rather than fingerprint
	for _, client := range l.RelayClients {
		fingerprint, isFingerprint := strings.CutPrefix(client, fingerprintPrefix)
		if !isFingerprint {
			hasNames = true
			continue
		}
		if sum, err := hex.DecodeString(fingerprint); err != nil || len(sum) != sha256.Size {
			return fmt.Errorf("relay-clients: %q: must be %s followed by 64 hexadecimal digits", client, fingerprintPrefix)
		}
	}

	switch {
	case len(l.RelayClients) > 0 && l.tls == smtpd.TLSOff:
		return errors.New("relay-clients: client certificates require TLS, but tls is off")
	case hasNames && l.ClientCA == "":
		return errors.New("relay-clients: names require client-ca, the CA that issued the client certificates")
	case l.ClientCA != "" && !hasNames:
		return errors.New("client-ca: requires client names in relay-clients")
	}

	if l.proxyFrom, err = parseNetworks(l.ProxyFrom, "so any client could spoof its address"); err != nil {
		return fmt.Errorf("proxy-from: %w", err)
	}
	return nil
}
