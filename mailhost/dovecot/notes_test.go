package dovecot

import (
	"slices"
	"strings"
	"testing"

	"mailraft/mailhost/hosttest"
)

func TestGlobalExpungersAreReported(t *testing.T) {
	const file = "plugin {; acl = vfile:/etc/acl:cache_secs=9; }"
	for _, c := range []struct{ settings, rules, want string }{
		{settings: file, rules: "* user=admin lrwstipekxa\n", want: "(user=admin in *)"},
		{settings: file, rules: "\"Sent Items\" group=staff lre\nINBOX\tanyone\tlr :expunge\n",
			want: "(group=staff in Sent Items, anyone in INBOX)"},
		{settings: file, rules: "* owner lre\n* user=mailraft lr\n* -user=bob e\n# * anyone e\nPublic/* anyone lre\n"},
		{settings: "acl_global_path = /etc/acl", rules: "* user=admin e\n", want: "(user=admin in *)"},
		{settings: "acl user=admin {; rights = lre; }", want: "(user=admin in *)"},
		{settings: "namespace inbox {; mailbox Junk {; acl anyone {; rights = e; }; }; }", want: "(anyone in Junk)"},
		{settings: "namespace public {; acl anyone {; rights = lre; }; }; acl owner {; rights = e; }; acl anyone {; rights = lr; }"},
	} {
		hosttest.New(t, hosttest.BaseSite).WriteFile("/etc/acl", c.rules)
		layout := Layout{HasShared: true, HasACLPlugin: true, inboxSection: "namespace inbox", foreignPrefixes: []string{"Public"}}
		a := &configAdditions{Setup: &Setup{Options: Options{DoveadmPort: 12345}, Layout: layout, site: parseLines(c.settings)}}

		a.warnAboutGlobalExpungers()
		if got := strings.Join(a.notes, "\n"); !strings.Contains(got, c.want) || (got == "") != (c.want == "") {
			t.Errorf("%+v: got %q", c, got)
		}
	}
}

// The tests in lab/e2e compare the list with a real Dovecot's.
func TestCapabilitiesThatSetupCannotDetermineAreReported(t *testing.T) {
	for _, c := range []struct {
		settings, wantNote string
		wantList           bool
	}{
		{settings: "remote 192.0.2.0/24 {; imap_capability = +XONE; }", wantNote: "Cannot disable QRESYNC"},
		{settings: "protocol imap {; mail_plugins = xaps_imap; }", wantNote: "plugin xaps_imap", wantList: true},
		{settings: "imap_capability = IMAP4rev1 CONDSTORE"},
	} {
		plan, err := planPair(t, newSiteWith(t, c.settings))
		if err != nil {
			t.Fatal(err)
		}
		hasList := slices.ContainsFunc(plan.Files, func(f File) bool { return strings.Contains(f.New, "imap_capability") })
		if notes := strings.Join(plan.Notes, "\n"); hasList != c.wantList || !strings.Contains(notes, c.wantNote) {
			t.Errorf("%+v: has a list = %t, notes: %s", c, hasList, notes)
		}
	}
}

func TestListOpenPorts(t *testing.T) {
	const ownLMTP = "service lmtp {; inet_listener own {; port = 24; }; inet_listener more {; port = 2424; }; }; "
	for _, c := range []struct {
		site, listen, ourListen string
		want                    []int
	}{
		{site: "protocols = imap", listen: "*, ::", want: []int{24, 12345, 12346}},
		{site: "protocols = imap", listen: "127.0.0.1, [::1]"},
		{site: "protocols = imap", listen: "127.0.0.1, ::", want: []int{24, 12345, 12346}},
		{site: "protocols = imap", listen: "127.0.0.1", ourListen: "192.0.2.1", want: []int{24, 12345, 12346}},
		{site: "service lmtp {; listen = *; }", listen: "127.0.0.1", want: []int{24}},
		{site: ownLMTP + "protocols = imap lmtp", listen: "*", want: []int{12345, 12346}},
		{site: ownLMTP + "protocols = imap", listen: "*", ourListen: "127.0.0.1", want: []int{24, 2424}},
		{site: "service doveadm {; inet_listener {; port = 12345; }; }", listen: "*", want: []int{24, 12346}},
	} {
		s := &Setup{Options: Options{LMTPPort: 24, DoveadmPort: 12345, Listen: c.ourListen}, site: parseLines(c.site)}
		s.siteServices = s.site
		if got, _ := s.ListOpenPorts(c.listen); !slices.Equal(got, c.want) {
			t.Errorf("%+v: got %v", c, got)
		}
	}
}
