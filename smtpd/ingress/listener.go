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

	"mailraft/smtpd"
)

// Listener is a table "smtp.listener": one SMTP port, and the rights of its clients. This file
// sets its defaults, and rejects combinations that would be unsafe, such as an open relay or
// passwords in clear text. So a mistake shows at the start, and not when it is exploited.
type Listener struct {
	Listen string `toml:"listen"`
	Role   string `toml:"role"` // mx, submission or internal
	// TLS is off, may, required or implicit. The default is required for submission, and
	// otherwise may if there is a certificate.
	TLS     string `toml:"tls"`
	TLSCert string `toml:"tls-cert"` // default from [smtp]
	TLSKey  string `toml:"tls-key"`

	// RelayNetworks are addresses or networks whose clients may send to domains that are
	// not ours.
	RelayNetworks []string `toml:"relay-networks"`

	// RelayClients may also send to domains that are not ours. They are identified by a
	// name in a certificate that ClientCA has issued, or by the fingerprint of their
	// certificate (sha256: and 64 hexadecimal digits), which needs no CA.
	ClientCA     string   `toml:"client-ca"`
	RelayClients []string `toml:"relay-clients"`
	// ProxyFrom are addresses or networks of front ends and load balancers. Their connections
	// must begin with a PROXY header. Other connections must not have one.
	ProxyFrom []string `toml:"proxy-from"`

	// Milters are the names of the mail filters for this listener, in their order. By
	// default, these are all filters in the order of the file. An empty list means none.
	Milters []string `toml:"milters"`

	// Auth is off, may or required. The default is required for submission, and otherwise off.
	Auth string `toml:"auth"`
	// SenderLoginCheck restricts users to their own sender addresses. The default is true for
	// submission.
	SenderLoginCheck *bool `toml:"sender-login-check"`

	// The parsed values, set by complete.
	role      smtpd.Role
	tls       smtpd.TLSPolicy
	auth      smtpd.AuthPolicy
	relay     []netip.Prefix
	proxyFrom []netip.Prefix
}

// MX returns the address of the first listener with the role mx, or of the first listener
// if there is none. The cluster shows it as the SMTP address of this server.
func (c *Config) MX() string {
	for _, l := range c.listeners {
		if l.role == smtpd.MX {
			return l.Listen
		}
	}
	return c.listeners[0].Listen
}

// Addresses returns the addresses of all listeners.
func (c *Config) Addresses() (list []string) {
	for _, l := range c.listeners {
		list = append(list, l.Listen)
	}
	return list
}

// Complete checks the configuration and sets the defaults. The error begins with the
// invalid key.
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
	if c.Auth.Users != "" && c.Auth.Dovecot != "" {
		return errors.New("auth: set either users or dovecot, not both")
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

	// The role and the certificate decide the default for TLS.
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

	if err := l.completeAuth(c); err != nil {
		return err
	}
	return l.completeRelay()
}

// completeAuth checks the settings for AUTH and sets their defaults.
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
	case l.auth != smtpd.AuthOff && c.Auth.Users == "" && c.Auth.Dovecot == "":
		return fmt.Errorf("auth: policy %q needs users or dovecot in [smtp.auth]", l.Auth)
	}
	return nil
}

// completeRelay checks the settings for clients that may relay without a password.
func (l *Listener) completeRelay() (err error) {
	if l.relay, err = parseNetworks(l.RelayNetworks, "which would create an open relay"); err != nil {
		return fmt.Errorf("relay-networks: %w", err)
	}

	hasNames := false // a client is listed by name, and not by fingerprint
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
