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

// Milter is a table "smtp.milter": an external mail filter, such as a spam scanner, that checks
// messages before they are accepted. This file checks these tables, and decides which filters
// apply to which listener. Package milter talks to the filters, and has the defaults.
type Milter struct {
	Name           string `toml:"name"`
	Address        string `toml:"address"` // inet:HOST:PORT or unix:/PATH
	ConnectTimeout string `toml:"connect-timeout"`
	CommandTimeout string `toml:"command-timeout"`
	ContentTimeout string `toml:"content-timeout"`
	WhenAway       string `toml:"when-away"` // if the filter fails: tempfail, accept or quarantine
	SizeMax        string `toml:"size-max"`  // larger messages skip this filter; default no limit
	ConnectionsMax int    `toml:"connections-max"`

	cfg milter.Config // the parsed values, set by complete
}

// completeMilters checks the filters, and selects those of each listener.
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

func (m *Milter) complete() error {
	if m.Name == "" || strings.ContainsAny(m.Name, " \t\r\n\"") {
		return errors.New("name: must be a single word")
	}
	m.cfg = milter.Config{Name: m.Name, Address: m.Address, OpenMax: m.ConnectionsMax}
	if err := m.cfg.WhenAway.UnmarshalText([]byte(cmp.Or(m.WhenAway, "tempfail"))); err != nil {
		return fmt.Errorf("when-away: %w", err)
	}

	for _, timeout := range []struct {
		key, text string
		value     *time.Duration
	}{
		{"connect-timeout", m.ConnectTimeout, &m.cfg.Connect},
		{"command-timeout", m.CommandTimeout, &m.cfg.Command},
		{"content-timeout", m.ContentTimeout, &m.cfg.Content},
	} {
		if timeout.text == "" {
			continue
		}
		d, err := mail.ParseDuration(timeout.text)
		if err != nil {
			return fmt.Errorf("%s: %w", timeout.key, err)
		}
		if d < 100*time.Millisecond || d > 10*time.Minute { // clients give up after ten minutes
			return fmt.Errorf("%s: must be between 100ms and 10m", timeout.key)
		}
		*timeout.value = d
	}

	if m.ConnectionsMax < 0 {
		return fmt.Errorf("connections-max: %d: must not be negative", m.ConnectionsMax)
	}
	if m.SizeMax != "" {
		n, err := mail.ParseSize(m.SizeMax)
		if err != nil {
			return fmt.Errorf("size-max: %w", err)
		}
		m.cfg.SizeMax = n
	}

	_, err := milter.New(m.cfg) // only to check the address; it does not connect
	if err != nil {
		return fmt.Errorf("address: %w", err)
	}
	return nil
}

// Filters returns all filters in the order of the file.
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

// selectFilters returns the filters of the listener in their order.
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
