package frontend

import (
	"cmp"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"strings"

	"mailraft/smtpd/ingress"

	"github.com/hashicorp/go-hclog"
)

// Config is the configuration file of a front end, the SMTP proxy before a cluster. The file
// says only how to serve clients, and how to find the cluster (the boundary) and its servers
// (the members). Recipients, routes and mail filters are configured at the members, because
// they decide on the mail.
type Config struct {
	Name     string `toml:"name"`     // name of the front end in the boundary, without spaces
	Site     string `toml:"site"`     // members of the same site are preferred; may be empty
	Hostname string `toml:"hostname"` // for SMTP; default: the name of the host
	Dir      string `toml:"dir"`      // for certificates; an absolute path
	Socket   string `toml:"socket"`   // for the command line; default: DIR/frontend.sock
	LogLevel string `toml:"log-level"`
	LogJSON  bool   `toml:"log-json"`

	SMTP     ingress.Config `toml:"smtp"`
	Boundary BoundaryConfig `toml:"boundary"`
	HTTP     struct {
		Listen string `toml:"listen"`
		Pprof  bool   `toml:"pprof"`
	} `toml:"http"`

	Sockets *Sockets `toml:"-"` // nil: the next front end opens its SMTP listeners anew
}

// Sockets are the sockets of SMTP listeners that stay open during a restart, so that no client
// is refused.
type Sockets = ingress.Sockets

// BoundaryConfig tells the front end how to find the members.
type BoundaryConfig struct {
	Members []string `toml:"members"` // addresses of cluster ports; default: those known from the last run
	Only    bool     `toml:"only"`    // use only the listed members, and do not discover others
}

// Load reads and checks a configuration file. An error names the line or the key.
func Load(path string) (c Config, err error) {
	err = ingress.ReadFile(path, &c)
	return c, err
}

// Complete sets defaults, and returns an error for the first invalid key. Load has
// called it already.
func (c *Config) Complete() error {
	if !isWord(c.Name) {
		return fmt.Errorf("name: %q: want a name without spaces", c.Name)
	}
	if !filepath.IsAbs(c.Dir) {
		return fmt.Errorf("dir: %q is not an absolute path", c.Dir)
	}
	if c.Hostname == "" {
		h, err := os.Hostname()
		if err != nil {
			return fmt.Errorf("hostname: not set, and the name of the host is unknown: %w", err)
		}
		c.Hostname = h
	}
	c.Socket = cmp.Or(c.Socket, filepath.Join(c.Dir, "frontend.sock"))
	c.LogLevel = cmp.Or(c.LogLevel, "info")
	if hclog.LevelFromString(c.LogLevel) == hclog.NoLevel {
		return fmt.Errorf("log-level: %q: want trace, debug, info, warn, error or off", c.LogLevel)
	}
	c.HTTP.Listen = cmp.Or(c.HTTP.Listen, "127.0.0.1:8126")
	if _, _, err := net.SplitHostPort(c.HTTP.Listen); err != nil {
		return fmt.Errorf("http.listen: %q: want host:port", c.HTTP.Listen)
	}
	if err := c.SMTP.Complete(); err != nil {
		return fmt.Errorf("smtp.%w", err)
	}
	if len(c.SMTP.Milters) > 0 {
		return errors.New("smtp.milter: mail filters belong in the configuration of the members")
	}
	return c.Boundary.check()
}

func (b BoundaryConfig) check() error {
	for _, addr := range b.Members {
		host, _, err := net.SplitHostPort(addr)
		if err != nil || host == "" {
			return fmt.Errorf("boundary.members: %q: want the host:port of a member's cluster port", addr)
		}
	}
	if b.Only && len(b.Members) == 0 {
		return errors.New("boundary.only: boundary.members is empty")
	}
	return nil
}

func isWord(s string) bool { return s != "" && !strings.ContainsAny(s, " /\\\"@\r\n\t") }
