package ingress

import (
	"fmt"
	"reflect"
	"slices"

	"mailraft/smtpd"
	"mailraft/smtpd/users"
)

// Shared returns the settings that should match on every member of the cluster:
// limits, users and relay permissions. Each member has its own configuration
// file, but a client can connect to any of them, so members compare these
// settings and warn about differences. u is the password backend returned by
// OpenUsers.
//
// Both results are keyed by setting name, normalized, and free of secrets.
// values holds single settings, such as "smtp.limits.hops-max": "50". lists
// holds multi-valued ones, sorted and deduplicated, such as "relay-networks",
// which combines the networks of all listeners.
func (c *Config) Shared(u smtpd.Users) (values map[string]string, lists map[string][]string) {
	values = map[string]string{"smtp.auth": "off"}
	lists = map[string][]string{}

	limits := reflect.ValueOf(&c.Limits).Elem() // reflection picks up new limits automatically
	for f, v := range limits.Fields() {
		key := "smtp.limits." + f.Tag.Get("toml")
		switch {
		case !f.IsExported():
		case v.Kind() == reflect.Slice: // exempt-networks is the only list; use its parsed form, which is normalized
			for _, p := range c.Limits.parsed.Exempt {
				lists[key] = append(lists[key], p.String())
			}
		default:
			values[key] = fmt.Sprint(v)
		}
	}

	switch u := u.(type) {
	case *users.File:
		values["smtp.auth"] = u.Summary()
	case users.Dovecot:
		values["smtp.auth"] = "Dovecot"
	}

	if len(c.Auth.SenderAliases) > 0 {
		lists["smtp.auth.sender-aliases"] = slices.Clone(c.Auth.SenderAliases) // it's sorted below
	}

	for i := range c.listeners {
		l := &c.listeners[i]
		for _, p := range l.relay {
			lists["relay-networks"] = append(lists["relay-networks"], p.String())
		}
		if l.RewriteSender != "" {
			lists["rewrite-sender"] = append(lists["rewrite-sender"], l.RewriteSender)
		}
	}

	lists["relay-clients"] = c.RelayClientNames()

	for key := range lists {
		slices.Sort(lists[key])
		lists[key] = slices.Compact(lists[key])
	}
	return values, lists
}

// RelayClientNames returns the relay-clients of all listeners.
func (c *Config) RelayClientNames() (names []string) {
	for i := range c.listeners {
		names = append(names, c.listeners[i].RelayClients...)
	}
	return names
}
