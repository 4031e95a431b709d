package ingress

import (
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"mailraft/internal/limit"
)

func TestLimits(t *testing.T) {
	var l Limits
	if err := l.complete(); err != nil {
		t.Fatal(err)
	}
	if d := l.parsed; d.MaxSessions != 4096 || d.SessionsPerClient != 100 || d.MessagesPerSession != 1000 || d.MaxRecipients != 1000 ||
		d.MessageRate != (limit.Rate{Count: 3000, Per: time.Minute}) ||
		d.GreetDelay != 0 || d.AllowEarlyTalkers || d.Timeouts.Message != time.Hour || d.MinRate != 100 || d.Exempt != nil {
		t.Errorf("defaults: %+v", d)
	}
	l = Limits{SessionsPerClient: -1, MessageRate: "none", ConnectionRate: "5/s",
		ExemptNetworks: []string{"127.0.0.1", "2001:db8::/32"}, EarlyTalkers: "allow", GreetDelay: "2s"}
	if err := l.complete(); err != nil {
		t.Fatal(err)
	}
	if d := l.parsed; d.SessionsPerClient != -1 || !d.MessageRate.IsZero() || d.ConnectionRate.Count != 5 || !d.AllowEarlyTalkers || d.GreetDelay != 2*time.Second ||
		!slices.Equal(d.Exempt, []netip.Prefix{netip.MustParsePrefix("127.0.0.1/32"), netip.MustParsePrefix("2001:db8::/32")}) {
		t.Errorf("set: %+v", d)
	}
	for want, l := range map[string]Limits{
		"sessions-max, hops-max, own-hops-max: -1, 50, 5": {MaxSessions: -1},
		"recipients-max: 1001":                            {MaxRecipients: 1001},
		"recipients-max: -1":                              {MaxRecipients: -1},
		"early-talkers":                                   {EarlyTalkers: "maybe"},
		"exempt-networks: \"localhost\"":                  {ExemptNetworks: []string{"localhost"}},
		"did you mean 10.1.0.0/16?":                       {ExemptNetworks: []string{"10.1.2.3/16"}},
		"message-rate: invalid rate \"5\"":                {MessageRate: "5"},
		"command-timeout: 0s: must be between 1s and 1h":  {CommandTimeout: "0s"},
		"greet-delay: 5m: must be between 0s and 1m":      {GreetDelay: "5m"},
		"transaction-timeout":                             {TransactionTimeout: "soon"},
	} {
		if err := l.complete(); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: %v", want, err)
		}
	}
}

func TestProxyFrom(t *testing.T) {
	l := Listener{ProxyFrom: []string{"192.0.2.7", "10.1.0.0/16"}}
	if err := l.completeRelay(); err != nil || len(l.proxyFrom) != 2 {
		t.Errorf("%v %v", l.proxyFrom, err)
	}
	l = Listener{ProxyFrom: []string{"::/0"}}
	if err := l.completeRelay(); err == nil || !strings.Contains(err.Error(), "all addresses") {
		t.Error(err)
	}
}
