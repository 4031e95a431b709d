package fsm

import (
	"reflect"
	"slices"
	"strings"
	"testing"

	"mailraft/fsm/command"
	"mailraft/internal/directory"
	"mailraft/internal/mail"
	"mailraft/internal/mail/reply"
)

// stagingScript is a cluster with an application that may only reach its testers.
type stagingScript struct{ *script }

func newStagingScript(t *testing.T) stagingScript {
	s := stagingScript{&script{machine: newMachine(t), used: map[string]bool{},
		ids: map[string]mail.ID{}, names: map[mail.ID]string{}, subs: map[string]mail.Submission{}}}
	s.steps("boundary", "directory domain * next-hop=smtp://out:25", "directory domain qa.test database=DB1",
		"directory mailbox ann@qa.test", "directory mailbox boss@example.test aliases=boss@qa.test",
		"directory group team@qa.test members=ann@qa.test,c@far.test,dev@example.test,tester@far.test")
	s.must(command.KindDirectory, command.Directory{Applications: []directory.Application{{Name: "staging",
		Recipients: []string{"@qa.test", "tester@far.test", "u2400@example.test"}, Senders: []string{"dev@example.test"}}}})
	return s
}

func (s stagingScript) steps(lines ...string) {
	for _, line := range lines {
		s.command(line)
	}
}

// submit accepts the message A from the application.
func (s stagingScript) submit(to string) {
	s.command("upload A relay=true to=" + to)
	sub := s.subs["A"]
	sub.Trace.Application = "staging"
	s.subs["A"] = sub
	s.command("accept A")
}

// reaches checks who has a destination in the messages whose names start with prefix,
// and how many recipients the policy has refused.
func (s stagingScript) reaches(prefix, want string, wantDenied int) {
	s.t.Helper()
	var got []string
	denied := 0
	for name, id := range s.ids {
		for _, r := range s.row(id).Recipients {
			switch {
			case !strings.HasPrefix(name, prefix):
			case r.Database != "" || r.NextHop != "":
				got = append(got, r.Address)
			case r.Reply != nil && *r.Reply == *reply.RecipientDenied.Reply("staging"):
				denied++
			}
		}
	}
	if slices.Sort(got); strings.Join(got, " ") != want || denied != wantDenied {
		s.t.Errorf("%s reaches %q with %d denied, want %q with %d", prefix, got, denied, want, wantDenied)
	}
}

func TestNoRouteLeadsAroundTheRecipientList(t *testing.T) {
	for name, c := range map[string]struct {
		setup, to, want string
		denied          int
	}{
		"group":          {"", "team@qa.test", "ann@qa.test tester@far.test", 2},
		"nested group":   {"directory group all@qa.test members=team@qa.test", "all+x@qa.test", "ann@qa.test tester@far.test", 2},
		"alias":          {"", "boss@qa.test", "", 1},
		"alias's detail": {"", "BOSS+x@qa.test,ann+x@qa.test", "ann@qa.test", 1},
		"forwarding":     {"directory group ann@qa.test members=ann@qa.test,c@far.test", "ann@qa.test", "ann@qa.test", 1},
		"catch-all":      {"directory group *@qa.test members=c@far.test", "any@qa.test", "", 1},
		"alias domain":   {"directory group *@qa.test members=*@example.test", "any@qa.test", "", 1},
		"milter's copy":  {"", "ann@qa.test,archive@far.test", "ann@qa.test archive@far.test", 0},
		"large group":    {"group-of big@qa.test from=1 to=2500", "big@qa.test", "u2400@example.test", 2499},
	} {
		t.Run(name, func(t *testing.T) {
			s := newStagingScript(t)
			s.steps(slices.Collect(strings.Lines(c.setup))...)
			s.submit(c.to)
			s.steps("until expand A", "reroute A")
			s.reaches("A", c.want, c.denied)
		})
	}
}

func TestNoBounceLeadsAroundTheRecipientList(t *testing.T) {
	for sender, c := range map[string]struct {
		want   string
		denied int
	}{
		"dev@example.test": {"dev@example.test", 0},
		"team@qa.test":     {"ann@qa.test dev@example.test tester@far.test", 1},
		"boss@qa.test":     {"", 1},
		"big@qa.test":      {"u2400@example.test", 1199},
	} {
		t.Run(sender, func(t *testing.T) {
			s := newStagingScript(t)
			s.steps("group-of big@qa.test from=1201 to=2400")
			s.submit("ann@qa.test")
			s.steps("report m1 A 0=failed dsn=D to="+sender, "until expand A-dsn1")
			s.reaches("A-dsn", c.want, c.denied)
		})
	}
}

func TestRerouteKeepsToTheRecipientList(t *testing.T) {
	s := newStagingScript(t)
	s.submit("ann@qa.test")
	s.steps("directory remove mailbox ann@qa.test", "directory mailbox boss@example.test aliases=ann@qa.test", "reroute A")
	if r := s.row(s.id("A")).Recipients[0]; r.Address != "ann@qa.test" || !r.Unrouted {
		t.Errorf("the recipient is now %s in %s", r.Address, r.Destination())
	}
}

func TestShadowResubmissionKeepsToTheRecipientList(t *testing.T) {
	s := newStagingScript(t)
	s.submit("team@qa.test")
	s.steps("report m1 A 0=delivered", "configure shadow-resubmit-recipients=original", "advance 1h",
		"request add DB1 unresponsive=m1", "until resubmit 1")
	s.reaches("A-again", "ann@qa.test", 0)
}

// Release 0.9.0 drops the fields that it doesn't know, and applies the rest.
func TestFormat1IgnoresApplications(t *testing.T) {
	apply := func(isNew bool) (results []command.Result, hash [32]byte) {
		m := newMachine(t)
		m.boundaryInFormat(1)
		objects := command.Directory{Mailboxes: []directory.Mailbox{{Address: "ann@example.test", Database: "DB1"}}}
		v := m.f.View()
		objects.IfVersion = DirectoryVersion(v.Tables, objects)
		v.Close()
		hop := directory.NextHop{Address: "smtp://out:25"}
		sub := m.submission(1, m1, m1, m2, m3)
		if isNew {
			objects.Applications, objects.RemoveApplications = []directory.Application{{Name: "shop"}}, []string{"old"}
			hop.RemoveHeaders, hop.AddHeaders, hop.DKIM = []string{"From"}, []string{"invalid"}, []string{"example.test"}
			sub.Trace.Application, sub.Trace.AuthorDomain, sub.Trace.Passes = "shop", "example.test", 2
			sub.Envelope.Webhook, sub.Envelope.IsUpdate = "shop", true
		}
		return []command.Result{
			m.must(command.KindDirectory, objects),
			m.must(command.KindNextHop, command.NextHops{Put: []directory.NextHop{hop}}),
			m.must(command.KindAccept, command.Accept{Submission: sub}),
		}, m.hash()
	}

	want, wantHash := apply(false)
	if got, hash := apply(true); !reflect.DeepEqual(got, want) || hash != wantHash {
		t.Errorf("got results %+v and state %x, want %+v and %x", got, hash, want, wantHash)
	}
}
