package directory

import (
	"strings"
	"testing"
)

func TestDefaultTLSPolicy(t *testing.T) {
	for _, c := range []struct {
		hop  NextHop
		want TLSPolicy
	}{
		{NextHop{Address: "smtp://x:25"}, TLSMay},
		{NextHop{Address: "mx:"}, TLSMay},
		{NextHop{Address: "lmtp://x:24"}, TLSMay},
		{NextHop{Address: "lmtp://192.0.2.1"}, TLSMay},
		{NextHop{Address: "lmtp://127.0.0.2:24"}, TLSOff},
		{NextHop{Address: "lmtp://[::1]"}, TLSOff},
		{NextHop{Address: "lmtp://LocalHost"}, TLSOff},
		{NextHop{Address: "smtps://x"}, TLSVerified},
		{NextHop{Address: "lmtps://x"}, TLSVerified},
		{NextHop{Address: "smtp://x:25", Credential: "isp"}, TLSVerified},
		{NextHop{Address: "smtp://x:25", Credential: "isp", TLS: TLSRequired}, TLSRequired},
		{NextHop{Address: "lmtp://x:24", TLSName: "mail.example"}, TLSVerified},
	} {
		if got := c.hop.Policy(); got != c.want {
			t.Errorf("%+v: %s, want %s", c.hop, got, c.want)
		}
		if err := c.hop.Validate(); err != nil {
			t.Errorf("%+v: %v", c.hop, err)
		}
	}
}

func TestInvalidNextHops(t *testing.T) {
	for _, c := range []struct {
		hop  NextHop
		want string
	}{
		{NextHop{Address: "maildir:/x"}, "address:"},
		{NextHop{Address: "smtp://user@x"}, "address:"},
		{NextHop{Address: "smtp://x#"}, "address: label:"},
		{NextHop{Address: "smtp://x#a%20b"}, "address: label:"},
		{NextHop{Address: "lmtp://x#news"}, "address:"},
		{NextHop{Address: "mx:#news"}, "address:"},
		{NextHop{Address: "smtp://x", TLS: 9}, "tls:"},
		{NextHop{Address: "smtp://x", TLS: TLSMay, Credential: "isp"}, "tls:"},
		{NextHop{Address: "lmtps://x", TLS: TLSMay}, "tls:"},
		{NextHop{Address: "smtp://x", CA: "-----BEGIN CERTIFICATE-----" + strings.Repeat("x", maxCASize)}, "ca:"},
		{NextHop{Address: "smtp://x", TLSName: "a b"}, "tls_name:"},
		{NextHop{Address: "smtp://x", IPVersion: 5}, "ip_version:"},
		{NextHop{Address: "smtp://x", MaxRecipients: -1}, "recipients_max"},
		{NextHop{Address: "mx:", Rate: "1/1s"}, "rate and connections_max:"},
		{NextHop{Address: "lmtp://x", MaxConnections: 3}, "rate and connections_max:"},
		{NextHop{Address: "smtp://x", Fallback: "smtp://X:25"}, "fallback:"},
		{NextHop{Address: "smtp://x", Fallback: "mx:"}, "fallback:"},
		{NextHop{Address: "smtp://x", Fallback: "smtp://user:secret@y"}, "fallback:"},
		{NextHop{Address: "lmtp://x", Fallback: "smtp://y"}, "fallback:"},
		{NextHop{Address: "smtp://x", HELOName: "mx1"}, "helo-name:"},
		{NextHop{Address: "mx:x.example", Credential: "isp"}, "credential:"},
		{NextHop{Address: "mx:", RetryRejected: true}, "retry_rejected:"},
	} {
		if err := c.hop.Validate(); err == nil || !strings.HasPrefix(err.Error(), c.want) {
			t.Errorf("%+v: %v, want %s", c.hop, err, c.want)
		}
	}
}
