package frontend

import (
	"cmp"
	"errors"
	"fmt"
	"net"

	"mailraft/smtpd/ingress"

	"github.com/hashicorp/go-hclog"
)

// Config is a frontend's TOML configuration. It only says where to listen and
// which members to forward to. TLS, users, filters and all other mail policy
// are configured on the members instead.
type Config struct {
	Site        string `toml:"site"`         // members with the same site are preferred
	MaxSessions int    `toml:"sessions-max"` // total across all listeners
	LogLevel    string `toml:"log-level"`
	LogJSON     bool   `toml:"log-json"`
	HTTP        struct {
		Listen string `toml:"listen"`
	} `toml:"http"`
	Listeners []Listener `toml:"listener"`
}

// Listener configures a client-facing address and the members that its
// connections are forwarded to.
type Listener struct {
	Listen      string   `toml:"listen"`
	ImplicitTLS bool     `toml:"implicit-tls"` // clients start with a TLS handshake, so don't send plaintext rejections
	Members     []Member `toml:"members"`
}

// Member holds a member's addresses, in host:port form, and its location.
type Member struct {
	SMTP string `toml:"smtp"` // SMTP listener; its proxy-from setting must include this frontend's address
	HTTP string `toml:"http"` // serves /readyz; defaults to port 8125 on the SMTP host
	Site string `toml:"site"`
}

// Load reads the configuration file at path, applies defaults and validates it.
// If the file is invalid, the error identifies the offending line or key.
func Load(path string) (c Config, err error) {
	err = ingress.ReadFile(path, &c)
	return c, err
}

// Complete fills in defaults and validates c. The error names an invalid key.
// Load calls it automatically.
func (c *Config) Complete() error {
	c.MaxSessions = cmp.Or(c.MaxSessions, 10_000)
	c.LogLevel = cmp.Or(c.LogLevel, "info")
	c.HTTP.Listen = cmp.Or(c.HTTP.Listen, "127.0.0.1:8126")

	switch {
	// Each client may open MaxSessions/sessionShares sessions, which must not
	// round down to zero.
	case c.MaxSessions < sessionShares:
		return fmt.Errorf("sessions-max: must be at least %d", sessionShares)
	case hclog.LevelFromString(c.LogLevel) == hclog.NoLevel:
		return fmt.Errorf("log-level: %q: must be trace, debug, info, warn, error or off", c.LogLevel)
	case len(c.Listeners) == 0:
		return errors.New("listener: at least one is required")
	}

	errs := []error{checkAddress("http.listen", c.HTTP.Listen)}
	for _, l := range c.Listeners {
		errs = append(errs, checkAddress("listener.listen", l.Listen))
		if len(l.Members) == 0 {
			return fmt.Errorf("listener.members: no members configured for %q", l.Listen)
		}
		for i, m := range l.Members {
			host, _, _ := net.SplitHostPort(m.SMTP)
			l.Members[i].HTTP = cmp.Or(m.HTTP, net.JoinHostPort(host, "8125"))
			errs = append(errs, checkAddress("listener.members.smtp", m.SMTP), checkAddress("listener.members.http", l.Members[i].HTTP))
		}
	}
	return cmp.Or(errs...)
}

func checkAddress(key, addr string) error {
	if _, port, _ := net.SplitHostPort(addr); port == "" {
		return fmt.Errorf("%s: %q: must be host:port", key, addr)
	}
	return nil
}
