package ingress

import (
	"cmp"
	"fmt"
	"net/netip"
	"time"

	"mailraft/internal/limit"
	"mailraft/internal/mail"
	"mailraft/smtpd"
)

// Limits is the table "smtp.limits", with which an administrator protects the server against
// clients that flood or stall it. This file checks the values and converts them for package
// smtpd, which applies them.
//
// For numbers, 0 means the default and -1 means no limit. Rates have a form such as
// "600/1m", or are "none".
type Limits struct {
	SessionsMax   int `toml:"sessions-max"`   // open connections; default 4096
	CommandsMax   int `toml:"commands-max"`   // commands that do not advance a message; default 100
	ErrorsMax     int `toml:"errors-max"`     // rejected commands since the last accepted message; default 50
	RecipientsMax int `toml:"recipients-max"` // recipients of a message; default and maximum 1000
	HopsMax       int `toml:"hops-max"`       // Received fields; default 50
	OwnHopsMax    int `toml:"own-hops-max"`   // Received fields that servers of our own cluster wrote; default 5

	// Limits for one client, which is an IPv4 address or an IPv6 /64 network.

	SessionsPerClient  int    `toml:"sessions-per-client"`  // open connections; default 100
	MessagesPerSession int    `toml:"messages-per-session"` // default 1000
	ConnectionRate     string `toml:"connection-rate"`      // default 600/1m
	MessageRate        string `toml:"message-rate"`         // default 3000/1m
	RecipientRate      string `toml:"recipient-rate"`       // default 30000/1m

	UnknownRecipientRate string `toml:"unknown-recipient-rate"` // for an IPv4 /24 or IPv6 /64 network; default 100/1m

	ExemptNetworks []string `toml:"exempt-networks"` // the limits for one client and greet-delay do not apply to them

	GreetDelay   string `toml:"greet-delay"`   // default 0s
	EarlyTalkers string `toml:"early-talkers"` // refuse or allow; default refuse

	CommandTime     string `toml:"command-time"`     // until the next command; default 5m
	BlockTime       string `toml:"block-time"`       // until the next data of a message; default 3m
	TransactionTime string `toml:"transaction-time"` // from MAIL to the end of the message; default 1h
	HandshakeTime   string `toml:"handshake-time"`   // for a TLS handshake; default 30s
	ProxyTime       string `toml:"proxy-time"`       // for a PROXY header; default 5s
	RateMin         int64  `toml:"rate-min"`         // lowest average speed of a message, in bytes per second; default 100

	limits smtpd.Limits // set by complete
}

// Bounds returns the limits for package smtpd. Config.Complete must be called before.
func (l *Limits) Bounds() smtpd.Limits { return l.limits }

// recipientsMost is the largest number of recipients that the cluster supports for a message.
const recipientsMost = 1000

// complete checks the limits and sets the defaults. It also rewrites rates and times in their
// normal form, so that the settings of two members can be compared. The error begins with the
// invalid key.
func (l *Limits) complete() error {
	l.SessionsMax = cmp.Or(l.SessionsMax, 4096)
	l.CommandsMax = cmp.Or(l.CommandsMax, 100)
	l.ErrorsMax = cmp.Or(l.ErrorsMax, 50)
	l.RecipientsMax = cmp.Or(l.RecipientsMax, recipientsMost)
	l.HopsMax = cmp.Or(l.HopsMax, 50)
	l.OwnHopsMax = cmp.Or(l.OwnHopsMax, 5)
	l.SessionsPerClient = cmp.Or(l.SessionsPerClient, 100)
	l.MessagesPerSession = cmp.Or(l.MessagesPerSession, 1000)
	l.RateMin = cmp.Or(l.RateMin, 100)

	out := smtpd.Limits{
		Sessions:          l.SessionsMax,
		Commands:          l.CommandsMax,
		Errors:            l.ErrorsMax,
		Recipients:        l.RecipientsMax,
		Hops:              l.HopsMax,
		OwnHops:           l.OwnHopsMax,
		SessionsPerClient: l.SessionsPerClient,
		Messages:          l.MessagesPerSession,
		RateMin:           l.RateMin,
	}
	switch {
	case out.Sessions < 1 || out.Hops < 1 || out.OwnHops < 1:
		return fmt.Errorf("sessions-max, hops-max, own-hops-max: %d, %d, %d: must be greater than 0",
			out.Sessions, out.Hops, out.OwnHops)
	case out.Recipients < 1 || out.Recipients > recipientsMost:
		return fmt.Errorf("recipients-max: %d: must be between 1 and %d", out.Recipients, recipientsMost)
	}

	l.EarlyTalkers = cmp.Or(l.EarlyTalkers, "refuse")
	if l.EarlyTalkers != "refuse" && l.EarlyTalkers != "allow" {
		return fmt.Errorf("early-talkers: %q: must be refuse or allow", l.EarlyTalkers)
	}
	out.EarlyTalkers = l.EarlyTalkers == "allow"

	var err error
	if out.Exempt, err = parseNetworks(l.ExemptNetworks, ""); err != nil {
		return fmt.Errorf("exempt-networks: %w", err)
	}
	if err := l.completeRates(&out); err != nil {
		return err
	}

	l.limits = out
	return l.completeTimes(&l.limits)
}

func (l *Limits) completeRates(out *smtpd.Limits) error {
	for _, setting := range []struct {
		key, fallback string
		text          *string
		rate          *limit.Rate
	}{
		{"connection-rate", "600/1m", &l.ConnectionRate, &out.ConnectionRate},
		{"message-rate", "3000/1m", &l.MessageRate, &out.MessageRate},
		{"recipient-rate", "30000/1m", &l.RecipientRate, &out.RecipientRate},
		{"unknown-recipient-rate", "100/1m", &l.UnknownRecipientRate, &out.UnknownRate},
	} {
		*setting.text = cmp.Or(*setting.text, setting.fallback)
		r, err := limit.ParseRate(*setting.text)
		if err != nil {
			return fmt.Errorf("%s: %w", setting.key, err)
		}
		*setting.text = r.String()
		*setting.rate = r
	}
	return nil
}

func (l *Limits) completeTimes(out *smtpd.Limits) error {
	t := &out.Times
	for _, setting := range []struct {
		key, fallback string
		text          *string
		value         *time.Duration
		least, most   time.Duration
	}{
		{"greet-delay", "0s", &l.GreetDelay, &out.GreetDelay, 0, time.Minute},
		{"command-time", "5m", &l.CommandTime, &t.Command, time.Second, time.Hour},
		{"block-time", "3m", &l.BlockTime, &t.Block, time.Second, time.Hour},
		{"transaction-time", "1h", &l.TransactionTime, &t.Message, time.Second, 24 * time.Hour},
		{"handshake-time", "30s", &l.HandshakeTime, &t.Handshake, time.Second, 5 * time.Minute},
		{"proxy-time", "5s", &l.ProxyTime, &t.Proxy, 100 * time.Millisecond, time.Minute},
	} {
		*setting.text = cmp.Or(*setting.text, setting.fallback)
		d, err := mail.ParseDuration(*setting.text)
		if err != nil {
			return fmt.Errorf("%s: %w", setting.key, err)
		}
		if d < setting.least || d > setting.most {
			return fmt.Errorf("%s: %s: must be between %s and %s", setting.key, *setting.text,
				mail.FormatDuration(setting.least), mail.FormatDuration(setting.most))
		}

		*setting.text = mail.FormatDuration(d)
		*setting.value = d
	}
	return nil
}

// parseNetworks parses a list of networks. If danger is not empty, a network that contains all addresses is refused,
// and danger tells why.
func parseNetworks(texts []string, danger string) (list []netip.Prefix, err error) {
	for _, text := range texts {
		p, err := parseNetwork(text)
		if err != nil {
			return nil, err
		}
		if p.Bits() == 0 && danger != "" {
			return nil, fmt.Errorf("%q matches all addresses, %s", text, danger)
		}
		list = append(list, p)
	}
	return list, nil
}

// parseNetwork parses an address or a network.
func parseNetwork(text string) (netip.Prefix, error) {
	p, err := netip.ParsePrefix(text)
	if a, addrErr := netip.ParseAddr(text); addrErr == nil {
		p, err = a.Prefix(a.BitLen())
	}
	switch {
	case err != nil || p.Addr().Zone() != "" || p.Addr().Is4In6():
		return p, fmt.Errorf("%q is not a network; use CIDR notation, such as 192.0.2.0/24 or 2001:db8::/64", text)
	case p != p.Masked():
		return p, fmt.Errorf("%q has host bits set; did you mean %s?", text, p.Masked())
	}
	return p, nil
}
