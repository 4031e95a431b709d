package directory

import (
	"fmt"
	"strings"
	"testing"

	"mailraft/internal/mail"
)

func TestAddrKey(t *testing.T) {
	for address, want := range map[Addr]Addr{
		"smtp://Hop.example": "smtp://hop.example:25", "smtps://hop.example": "smtps://hop.example:465", "lmtp://[::1]": "lmtp://[::1]:24",
		"lmtp://10.0.0.1:24": "lmtp://10.0.0.1:24", "mx:": "mx:", "mx:Stra\u00dfe.example": "mx:xn--strae-oqa.example", "maildir:/X": "maildir:/X",
		"smtp://Hop.example#news": "smtp://hop.example:25#news",
	} {
		if got := address.Key(); got != want || got.Key() != got {
			t.Errorf("%s: %s, want %s", address, got, want)
		}
	}
}

func TestAddrHidesPasswords(t *testing.T) {
	for address, want := range map[Addr]string{
		"smtp://ann:s3cret@hop.example:587":           "smtp://...@hop.example:587",
		"smtp://ann@x.example:s3cret/#%@hop.example":  "smtp://...@hop.example",
		"ann:s3cret@hop.example":                      "...@hop.example",
		"ann:s3cret://@hop.example":                   "...@hop.example",
		"smtp://hop.example?user=ann&password=s3cret": "smtp://hop.example?...",
		"smtp://hop.example?password=s3cret@s3cret":   "smtp://...",
	} {
		errs := []error{
			NextHop{Address: address}.Validate(),
			NextHop{Address: "smtp://a.example", Fallback: address}.Validate(),
			Domain{Name: "*", Kind: Relay, NextHop: address}.Validate(),
		}
		for _, err := range errs {
			if err == nil || strings.Contains(err.Error(), "s3cret") {
				t.Errorf("%s: got the error %v", want, err)
			}
		}
		if got := fmt.Sprint(address); got != want {
			t.Errorf("got %s, want %s", got, want)
		}
	}

	for _, address := range []string{"smtp://hop.example:587#news", "mx:", "maildir:/srv/a@b?c", "lmtp:///run/dovecot@main/lmtp"} {
		if got := Addr(address).String(); got != address {
			t.Errorf("got %s, want %s", got, address)
		}
	}
}

func TestHideLoginsInTruncatedText(t *testing.T) {
	long := strings.Repeat("s3cret", 50)
	for _, password := range []string{long, "@" + long} {
		stored := mail.CleanText(`"lmtp://ann:`+password+`@mbx.test:24": invalid mail server address`, 300)
		if got, want := HideLogins("copy a is down: "+stored), `copy a is down: "lmtp://...`; got != want {
			t.Errorf("got %s, want %s", got, want)
		}
	}
}

func TestWhichSettingsAnAddressUses(t *testing.T) {
	hops := map[Addr]NextHop{
		"mx:own.example":      {Address: "mx:own.example"},
		"smtp://a.example:25": {Address: "smtp://a.example", Fallback: "smtp://B.example"},
	}
	lookup := func(key Addr) (NextHop, bool) { h, ok := hops[key]; return h, ok }
	for _, c := range []struct {
		address, key Addr
		want         bool
	}{
		{"mx:other.example", AnyMX, true},
		{"mx:own.example", AnyMX, false},
		{"mx:own.example", "mx:own.example", true},
		{AnyMX, "mx:own.example", true},
		{"smtp://A.example", "smtp://b.example:25", true},
		{"smtp://a.example#news", "smtp://a.example:25", false},
		{"smtp://c.example", AnyMX, false},
	} {
		if got := UsesSettings(c.address, c.key, lookup); got != c.want {
			t.Errorf("%s uses the settings of %s: got %t", c.address, c.key, got)
		}
	}
}
