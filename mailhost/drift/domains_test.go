package drift

import (
	"strings"
	"testing"
)

func TestUsersDomainMustNotDependOnTheHostname(t *testing.T) {
	const (
		rejected  = "Postfix mail for example.org | accepted | rejected"
		atHoster  = "myhostname = SELF.hoster.example\nmyorigin = example.org\nsmtpd_banner = x\n"
		inDomain  = "myorigin = example.org\nsmtpd_banner = x\n"
		asDomain  = inDomain + "myhostname = example.org\n"
		myDomain  = "virtual_mailbox_domains = $mydomain\n"
		hostnames = "mydestination = $myhostname, localhost\n"
	)
	for name, tt := range map[string]struct{ first, second, both, want string }{
		"derived domain":         {first: inDomain, second: atHoster, both: myDomain, want: rejected},
		"hostname is the domain": {first: asDomain, second: inDomain, want: rejected},

		"same derived domain":    {first: inDomain, second: inDomain, both: myDomain},
		"explicit mydomain":      {first: inDomain, second: atHoster, both: myDomain + "mydomain = example.org\n"},
		"second lists the first": {first: asDomain, second: inDomain + "mydestination = $myhostname, example.org, localhost\n"},
		"may be in a table":      {first: asDomain, second: inDomain, both: "virtual_mailbox_domains = hash:/etc/postfix/domains\n"},
		"no user in that domain": {first: atHoster, second: atHoster + "myhostname = SELF.other.example\n", both: myDomain},
	} {
		first, second := site{main: hostnames + tt.both + tt.first}, site{main: hostnames + tt.both + tt.second}

		// The certificates and master.cf still use the usual hostnames.
		var got string
		for _, line := range compareSites(t, first, second) {
			if strings.HasPrefix(line, "Postfix mail for") || strings.HasPrefix(line, "Postfix my") {
				got += line
			}
		}
		if got != tt.want {
			t.Errorf("%s: got %q, want %q", name, got, tt.want)
		}
	}
}

func TestStockDebianHostsInDifferentDomainsMatch(t *testing.T) {
	stock := func(host, domain string) *Inventory {
		const rest = "\nmydestination = $myhostname, HOST.DOMAIN, localhost.DOMAIN, , localhost\n"
		mainCF := strings.NewReplacer("HOST", host, "DOMAIN", domain).Replace("myhostname = HOST.DOMAIN" + rest)
		all := mainCF + "mydomain = " + domain + "\n"

		in := &Inventory{Items: map[string]Item{}}
		in.addUsers(usualUsers + "userdb: bert\n")
		in.addPostfix(postconfOutput{
			all: all, explicit: mainCF, builtIn: all, services: "mailraft unix - - n - - smtp\n",
			expanded: strings.ReplaceAll(all, "$myhostname", host+"."+domain),
		})
		return in
	}

	if got := diffInventories(stock("mail", "example.org"), stock("vps7", "hoster.example"), false); len(got) > 0 {
		t.Errorf("got differences: %+v", got)
	}
}
