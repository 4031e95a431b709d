package config

import (
	"cmp"
	"crypto/tls"
	"errors"
	"fmt"
	"maps"
	"net"
	"os"
	"slices"
	"strings"
	"time"

	"mailraft/deliver/oauth"
	"mailraft/deliver/remote"
	"mailraft/internal/mail"
)

// Credential is the login for a next hop: a user with a password or an OAuth
// token, a TLS client certificate, or both. Secrets are in separate files, which
// keeps them out of both the configuration and the replicated state. The files
// are read on every login, so changing them doesn't require a restart.
//
// Hosts and TokenURL determine where the secrets can be sent. They're configured
// locally because any cluster administrator can change the replicated state.
type Credential struct {
	// Hosts lists the allowed servers, as "host:port" or just "host" for any
	// port. Names are compared as text, without DNS lookups.
	Hosts        []string `toml:"hosts"`
	User         string   `toml:"user"`
	PasswordFile string   `toml:"password-file"`
	TokenFile    string   `toml:"token-file"` // alternative to PasswordFile; an OAuth token that another program refreshes
	Mechanism    string   `toml:"mechanism"`  // SASL mechanism, such as "login"; empty to choose automatically

	// These are another alternative, with which we request the token ourselves.
	TokenURL         string `toml:"token-url"`
	ClientID         string `toml:"client-id"`
	ClientSecretFile string `toml:"client-secret-file"`
	Scope            string `toml:"scope"` // space-separated; optional

	TLSCert string `toml:"tls-cert"` // PEM file with the client certificate and its chain
	TLSKey  string `toml:"tls-key"`

	// CheckHostFile also limits each secret to the servers in the file "host" next
	// to it, if there is one.
	CheckHostFile bool `toml:"check-host-file"`
}

// validate checks that c's settings fit together, without reading any files.
func (c Credential) validate() error {
	secretFiles := slices.DeleteFunc([]string{c.PasswordFile, c.TokenFile, c.ClientSecretFile}, func(s string) bool { return s == "" })
	usesOAuth := cmp.Or(c.TokenURL, c.ClientID, c.ClientSecretFile, c.Scope) != ""
	isCertificateOnly := c.TLSCert != "" && c.User == "" && len(secretFiles) == 0
	switch {
	case (c.TLSCert == "") != (c.TLSKey == ""):
		return errors.New("tls-cert and tls-key must be set together")
	case usesOAuth && (c.TokenURL == "" || c.ClientID == "" || c.ClientSecretFile == ""):
		return errors.New("OAuth requires token-url, client-id and client-secret-file")
	case !isCertificateOnly && (c.User == "" || len(secretFiles) != 1):
		return errors.New("requires user and exactly one of password-file, token-file and token-url, or else tls-cert and tls-key")
	case isCertificateOnly && c.Mechanism != "":
		return errors.New("mechanism requires user")
	}

	mechanisms := remote.Credential{IsToken: c.usesToken()}.Mechanisms()
	if c.Mechanism != "" && !slices.Contains(mechanisms, strings.ToUpper(c.Mechanism)) {
		return fmt.Errorf("mechanism: must be %s for this credential, got %q", strings.Join(mechanisms, " or "), c.Mechanism)
	}
	if err := oauth.CheckURL(c.TokenURL); usesOAuth && err != nil {
		return fmt.Errorf("token-url: %w", err)
	}
	return nil
}

func (c Credential) usesToken() bool { return c.TokenFile != "" || c.TokenURL != "" }

// check returns an error if c has no hosts, an unreadable file or an expired
// certificate.
func (c Credential) check() error {
	if len(c.Hosts) == 0 {
		return errors.New("requires hosts, the list of servers that it may be sent to")
	}
	c.TokenFile = "" // the token may not have been fetched yet
	_, err := c.load()
	return err
}

// ExpiryWarnings describes the client certificates that will expire within two
// weeks. Short-lived ones are only included in the last quarter of their lifetime.
func (d *Deliver) ExpiryWarnings() (warnings []mail.MemberProblem) {
	for _, name := range slices.Sorted(maps.Keys(d.Credentials)) {
		if login, _ := d.Credentials[name].load(); login.Certificate != nil {
			leaf := login.Certificate.Leaf
			if time.Until(leaf.NotAfter) < min(14*24*time.Hour, leaf.NotAfter.Sub(leaf.NotBefore)/4) {
				const text = "the client certificate in %s expires on %s; renew it"
				file := d.Credentials[name].TLSCert
				warnings = append(warnings, mail.Problemf("client-certificate", file, text, file, leaf.NotAfter.Format(time.DateOnly)))
			}
		}
	}
	return warnings
}

// Login loads the named credential for use with the server at addr (host:port).
// It returns an error if the credential doesn't exist, isn't allowed for that
// server, can't be read, or has an expired certificate.
func (d *Deliver) Login(name, addr string) (remote.Credential, error) {
	c, ok := d.Credentials[name]
	if !ok {
		return remote.Credential{}, fmt.Errorf("[deliver.credential.%s] is missing from the configuration", name)
	}
	if !listsServer(c.Hosts, addr) {
		return remote.Credential{}, fmt.Errorf("%s is not listed under hosts in [deliver.credential.%s]", addr, name)
	}
	if c.CheckHostFile {
		return c.loadForHost(addr)
	}
	return c.load()
}

// load reads c's files. An expired certificate is an error, because a provider
// may accept the connection and then permanently reject the mail.
func (c Credential) load() (login remote.Credential, err error) {
	login = remote.Credential{User: c.User, IsToken: c.usesToken(), Mechanism: c.Mechanism}
	if c.TokenURL != "" {
		login.OAuth = oauth.Client{TokenURL: c.TokenURL, ID: c.ClientID, Scope: c.Scope}
		login.OAuth.Secret, err = readSecret(c.ClientSecretFile)
	} else if file := cmp.Or(c.PasswordFile, c.TokenFile); file != "" {
		login.Password, err = readSecret(file)
	}
	if err != nil || c.TLSCert == "" {
		return login, err
	}

	cert, err := tls.LoadX509KeyPair(c.TLSCert, c.TLSKey)
	if err != nil {
		return login, fmt.Errorf("read tls-cert and tls-key: %w", err)
	}
	if time.Now().After(cert.Leaf.NotAfter) {
		return login, fmt.Errorf("the certificate in %s expired on %s; renew it", c.TLSCert, cert.Leaf.NotAfter.Format(time.DateOnly))
	}
	login.Certificate = &cert
	return login, nil
}

// listsServer reports whether hosts, as in [Credential.Hosts], includes the
// server at addr.
func listsServer(hosts []string, addr string) bool {
	host, _, _ := net.SplitHostPort(addr) // host is empty if addr is a socket path
	return slices.ContainsFunc(hosts, func(name string) bool { return strings.EqualFold(name, host) || strings.EqualFold(name, addr) })
}

// readSecret returns the first line of a file with a password, token or client secret.
func readSecret(file string) (string, error) {
	b, err := os.ReadFile(file)
	if err != nil {
		return "", fmt.Errorf("read password: %w", err)
	}
	line, _, _ := strings.Cut(string(b), "\n")
	return strings.TrimSuffix(line, "\r"), nil
}
