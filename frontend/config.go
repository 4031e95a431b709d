package frontend

import (
	"cmp"
	"errors"
	"fmt"
	"net"

	"mailraft/smtpd/ingress"

	"github.com/hashicorp/go-hclog"
)

// Config is the configuration file of a front end. TLS, users, filters and all other rules are configured at the members.
type Config struct {
	Site        string `toml:"site"`         // members of the same site are preferred
	SessionsMax int    `toml:"sessions-max"` // of all listeners together
	LogLevel    string `toml:"log-level"`
	LogJSON     bool   `toml:"log-json"`
	HTTP        struct {
		Listen string `toml:"listen"`
	} `toml:"http"`
	Listeners []Listener `toml:"listener"`
}

// Listener is a port for clients, with the ports of the members that serve them.
type Listener struct {
	Listen      string   `toml:"listen"`
	ImplicitTLS bool     `toml:"implicit-tls"` // clients begin with TLS, so they cannot read a reply of the front end
	Members     []Member `toml:"members"`
}

// Member says how to reach a member.
type Member struct {
	SMTP string `toml:"smtp"` // a listener that has the front end in proxy-from
	HTTP string `toml:"http"` // serves /readyz; the default is port 8125 of the same host
	Site string `toml:"site"`
}

// Load reads and checks a configuration file. An error names the line or the key.
func Load(path string) (c Config, err error) {
	err = ingress.ReadFile(path, &c)
	return c, err
}

// Complete sets defaults, and returns an error for the first invalid key.
func (c *Config) Complete() error {
	c.SessionsMax = cmp.Or(c.SessionsMax, 10_000)
	c.LogLevel = cmp.Or(c.LogLevel, "info")
	c.HTTP.Listen = cmp.Or(c.HTTP.Listen, "127.0.0.1:8126")

	switch {
	case c.SessionsMax < sharesOfSessions:
		return fmt.Errorf("sessions-max: must be at least %d", sharesOfSessions)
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
