// Package ingress configures and opens the SMTP ports. It reads the table "smtp" of a configuration file,
// the certificates of the listeners, and the users that can authenticate. It also exports the metrics
// of the SMTP server.
//
// Package smtpd serves the connections.
package ingress

// Config is the table "smtp" of a configuration file.
type Config struct {
	// Listen is the address of a listener with the role mx, which needs no table of its
	// own. The default is 127.0.0.1:2525 if Listeners is empty.
	Listen        string     `toml:"listen"`
	RelayNetworks []string   `toml:"relay-networks"` // of the listener that Listen opens
	Listeners     []Listener `toml:"listener"`
	Milters       []Milter   `toml:"milter"`
	DefaultDomain string     `toml:"default-domain"` // domain of addresses without one, such as <postmaster>
	SMTPUTF8      *bool      `toml:"smtputf8"`       // whether SMTPUTF8 is offered; default true
	TLSCert       string     `toml:"tls-cert"`       // certificate for listeners without their own
	TLSKey        string     `toml:"tls-key"`
	Auth          Auth       `toml:"auth"` // users, if a listener offers AUTH
	Limits        Limits     `toml:"limits"`
	listeners     []Listener // set by Complete: all listeners, with their defaults
}

// ASCII reports whether SMTPUTF8 is switched off.
func (c *Config) ASCII() bool { return c.SMTPUTF8 != nil && !*c.SMTPUTF8 }
