package ingress

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"mailraft/internal/mail"
	"mailraft/smtpd/milter"

	"github.com/hashicorp/go-hclog"
)

// Milter is an [[smtp.milter]] table. It describes an external mail filter,
// such as a spam scanner, that checks messages before they're accepted. Empty
// or zero settings get the defaults listed in milter.Config.
type Milter struct {
	Name           string `toml:"name"`
	Address        string `toml:"address"` // inet:HOST:PORT or unix:/PATH
	ConnectTimeout string `toml:"connect-timeout"`
	CommandTimeout string `toml:"command-timeout"`
	ContentTimeout string `toml:"content-timeout"`
	// DefaultAction says what to do with mail if the filter is down or fails:
	// "tempfail" (the default), "accept" or "quarantine".
	DefaultAction  string `toml:"default-action"`
	MaxSize        string `toml:"size-max"` // larger messages skip this filter; unlimited by default
	MaxConnections int    `toml:"connections-max"`

	cfg milter.Config // parsed settings, set by complete
}

// completeMilters validates the filters and each listener's references to them.
// A listener that doesn't specify any gets all of them.
func (c *Config) completeMilters() error {
	var names []string
	for i := range c.Milters {
		m := &c.Milters[i]
		if err := m.complete(); err != nil {
			return fmt.Errorf("milter: %q: %w", m.Name, err)
		}
		if slices.Contains(names, m.Name) {
			return fmt.Errorf("milter: %q: duplicate name", m.Name)
		}
		names = append(names, m.Name)
	}

	for i := range c.listeners {
		l := &c.listeners[i]
		if l.Milters == nil {
			l.Milters = names
		}
		for _, name := range l.Milters {
			if !slices.Contains(names, name) {
				return fmt.Errorf("listener: %q: milters: no [[smtp.milter]] named %q", l.Listen, name)
			}
		}
	}
	return nil
}

// complete validates the settings and parses them into m.cfg. Errors start with
// the offending key.
func (m *Milter) complete() error {
	if m.Name == "" || strings.ContainsAny(m.Name, " \t\r\n\"") {
		return errors.New("name: must be a single word")
	}
	m.cfg = milter.Config{Name: m.Name, Address: m.Address, MaxOpen: m.MaxConnections}
	if err := m.cfg.DefaultAction.UnmarshalText([]byte(cmp.Or(m.DefaultAction, "tempfail"))); err != nil {
		return fmt.Errorf("default-action: %w", err)
	}

	for _, timeout := range []struct {
		key, text string
		value     *time.Duration
	}{
		{"connect-timeout", m.ConnectTimeout, &m.cfg.ConnectTimeout},
		{"command-timeout", m.CommandTimeout, &m.cfg.CommandTimeout},
		{"content-timeout", m.ContentTimeout, &m.cfg.ContentTimeout},
	} {
		if timeout.text == "" {
			continue
		}
		d, err := mail.ParseTypedDuration(timeout.text)
		if err != nil {
			return fmt.Errorf("%s: %w", timeout.key, err)
		}
		if d < 100*time.Millisecond || d > 10*time.Minute { // SMTP clients time out after ten minutes
			return fmt.Errorf("%s: must be between 100ms and 10m", timeout.key)
		}
		*timeout.value = d
	}

	if m.MaxConnections < 0 {
		return fmt.Errorf("connections-max: %d: must not be negative", m.MaxConnections)
	}
	if m.MaxSize != "" {
		n, err := mail.ParseSize(m.MaxSize)
		if err != nil {
			return fmt.Errorf("size-max: %w", err)
		}
		m.cfg.MaxSize = n
	}

	_, err := milter.New(m.cfg) // validates the address without connecting
	if err != nil {
		return fmt.Errorf("address: %w", err)
	}
	return nil
}

// Filters creates a milter.Filter for each configured filter, in configuration
// order. It doesn't connect to them.
func (c *Config) Filters(log hclog.Logger) (list []*milter.Filter, err error) {
	for _, m := range c.Milters {
		cfg := m.cfg
		cfg.Logger = log
		f, err := milter.New(cfg)
		if err != nil {
			return nil, fmt.Errorf("smtp.milter %s: %w", m.Name, err)
		}
		list = append(list, f)
	}
	return list, nil
}

// selectFilters returns the filters named in l.Milters, in that order.
func (l *Listener) selectFilters(all []*milter.Filter) (list []*milter.Filter) {
	for _, name := range l.Milters {
		for _, f := range all {
			if f.Name() == name {
				list = append(list, f)
			}
		}
	}
	return list
}
