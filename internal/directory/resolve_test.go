package directory

import (
	"fmt"
	"reflect"
	"strings"
	"testing"

	"mailraft/internal/mail"
	"mailraft/internal/mail/reply"
)

// tables is an in-memory directory.
type tables struct {
	domains   map[string]Domain
	mailboxes map[string]Mailbox
	groups    map[string][]Group // all versions, with the current one last
}

func (t *tables) Domain(key string) (Domain, bool)   { d, ok := t.domains[key]; return d, ok }
func (t *tables) Mailbox(key string) (Mailbox, bool) { m, ok := t.mailboxes[key]; return m, ok }

func (t *tables) Group(key string, version uint64) (Group, bool) {
	versions := t.groups[key]
	if version == 0 && len(versions) > 0 {
		return versions[len(versions)-1], true
	}
	for _, g := range versions {
		if g.Version == version {
			return g, true
		}
	}
	return Group{}, false
}

func newTables() *tables {
	return &tables{domains: map[string]Domain{}, mailboxes: map[string]Mailbox{}, groups: map[string][]Group{}}
}

func (t *tables) domain(d Domain)   { t.domains[d.Key()] = d }
func (t *tables) mailbox(m Mailbox) { putKeys(t.mailboxes, m.Keys(), m) }

func (t *tables) group(address string, members ...string) {
	key := AddressKey(address)
	v := uint64(len(t.groups[key]) + 1)
	t.groups[key] = append(t.groups[key], Group{Address: address, Version: v, Members: members})
}

func putKeys[T any](m map[string]T, keys []string, v T) {
	for _, k := range keys {
		m[k] = v
	}
}

func example() *tables {
	t := newTables()
	t.domain(Domain{Name: "corp.example", Kind: Accepted, Database: "DB1"})
	t.domain(Domain{Name: "any.example", Kind: Accepted, AnyMailbox: true, Database: "DB2"})
	t.domain(Domain{Name: "bücher.example", Kind: Accepted, Database: "DB1"})
	t.domain(Domain{Name: "partner.example", Kind: Relay, NextHop: "smtp://partner:25"})
	t.domain(Domain{Name: DefaultRoute, Kind: Relay, NextHop: "smtp://out:25"})
	t.mailbox(Mailbox{Address: "anna@corp.example", Database: "DB1", Aliases: []string{"sales@corp.example", "a.lee@any.example"}})
	t.mailbox(Mailbox{Address: "bob@corp.example", Database: "DB3"})
	t.mailbox(Mailbox{Address: "vip@any.example", Database: "DB3"})
	t.mailbox(Mailbox{Address: "leser@bücher.example", Database: "DB1"})
	t.group("two@corp.example", "anna@corp.example", "bob@corp.example")
	t.group("nested@corp.example", "two@corp.example", "friend@partner.example", "else@far.example")
	t.mailbox(Mailbox{Address: "two+own@corp.example", Database: "DB3"})
	t.group("noc@any.example", "bob@corp.example")
	t.group("loop@corp.example", "loop+x@corp.example", "bob@corp.example")
	t.group("self@corp.example", "self@corp.example")
	t.group("ping@corp.example", "pong@corp.example")
	t.group("pong@corp.example", "ping@corp.example")
	t.group("ring@corp.example", "ring2@corp.example")
	t.group("ring2@corp.example", "ring@corp.example", "bob@corp.example")
	t.group("stale@corp.example", "gone@corp.example", "not an address")
	return t
}

// text formats a recipient on one line: original > groups > address kind destination.
func text(r Resolved) string {
	where := r.Database + r.NextHop.String()
	if r.Kind == Failed {
		where = r.Reply.Enhanced
	}
	return fmt.Sprintf("%s > %s %s %s", strings.Join(append([]string{r.Original}, r.Via...), " > "), r.Address, r.Kind, where)
}

func texts(rs []Resolved) []string {
	var out []string
	for _, r := range rs {
		out = append(out, text(r))
	}
	return out
}

func TestResolve(t *testing.T) {
	for _, tt := range []struct {
		name       string
		recipients []string
		want       []string
	}{
		{"mailbox", []string{"Bob@Corp.Example"}, []string{"Bob@Corp.Example > bob@corp.example mailbox DB3"}},
		{"alias", []string{"sales@corp.example"}, []string{"sales@corp.example > anna@corp.example mailbox DB1"}},
		{"alias in another domain", []string{"a.lee@any.example"}, []string{"a.lee@any.example > anna@corp.example mailbox DB1"}},
		{"alias and mailbox collapse", []string{"sales@corp.example", "anna@corp.example"},
			[]string{"sales@corp.example > anna@corp.example mailbox DB1"}},
		{"detail", []string{"bob+lists+go@corp.example"}, []string{"bob+lists+go@corp.example > bob@corp.example mailbox DB3"}},
		{"detail without a user", []string{"+x@corp.example"}, []string{"+x@corp.example > +x@corp.example failed 5.1.1"}},
		{"unknown mailbox", []string{"nobody@corp.example"}, []string{"nobody@corp.example > nobody@corp.example failed 5.1.1"}},
		{"postmaster that is not listed", []string{"PostMaster@corp.example"}, []string{"PostMaster@corp.example > postmaster@corp.example mailbox DB1"}},
		{"any mailbox", []string{"Who.Ever@any.example"}, []string{"Who.Ever@any.example > who.ever@any.example mailbox DB2"}},
		{"any mailbox, quoted", []string{`"a b"@any.example`}, []string{`"a b"@any.example > "a b"@any.example mailbox DB2`}},
		{"any mailbox, listed in another database", []string{"vip@any.example", "vip+x@any.example", "other+x@any.example"}, []string{
			"vip@any.example > vip@any.example mailbox DB3", "other+x@any.example > other+x@any.example mailbox DB2"}},
		{"domain in U-label form", []string{"leser@BÜCHER.example", "leser@xn--bcher-kva.example"},
			[]string{"leser@BÜCHER.example > leser@bücher.example mailbox DB1"}},
		{"relay keeps case", []string{"Bob@partner.example", "bob@PARTNER.example", "Bob@Partner.example"}, []string{
			"Bob@partner.example > Bob@partner.example relay smtp://partner:25",
			"bob@PARTNER.example > bob@PARTNER.example relay smtp://partner:25"}},
		{"default route", []string{"x@[192.0.2.1]"}, []string{"x@[192.0.2.1] > x@[192.0.2.1] relay smtp://out:25"}},
		{"invalid address", []string{"x@@"}, []string{"x@@ > x@@ failed 5.1.3"}},
		{"group", []string{"two@corp.example"}, []string{
			"two@corp.example > two@corp.example > anna@corp.example mailbox DB1",
			"two@corp.example > two@corp.example > bob@corp.example mailbox DB3"}},
		{"detail of a group", []string{"two+alarm@corp.example", "two+test@corp.example", "two@corp.example"}, []string{
			"two+alarm@corp.example > two@corp.example > anna@corp.example mailbox DB1",
			"two+alarm@corp.example > two@corp.example > bob@corp.example mailbox DB3"}},
		{"listed address that looks like the detail of a group", []string{"two+own@corp.example"},
			[]string{"two+own@corp.example > two+own@corp.example mailbox DB3"}},
		{"detail of a group in a domain with any mailbox", []string{"noc+zabbix@any.example"},
			[]string{"noc+zabbix@any.example > noc@any.example > bob@corp.example mailbox DB3"}},
		{"nested group by detail", []string{"loop@corp.example"},
			[]string{"loop@corp.example > loop@corp.example > bob@corp.example mailbox DB3"}},
		{"nested group with members in other domains", []string{"nested@corp.example"}, []string{
			"nested@corp.example > nested@corp.example > two@corp.example > anna@corp.example mailbox DB1",
			"nested@corp.example > nested@corp.example > two@corp.example > bob@corp.example mailbox DB3",
			"nested@corp.example > nested@corp.example > friend@partner.example relay smtp://partner:25",
			"nested@corp.example > nested@corp.example > else@far.example relay smtp://out:25"}},
		{"recipient in the envelope and in a group", []string{"two@corp.example", "bob@corp.example"}, []string{
			"bob@corp.example > bob@corp.example mailbox DB3",
			"two@corp.example > two@corp.example > anna@corp.example mailbox DB1"}},
		{"recipient in two groups", []string{"two@corp.example", "TWO@corp.example", "ring2@corp.example"}, []string{
			"two@corp.example > two@corp.example > anna@corp.example mailbox DB1",
			"two@corp.example > two@corp.example > bob@corp.example mailbox DB3"}},
		{"group that contains only itself", []string{"self@corp.example"}, []string{"self@corp.example > self@corp.example failed 5.4.6"}},
		{"groups that contain only each other", []string{"ping@corp.example", "pong@corp.example"}, []string{
			"ping@corp.example > ping@corp.example failed 5.4.6", "pong@corp.example > pong@corp.example failed 5.4.6"}},
		{"loop with a recipient", []string{"ring@corp.example"},
			[]string{"ring@corp.example > ring@corp.example > ring2@corp.example > bob@corp.example mailbox DB3"}},
		{"members that do not exist", []string{"stale@corp.example"}, []string{
			"stale@corp.example > stale@corp.example > gone@corp.example failed 5.1.1",
			"stale@corp.example > stale@corp.example > not an address failed 5.1.3"}},
	} {
		t.Run(tt.name, func(t *testing.T) {
			now, rest := Resolve(example(), tt.recipients, true, 1000)
			if got := texts(now); !reflect.DeepEqual(got, tt.want) || rest != nil {
				t.Errorf("got %q and %v, want %q", got, rest, tt.want)
			}
		})
	}
}

// A group can have thousands of members, and any sender can make up subaddresses.
func TestGroupIsReadOnceForManySubaddresses(t *testing.T) {
	lookups := func(details int) int {
		recipients := make([]string, details)
		for i := range recipients {
			recipients[i] = fmt.Sprintf("noc+%d@any.example", i)
		}
		l := &groupCounter{Lookup: example()}
		Resolve(l, recipients, false, 100)
		return l.found
	}
	if one, many := lookups(1), lookups(1000); many != one {
		t.Errorf("groups were read %d times for one recipient, and %d times for 1000", one, many)
	}
}

// groupCounter counts successful group lookups.
type groupCounter struct {
	Lookup
	found int
}

func (c *groupCounter) Group(key string, version uint64) (Group, bool) {
	g, ok := c.Lookup.Group(key, version)
	if ok {
		c.found++
	}
	return g, ok
}

// The default route is only available to clients that may relay, and to group members.
func TestDefaultRouteNeedsPermission(t *testing.T) {
	recipients := []string{"x@far.example", "X@[192.0.2.1]", "y@partner.example", "nested@corp.example"}
	now, _ := Resolve(example(), recipients, false, 1000)
	want := []string{
		"x@far.example > x@far.example failed 5.7.1",
		"X@[192.0.2.1] > X@[192.0.2.1] failed 5.7.1",
		"y@partner.example > y@partner.example relay smtp://partner:25",
		"nested@corp.example > nested@corp.example > two@corp.example > anna@corp.example mailbox DB1",
		"nested@corp.example > nested@corp.example > two@corp.example > bob@corp.example mailbox DB3",
		"nested@corp.example > nested@corp.example > friend@partner.example relay smtp://partner:25",
		"nested@corp.example > nested@corp.example > else@far.example relay smtp://out:25",
	}
	if got := texts(now); !reflect.DeepEqual(got, want) {
		t.Errorf("got %q", got)
	}
}

func TestWithoutDefaultRoute(t *testing.T) {
	l := example()
	delete(l.domains, DefaultRoute)
	now, _ := Resolve(l, []string{"x@far.example"}, true, 10)
	if got := texts(now); !reflect.DeepEqual(got, []string{"x@far.example > x@far.example failed 5.4.4"}) {
		t.Errorf("got %q", got)
	}
}

func TestVerify(t *testing.T) {
	for address, want := range map[string]string{
		"bob@corp.example":        "",
		"BOB+x@corp.example":      "",
		"sales@corp.example":      "",
		"self@corp.example":       "", // a group, which fails only when the message arrives
		"postmaster@corp.example": "",
		"whoever@any.example":     "",
		"leser@bücher.example":    "",
		"x@partner.example":       "",
		"nobody@corp.example":     "550 5.1.1 No such mailbox",
		"x@far.example":           "550 5.7.1 Relaying to far.example is not permitted",
		"x@sub.corp.example":      "550 5.7.1 Relaying to sub.corp.example is not permitted",
		"x@[127.0.0.1]":           "550 5.7.1 Relaying to [127.0.0.1] is not permitted",
	} {
		a, err := mail.ParseAddress(address)
		if err != nil {
			t.Fatal(err)
		}
		got := ""
		if err := Verify(example(), a, false); err != nil {
			got = err.Error()
		}
		if got != want {
			t.Errorf("%s: got %q, want %q", address, got, want)
		}
	}
	if err := Verify(example(), mail.Address{Local: "x", Domain: "*"}, false); err == nil {
		t.Error("the default route was accepted as a domain")
	}
}

func TestVerifyForClientThatMayRelay(t *testing.T) {
	routed := []string{"a%far.example@partner.example", "far.example!a@partner.example", `"a@far.example"@partner.example`,
		"a%far.example@any.example", "far.example!a@any.example", `"a@far.example"@any.example`, "bob+x%far.example@corp.example"}
	for _, address := range append(routed, "x@far.example", "x@[127.0.0.1]", "bob@corp.example") {
		a, err := mail.ParseAddress(address)
		if err != nil {
			t.Fatal(err)
		}
		if err := Verify(example(), a, true); err != nil {
			t.Errorf("%s: %v", address, err)
		}
	}
	for _, address := range routed {
		a, _ := mail.ParseAddress(address)
		if err := Verify(example(), a, false); err == nil || err.Error() != reply.RouteInAddress.Reply().String() {
			t.Errorf("%s: %v", address, err)
		}
	}
	l := example()
	delete(l.domains, DefaultRoute)
	far := mail.Address{Local: "x", Domain: "far.example"}
	if err := Verify(l, far, true); err == nil || err.Error() != reply.NoRoute.Reply("far.example").String() {
		t.Errorf("without a default route: %v", err)
	}
	if err := Verify(l, mail.Address{Local: "nobody", Domain: "corp.example"}, true); err == nil {
		t.Error("an unknown mailbox was accepted")
	}
}

func TestVerifyAcceptsListedAddressesWithRoutingCharacters(t *testing.T) {
	l := example()
	l.mailbox(Mailbox{Address: "R!D@corp.example", Database: "DB1", Aliases: []string{"50%off@any.example"}})
	l.group(`"all@work"@corp.example`, "bob@corp.example")
	for address, accepted := range map[string]bool{
		"r!d@corp.example":        true,
		"50%OFF@any.example":      true,
		`"all@work"@corp.example`: true,
		"r!d+x@corp.example":      false, // the mailbox server may get it with the detail
		"51%off@any.example":      false,
	} {
		a, err := mail.ParseAddress(address)
		if err != nil {
			t.Fatal(err)
		}
		if err := Verify(l, a, false); (err == nil) != accepted {
			t.Errorf("%s: got %v, want accepted: %t", address, err, accepted)
		}
	}
}

func TestKey(t *testing.T) {
	for address, want := range map[string]string{
		"Anna@Corp.EXAMPLE":        "anna@corp.example",
		"ÄRGER@corp.example":       "ärger@corp.example",
		"a\u0308rger@corp.example": "ärger@corp.example", // decomposed
		`"A b"@corp.example`:       `"a b"@corp.example`,
		`"a"@corp.example`:         "a@corp.example",
		"x@BÜCHER.example.":        "x@xn--bcher-kva.example",
		"x@xn--BCHER-kva.example":  "x@xn--bcher-kva.example",
		"x@straße.example":         "x@xn--strae-oqa.example",
		"x@under_score.example":    "x@under_score.example",
		"x@[IPv6:2001:DB8::1]":     "x@[ipv6:2001:db8::1]",
		"x@evil\uff20corp.example": "x@evil\uff20corp.example", // a fullwidth @ must not become one
		"x@corp\u3002example":      "x@corp.example",           // ideographic full stop
		"x@\u00adcorp.example":     "x@corp.example",           // soft hyphen
		"x@\u00ad.corp.example":    "x@\u00ad.corp.example",    // no empty label
	} {
		a, err := mail.ParseAddress(address)
		if err != nil {
			t.Errorf("%q: %v", address, err)
			continue
		}
		if got := Key(a); got != want {
			t.Errorf("%q: got %q, want %q", address, got, want)
		}
	}
}

func TestNeedsVerification(t *testing.T) {
	l := example()
	l.domain(Domain{Name: "asked.example", Kind: Accepted, Verify: true, Database: "DB2"})
	l.domain(Domain{Name: "hop.example", Kind: Relay, Verify: true, NextHop: "smtp://exchange:25"})
	l.mailbox(Mailbox{Address: "listed@asked.example", Database: "DB1", Aliases: []string{"alias@asked.example"}})
	l.group("team@asked.example", "new@asked.example")
	for address, want := range map[string]string{
		"New+Lists@asked.example":  "new+Lists@asked.example DB2",
		`"a b"@asked.example`:      `"a b"@asked.example DB2`,
		"Case@hop.example":         "Case@hop.example smtp://exchange:25",
		"listed@asked.example":     "",
		"listed+x@asked.example":   "",
		"ALIAS@asked.example":      "",
		"team+x@asked.example":     "",
		"postmaster@asked.example": "",
		"whoever@any.example":      "", // accepted without verification
		"nobody@corp.example":      "",
		"x@far.example":            "",
	} {
		a, err := mail.ParseAddress(address)
		if err != nil {
			t.Fatal(err)
		}
		got := ""
		if r, ok := NeedsVerification(l, a); ok {
			got = r.Address + " " + r.Database + r.NextHop.String()
		}
		if got != want {
			t.Errorf("%s: got %q, want %q", address, got, want)
		}
		if err := Verify(l, a, false); want != "" && err != nil {
			t.Errorf("%s must be accepted if its server knows it: %v", address, err)
		}
	}
}

func TestDefaultRouteToDatabase(t *testing.T) {
	l := newTables()
	l.domain(Domain{Name: DefaultRoute, Kind: Accepted, AnyMailbox: true, Database: "DB1"})
	a := mail.Address{Local: "Anna+Shop", Domain: "New.example"}
	if err := Verify(l, a, true); err != nil {
		t.Errorf("a client that may relay was rejected: %v", err)
	}
	if Verify(l, a, false) == nil {
		t.Error("an untrusted client's recipient was accepted at RCPT")
	}
	if got, _ := Resolve(l, []string{a.String()}, false, 1); got[0].Kind != Failed {
		t.Errorf("an untrusted client's mail was routed to %s", text(got[0]))
	}
	if got, _ := Resolve(l, []string{a.String()}, true, 1); text(got[0]) != "Anna+Shop@New.example > anna+Shop@new.example mailbox DB1" {
		t.Errorf("mail was routed to the wrong destination: %s", text(got[0]))
	}
	if database, _ := MailboxDatabase(l, "anna@new.example"); database != "DB1" {
		t.Errorf("a resubmission would go to %q", database)
	}
	if user := SubaddressUser(l, a); user != "anna@new.example" {
		t.Errorf("SubaddressUser returned the wrong user: %q", user)
	}
}

func TestIsOwnAddress(t *testing.T) {
	l := example()
	imported := func(address string, members ...string) {
		l.groups[address] = []Group{{Address: address, Version: 1, Members: members, Sources: []string{"virtual"}}}
	}
	imported("info@corp.example", "anna@corp.example")
	imported("hello@corp.example", "info@corp.example")
	imported("team@corp.example", "anna@corp.example", "bob@corp.example")
	imported("bob@corp.example", "anna@corp.example")
	imported("*@corp.example", "anna@corp.example")
	imported("circle@corp.example", "circle@corp.example")
	imported("c.smith@any.example", "carl@any.example")
	l.group("board@corp.example", "anna@corp.example")
	for user, senders := range map[string]map[string]bool{
		"Anna@corp.example": {
			"anna+shop@corp.example": true, "Sales@corp.example": true, "sales+x@corp.example": true, "a.lee@any.example": true,
			"info@corp.example": false, "hello@corp.example": false,
			"team@corp.example": false, "board@corp.example": false, "bob@corp.example": false, "bob+x@corp.example": false,
			"unknown@corp.example": false, "circle@corp.example": false, "anna@any.example": false, "anna@far.example": false,
		},
		"carl@any.example":  {"carl+x@any.example": true, "c.smith@any.example": false, "carla@any.example": false},
		"info@corp.example": {"info+x@corp.example": true, "hello@corp.example": false},
		"two@corp.example":  {"two+x@corp.example": true, "two+own@corp.example": false},
	} {
		for sender, want := range senders {
			u, _ := mail.ParseAddress(user)
			a, _ := mail.ParseAddress(sender)
			if got := IsOwnAddress(l, u, a); got != want {
				t.Errorf("%s as %s: got %t, want %t", user, sender, got, want)
			}
		}
	}

	// Only the single-member groups of a trusted import count as aliases.
	l.groups["ceo@corp.example"] = []Group{{Address: "ceo@corp.example", Version: 1, Members: []string{"anna@corp.example"},
		Sources: []string{"forwards"}}}
	imported("chief@corp.example", "ceo@corp.example")
	anna, _ := mail.ParseAddress("anna@corp.example")
	for local, want := range map[string]bool{
		"info": true, "info+x": true, "hello": true,
		"ceo": false, "chief": false, "team": false, "board": false, "bob": false, "unknown": false, "circle": false,
	} {
		if got := IsOwnAddress(l, anna, mail.Address{Local: local, Domain: "corp.example"}, "virtual"); got != want {
			t.Errorf("%s as %s, trusting the import: got %t, want %t", anna, local, got, want)
		}
	}
}

func TestOutgoingDomainIsOnlyForClientsThatMayRelay(t *testing.T) {
	const hop = "smtp://provider.example:587"
	l := example()
	l.domains["big.example"] = Domain{Name: "big.example", Kind: Outgoing, NextHop: hop}
	delete(l.domains, DefaultRoute)

	for _, local := range []string{"ann", "postmaster", "ann+shop"} {
		a := mail.Address{Local: local, Domain: "BIG.example"}
		forStranger, _ := Resolve(l, []string{a.String()}, false /* mayRelay */, 1)
		if err := Verify(l, a, false); !mail.IsPermanent(err) || forStranger[0].Kind != Failed {
			t.Errorf("%s from a stranger: got %v and %+v", a, err, forStranger)
		}

		r, _ := ResolveOne(l, a.String())
		if err := Verify(l, a, true); err != nil || r.NextHop != hop || r.HasDomainRoute {
			t.Errorf("%s from a client: got %v and %+v", a, err, r)
		}
		if r, ok := Relocate(l, a.String(), true /* domainWasListed */); !ok || r.NextHop != hop {
			t.Errorf("%s, queued while it was a relay domain: got %+v", a, r)
		}
	}
}
