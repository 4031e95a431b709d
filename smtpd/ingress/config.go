// Package ingress turns the [smtp] table of the configuration file into open
// SMTP ports. It validates the settings, loads the certificates and users they
// refer to, and hands each port to package smtpd, which serves the connections.
//
// Start with Config, which contains the Listener, Limits, Milter and Auth
// tables. Once Config.Complete has validated it, Ports opens the listeners and
// reports any that aren't working. Certificates reloads TLS certificates when
// they're renewed, and WriteMetrics exports the SMTP server's metrics.
package ingress

// Config is the [smtp] table of the configuration file. Call Complete before
// any other method.
type Config struct {
	// Listen is shorthand for a listener with the mx role and default settings.
	// If Listeners is empty, it defaults to 127.0.0.1:2525.
	Listen        string     `toml:"listen"`
	RelayNetworks []string   `toml:"relay-networks"` // networks that may send to external domains; applies only to Listen
	Listeners     []Listener `toml:"listener"`
	Milters       []Milter   `toml:"milter"`
	DefaultDomain string     `toml:"default-domain"` // appended to unqualified addresses, such as <postmaster>
	SMTPUTF8      *bool      `toml:"smtputf8"`       // whether to offer SMTPUTF8 (RFC 6531); default true
	TLSCert       string     `toml:"tls-cert"`       // default certificate for all listeners
	TLSKey        string     `toml:"tls-key"`
	Auth          Auth       `toml:"auth"` // required if any listener offers AUTH
	Limits        Limits     `toml:"limits"`
	listeners     []Listener // Listen and Listeners with defaults applied; set by Complete
}

// ASCIIOnly reports whether SMTPUTF8 is disabled.
func (c *Config) ASCIIOnly() bool { return c.SMTPUTF8 != nil && !*c.SMTPUTF8 }
