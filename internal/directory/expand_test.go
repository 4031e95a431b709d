package directory

import (
	"fmt"
	"math/rand/v2"
	"reflect"
	"slices"
	"testing"

	"mailraft/internal/mail"
)

// resolveInSteps resolves recipients in steps of bounded size, as log entries
// do. It fails the test if a step does too much work.
func resolveInSteps(t *testing.T, l Lookup, recipients []string, limit int) []Resolved {
	t.Helper()
	count := &lookupCounter{Lookup: l}
	all, rest := Resolve(count, recipients, true, limit)
	if len(all) > 2*len(recipients)+2*limit {
		t.Fatalf("limit %d: %d recipients from %d in the first step", limit, len(all), len(recipients))
	}
	keys := map[string]bool{}
	for _, r := range all {
		keys[r.Key()] = true
	}
	for steps := 1; len(rest) > 0; steps++ {
		if steps > 20_000 {
			t.Fatalf("limit %d: the expansion never finished", limit)
		}
		count.n = 0
		waiting := len(rest)
		var now []Resolved
		now, rest = Expand(count, rest, limit, func(key string) bool { return keys[key] })
		if len(now) > limit+waiting || count.n > 6*limit+2*waiting {
			t.Fatalf("limit %d: %d recipients and %d lookups in one step", limit, len(now), count.n)
		}
		for _, r := range now {
			if keys[r.Key()] {
				t.Fatalf("limit %d: %s was returned twice", limit, r.Key())
			}
			keys[r.Key()] = true
		}
		all = append(all, now...)
	}
	return all
}

type lookupCounter struct {
	Lookup
	n int
}

func (c *lookupCounter) Domain(key string) (Domain, bool)   { c.n++; return c.Lookup.Domain(key) }
func (c *lookupCounter) Mailbox(key string) (Mailbox, bool) { c.n++; return c.Lookup.Mailbox(key) }
func (c *lookupCounter) Group(key string, v uint64) (Group, bool) {
	c.n++
	return c.Lookup.Group(key, v)
}

// newRandomDirectory returns a directory of random groups, which may contain
// each other, and a random list of recipients.
func newRandomDirectory(r *rand.Rand) (*tables, []string) {
	l := example()
	groups, mailboxes := 1+r.IntN(12), 1+r.IntN(30)
	pick := func() string {
		switch n := r.IntN(10); {
		case n < 4:
			return fmt.Sprintf("g%d@corp.example", r.IntN(groups))
		case n < 8:
			return fmt.Sprintf("m%d@corp.example", r.IntN(mailboxes+2)) // two do not exist
		case n < 9:
			return fmt.Sprintf("O%d@far.example", r.IntN(5))
		default:
			return fmt.Sprintf("any%d@any.example", r.IntN(5))
		}
	}
	for i := range mailboxes {
		l.mailbox(Mailbox{Address: fmt.Sprintf("m%d@corp.example", i), Database: "DB1"})
	}
	for i := range groups {
		var members []string
		onlyGroups := r.IntN(3) == 0
		for range r.IntN(20) {
			m := pick()
			if onlyGroups {
				m = fmt.Sprintf("g%d@corp.example", r.IntN(groups))
			}
			members = append(members, m)
		}
		l.group(fmt.Sprintf("g%d@corp.example", i), members...)
	}
	var recipients []string
	for range 1 + r.IntN(6) {
		recipients = append(recipients, pick())
	}
	return l, recipients
}

func checkRandom(t *testing.T, seed uint64) {
	r := rand.New(rand.NewPCG(seed, 1))
	l, recipients := newRandomDirectory(r)
	whole, rest := Resolve(l, recipients, true, 1<<30)
	if rest != nil {
		t.Fatalf("seed %d: %v remains unexpanded without a limit", seed, rest)
	}
	for _, limit := range []int{0, 1, 2, 3, 7, 50} {
		got := resolveInSteps(t, l, recipients, max(limit, 1))
		if !reflect.DeepEqual(got, whole) {
			t.Fatalf("seed %d, limit %d, %q:\ngot  %q\nwant %q", seed, limit, recipients, texts(got), texts(whole))
		}
	}
	checkRecipients(t, l, recipients, whole)
	checkDeliveredOrBounced(t, l, recipients)

	l, recipients = newRandomSite(r)
	checkDeliveredOrBounced(t, l, recipients)
	checkForwardKeepsCopy(t, l, recipients[0])
	checkRelocation(t, l, recipients)
}

// newRandomSite adds random mailboxes, forwards and catch-alls to site, and
// returns it with a random list of recipients.
func newRandomSite(r *rand.Rand) (*tables, []string) {
	l := site()
	oneOf := func(list ...string) string { return list[r.IntN(len(list))] }
	domain := func() string { return oneOf("@corp", "@corp", "@all", "@old", "@any", "@backup") + ".example" }
	pick := func() string {
		return oneOf("anna", "anna-marie", "anna+shop", "postmaster", "typo", "ping") + domain()
	}
	for range r.IntN(8) {
		address := pick()
		if _, isGroup := l.groups[address]; !isGroup {
			l.mailbox(Mailbox{Address: address, Database: "DB1"})
		}
	}
	for range r.IntN(6) {
		address := oneOf(pick(), pick(), Wildcard+domain())
		members := []string{pick(), oneOf(pick(), address)}
		if _, isMailbox := l.mailboxes[address]; isMailbox {
			members[1] = address
		}
		l.group(address, members[r.IntN(2):]...)
	}
	return l, []string{pick(), pick(), pick()}
}

func resolveAll(l Lookup, recipients ...string) []Resolved {
	all, _ := Resolve(l, recipients, true, 1<<30)
	return all
}

func containsKey(list []Resolved, want Resolved) bool {
	return slices.ContainsFunc(list, func(r Resolved) bool { return r.Key() == want.Key() })
}

// checkDeliveredOrBounced checks that each recipient yields a delivery or a
// bounce, whoever else the message is addressed to.
func checkDeliveredOrBounced(t *testing.T, l *tables, recipients []string) {
	t.Helper()
	together := resolveAll(l, recipients...)
	for _, address := range recipients {
		alone := resolveAll(l, address)
		if !slices.ContainsFunc(together, func(r Resolved) bool { return r.Original == address || containsKey(alone, r) }) {
			t.Errorf("neither delivered nor bounced: %s in %q", address, texts(together))
		}
	}
}

// checkForwardKeepsCopy checks that an address's mail still arrives after
// adding a forward that keeps a copy, or a catch-all that points to it.
func checkForwardKeepsCopy(t *testing.T, l *tables, address string) {
	t.Helper()
	before := resolveAll(l, address)
	a, _ := mail.ParseAddress(address)
	for _, group := range []string{address, Wildcard + "@" + a.Domain} {
		if _, exists := l.groups[group]; exists {
			continue
		}
		l.group(group, address, "phone@far.example")
		after := resolveAll(l, address)
		delete(l.groups, group)

		keepsOwnCopy := slices.ContainsFunc(after, func(r Resolved) bool { return r.Address == address && r.Kind != Failed })
		for _, r := range before {
			if r.Kind != Failed && !containsKey(after, r) && !keepsOwnCopy {
				t.Errorf("copy lost: after adding %s, %s became %q", group, text(r), texts(after))
			}
		}
	}
}

// checkRelocation checks that a queued recipient stays where it is, and doesn't
// become someone else if its entries are removed.
func checkRelocation(t *testing.T, l *tables, recipients []string) {
	t.Helper()
	queued := slices.DeleteFunc(resolveAll(l, recipients...), func(r Resolved) bool { return r.Kind == Failed })
	relocate := func(r Resolved) (Resolved, bool) {
		return Relocate(ForResolved(l, r.IsSubaddress), r.Address, r.Kind == ToMailbox || r.HasDomainRoute)
	}
	for _, r := range queued {
		if now, _ := relocate(r); now.Key() != r.Key() || now.Database != r.Database || now.NextHop != r.NextHop {
			t.Errorf("moved without a change: %s to %+v", text(r), now)
		}
	}
	for _, r := range queued {
		delete(l.mailboxes, r.Key())
		delete(l.groups, r.Key())
		if now, ok := relocate(r); ok && now.Key() != r.Key() {
			t.Errorf("moved to someone else: %s to %s", text(r), now.Address)
		}
	}
}

// checkRecipients compares the result with a simple recursive expansion.
func checkRecipients(t *testing.T, l *tables, recipients []string, got []Resolved) {
	t.Helper()
	want := map[string]bool{}
	visited := map[string]bool{}
	var walk func(string)
	walk = func(s string) {
		a, _ := mail.ParseAddress(s)
		r, g := resolveAddress(l, a)
		if g == nil {
			want[r.Key()] = true
			return
		}
		if visited[g.Key()] {
			return
		}
		visited[g.Key()] = true
		for _, m := range g.Members {
			walk(m)
		}
	}
	for _, s := range recipients {
		walk(s)
	}
	have := map[string]bool{}
	for _, r := range got {
		if r.Kind == Failed && r.Reply.Enhanced == "5.4.6" {
			continue
		}
		have[r.Key()] = true
	}
	if !reflect.DeepEqual(have, want) {
		t.Fatalf("%q: got %v, want %v", recipients, have, want)
	}
	if len(want) == 0 && len(got) == 0 {
		t.Fatalf("%q: no recipient, and no failure", recipients)
	}
}

func TestResultDoesNotDependOnLimit(t *testing.T) {
	if testing.Short() {
		t.Skip("skipping slow test in short mode")
	}
	for seed := range uint64(2000) {
		checkRandom(t, seed)
	}
}

func FuzzResolve(f *testing.F) {
	f.Add(uint64(1), "anna@corp.example", "nested@corp.example")
	f.Add(uint64(2), `"a@b"@any.example`, "x@@")
	f.Add(uint64(3), "x@evil\uff20corp.example", "ring@corp.example")
	f.Fuzz(func(t *testing.T, seed uint64, one, two string) {
		checkRandom(t, seed)
		l, recipients := newRandomDirectory(rand.New(rand.NewPCG(seed, 2)))
		l.group("wild@corp.example", one, two, "g0@corp.example")
		recipients = append(recipients, one, two, "wild@corp.example")
		whole, _ := Resolve(l, recipients, true, 1<<30)
		if got := resolveInSteps(t, l, recipients, 2); !reflect.DeepEqual(got, whole) {
			t.Fatalf("%q:\ngot  %q\nwant %q", recipients, texts(got), texts(whole))
		}
		if a, err := mail.ParseAddress(one); err == nil {
			key := Key(a)
			if again, err := mail.ParseAddress(key); err == nil && Key(again) != key {
				t.Fatalf("key of %q: %q, then %q", one, key, Key(again))
			}
		}
	})
}

func TestGroupChangesDuringExpansion(t *testing.T) {
	l := newTables()
	l.domain(Domain{Name: "any.example", Kind: Accepted, AnyMailbox: true, Database: "DB1"})
	l.group("g@any.example", "a@any.example", "b@any.example", "c@any.example")
	now, rest := Resolve(l, []string{"g@any.example"}, true, 2)
	l.group("g@any.example", "x@any.example", "c@any.example")
	seen := func(key string) bool { return key == now[0].Key() || key == now[1].Key() }

	more, left := Expand(l, rest, 2, seen)
	if len(more) != 1 || more[0].Address != "c@any.example" || left != nil {
		t.Errorf("old version exists: got %q and %v, want the rest of it", texts(more), left)
	}
	l.groups["g@any.example"] = l.groups["g@any.example"][1:]
	more, _ = Expand(l, rest, 2, seen)
	if len(more) != 2 || more[0].Address != "x@any.example" || more[1].Address != "c@any.example" {
		t.Errorf("old version deleted: got %q, want all new members", texts(more))
	}
	delete(l.groups, "g@any.example")
	more, left = Expand(l, rest, 2, seen)
	if len(more) != 1 || more[0].Kind != Failed || left != nil {
		t.Errorf("group deleted: got %q and %v, want a failure", texts(more), left)
	}
}

func TestNumberOfGroupsIsLimited(t *testing.T) {
	if testing.Short() {
		t.Skip("skipping slow test in short mode")
	}

	l := newTables()
	l.domain(Domain{Name: "any.example", Kind: Accepted, AnyMailbox: true, Database: "DB1"})
	for i := range maxGroups + 5 {
		l.group(fmt.Sprintf("g%d@any.example", i), fmt.Sprintf("g%d@any.example", i+1))
	}
	now, rest := Resolve(l, []string{"g0@any.example"}, true, 1<<30)
	if len(now) != 1 || now[0].Reply == nil || now[0].Reply.Enhanced != "5.2.4" || len(now[0].Via) != maxVia || rest != nil {
		t.Errorf("got %q with %d groups remaining", texts(now), len(rest))
	}
}
