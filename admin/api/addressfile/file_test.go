package addressfile

import (
	"fmt"
	"strings"
	"testing"
)

// describe formats a file's objects, problems and skipped entries.
func describe(f *File) string {
	var b strings.Builder
	for _, m := range f.Document.Mailboxes {
		fmt.Fprintf(&b, "%d %s", f.Line("mailbox", m.Address), m.Address)
		if m.Database != "" {
			b.WriteString(" in " + m.Database)
		}
		if m.Aliases != nil {
			fmt.Fprintf(&b, " %v", m.Aliases)
		}
		b.WriteString("\n")
	}
	for _, g := range f.Document.Groups {
		fmt.Fprintf(&b, "%d %s -> %s\n", f.Line("group", g.Address), g.Address, strings.Join(g.Members, ","))
	}
	for _, p := range f.Problems {
		fmt.Fprintln(&b, p)
	}
	for _, p := range f.Skipped {
		fmt.Fprintln(&b, "skipped", p)
	}
	for _, p := range f.Warnings {
		fmt.Fprintln(&b, "warning", p)
	}
	return b.String()
}

func TestSkippedAddresses(t *testing.T) {
	for format, content := range map[string]string{
		Recipients: "ann smtp:[mx.x.test]\nbob@x.test OK\n",
		Virtual:    "ann@x.test /var/mail/ann\nbob@x.test /var/mail/bob, cy@x.test\n",
		Aliases:    "ann: :include:/etc/list\nbob: bob, |vacation\n",
		CSV:        "address,forward\nann,Bob Berg\nbob,\n",
	} {
		f := Parse([]byte(content), Options{Format: format, Domain: "x.test", Skip: true})
		if got := strings.Join(f.SkippedAddresses, " "); got != "ann@x.test" {
			t.Errorf("%s: got %q, want ann@x.test", format, got)
		}
	}
}

func TestParse(t *testing.T) {
	for _, tt := range []struct {
		name string
		o    Options
		file string
		want string
	}{
		{"postfix recipients", Options{Format: Recipients}, "\n# c\nann@x.test OK\r\n  # inside\n\n  more\nbob@x.test\nann@x.test OK\n",
			"3 ann@x.test\n7 bob@x.test\n"},
		{"postfix recipients with problems", Options{Format: Recipients}, "  ann@x.test OK\n@x.test OK\nbob OK\n/^a/ OK\n", `line 1: the first entry must not start with whitespace
line 2: @x.test accepts all addresses; to configure this, run: mailraft directory domain set x.test --any-mailbox; use --skip-unsupported to skip these entries
line 3: bob has no domain; use --domain NAME
line 4: regular expressions are not supported; use --skip-unsupported to skip these entries
`},
		{"postfix virtual", Options{Format: Virtual, Domain: "x.test", Skip: true}, "x.test anything\ninfo@x.test ann@x.test, bob\n  cy@y.test\nann@x.test ANN@x.test\n@x.test ann@x.test\nbob@x.test bob@x.test cy@y.test\n",
			"4 ann@x.test\n6 bob@x.test\n2 info@x.test -> ann@x.test,bob@x.test,cy@y.test\n5 *@x.test -> ann@x.test\n" +
				"6 bob@x.test -> bob@x.test,cy@y.test\nwarning line 1: skipping x.test: it looks like a domain\n"},
		{"rows of SQL", Options{Format: Virtual},
			"all@x.test|ann@x.test\nann@x.test\tann@x.test\nAll@x.test,bob@x.test\nann@x.test|cy@y.test\n@y.test|@x.test\na|b@x.test ann@x.test\n",
			"2 ann@x.test\n1 all@x.test -> ann@x.test,bob@x.test\n2 ann@x.test -> ann@x.test,cy@y.test\n5 *@y.test -> *@x.test\n" +
				"6 a|b@x.test -> ann@x.test\n" +
				"warning line 3: lines with the same address are merged, like SQL rows; in a text file, Postfix uses only the first\n"},
		{"rows of SQL without a target", Options{Format: Virtual}, "a@x.test|\nb@x.test ,\n@x.test|@x.test\n",
			"line 1: a@x.test has no value\nline 2: b@x.test has no value\nwarning line 3: skipping *@x.test: it only points to itself\n"},
		{"quoted recipients", Options{Format: Recipients}, `"john smith"@x.test OK` + "\n" + `"a\" b"@x.test|x.test/ab/`,
			`1 "john smith"@x.test` + "\n" + `2 "a\" b"@x.test` + "\n"},
		{"quoted key in postfix virtual", Options{Format: Virtual}, `"big team"@x.test ann@x.test`,
			`1 "big team"@x.test -> ann@x.test` + "\n"},
		{"quoted key without a domain", Options{Format: Recipients, Domain: "x.test"}, `"big team" OK`,
			`line 1: "big team" is quoted, so it must include a domain` + "\n"},
		{"users in SQL", Options{Format: Recipients}, "ann@x.test|x.test/ann/\n", "1 ann@x.test\n"},
		{"alias domain", Options{Format: Virtual}, "@old.test @x.test\nann@y.test @x.test\n",
			"1 *@old.test -> *@x.test\n2 ann@y.test -> ann@x.test\n"},
		{"postfix transport", Options{Format: Recipients, Domain: "x.test", Skip: true}, "ann OK\ny.test smtp:[mx]\n",
			"1 ann@x.test\nskipped line 2: y.test maps to a route, not a mailbox; add each domain with --next-hop or --database\n"},
		{"users with a dot in postfix virtual", Options{Format: Virtual, Domain: "x.test"}, "x.test anything\njohn.smith js@x.test\n",
			"2 john.smith@x.test -> js@x.test\nwarning line 1: skipping x.test: it looks like a domain\n"},
		{"aliases", Options{Format: Aliases, Domain: "x.test", Skip: true}, `postmaster: root
"big team" : ann,
	"john doe"@y.test
vacation: \ann, "|/usr/bin/vacation -a x, ann"
nobody: /dev/null
list: |/usr/bin/post my list, :include:/etc/list
`, `1 postmaster@x.test -> root@x.test
2 "big team"@x.test -> ann@x.test,"john doe"@y.test
4 vacation@x.test -> ann@x.test
skipped line 4: vacation pipes to the command /usr/bin/vacation -a x, ann, which is not supported
skipped line 5: nobody writes to the file /dev/null, which is not supported
skipped line 6: list pipes to the command /usr/bin/post my list, which is not supported
skipped line 6: list includes the file /etc/list, which is not supported
`},
		{"display names", Options{Format: Aliases, Domain: "x.test"},
			"a: Ann Lee <c@y.test>\nb: c@y.test (Ann Lee)\nc: <d@y.test>, <e@y.test>, \"f (g)\"@y.test\n",
			`3 c@x.test -> d@y.test,e@y.test,"f (g)"@y.test
line 1: a has a display name or comment; list only the addresses
line 2: b has a display name or comment; list only the addresses
`},
		{"an address with two values", Options{Format: Aliases, Domain: "x.test"}, "a: b\nA: c\na: b\n", "1 a@x.test -> b@x.test\nline 2: A@x.test is already defined on line 1 with a different value\n"},
		{"csv", Options{Format: CSV}, "\ufeffName;Mail;Aliases;Database;Members\n\"Smith;\nAnn\";ann@x.test;a@x.test, aa@x.test;DB2;\n;;;;\nAll;all@x.test;;;ann@x.test bob@x.test\nBob;bob@x.test;;;\n",
			"2 ann@x.test in DB2 [a@x.test aa@x.test]\n6 bob@x.test []\n5 all@x.test -> ann@x.test,bob@x.test\n"},
		{"csv without names of columns", Options{Format: CSV}, "ann@x.test,Ann\nbob,Bob\n", "1 ann@x.test\nline 2: bob has no domain; use --domain NAME\n"},
		{"csv with a colon in an address", Options{Format: CSV}, "mail,aliases\n" + `"""a:b""@x.test",c@x.test`,
			`2 "a:b"@x.test [c@x.test]` + "\n"},
		{"tsv with empty cells", Options{Format: CSV}, "mail\taliases\tdatabase\nann@x.test\t\tDB2\n", "2 ann@x.test in DB2 []\n"},
		{"csv without addresses", Options{Format: CSV}, "name,room\nann,7\n",
			"line 1: header row has no \"address\" column; add a row that names the columns, or start each row with its address\n"},
		{"csv with a footer", Options{Format: CSV, Domain: "x.test"}, "mail\nann\nTotal: 1\n",
			"2 ann@x.test\nline 3: the address column has \"Total: 1\" instead of an address; correct or delete this row\n"},
		{"empty file", Options{Format: Recipients}, "# nothing\n", "the file contains no addresses\n"},
	} {
		t.Run(tt.name, func(t *testing.T) {
			if got := describe(Parse([]byte(tt.file), tt.o)); got != tt.want {
				t.Errorf("got\n%s\nwant\n%s", got, tt.want)
			}
		})
	}
}

func TestRowIsImportedFaithfullyOrReported(t *testing.T) {
	for file, want := range map[string]string{
		"mail,aliases,members|g@x,h@x,a@x":                "2 g@x -> a@x|2 h@x -> g@x",
		"mail,userPrincipalName|b@x,b@ad":                 "2 b@x",
		"mail,authOrig|b@x,ann":                           "2 b@x",
		"mail,members,RequireSenderAuth|g@x,a@x,FALSE":    "2 g@x -> a@x",
		"mail,members,RequireSenderAuth|g@x,a@x,TRUE|c@x": "3 c@x|skipped line 2: g@x restricts senders (requiresenderauth), which is not supported",
		"mail,otherMailbox|b@x,b@y":                       "2 b@x|warning line 2: b@y in othermailbox is ignored",
	} {
		got := describe(Parse([]byte(strings.ReplaceAll(file, "|", "\n")), Options{Format: CSV, Skip: true}))
		if got = strings.ReplaceAll(got, "\n", "|"); got != want+"|" {
			t.Errorf("%s:\ngot  %s\nwant %s", file, got, want)
		}
	}
}

func TestExchangeExportKeepsAliases(t *testing.T) {
	content := []byte("\xff\xfe")
	for _, c := range []byte(`#TYPE Selected.Mailbox
"Alias","PrimarySmtpAddress","EmailAddresses","RecipientType","ForwardingSmtpAddress"
"ann","ann@x","SMTP:ann@x smtp:a@x SIP:ann@sip X500:/o=Our Firm/cn=ann","UserMailbox",""
"all","all@x","SMTP:all@x","MailUniversalDistributionGroup",""
"bob","bob@x","SMTP:bob@x","UserMailbox","smtp:bob@y"
`) {
		content = append(content, c, 0)
	}
	want := `3 ann@x [a@x]
skipped line 4: all@x is not a mailbox and has no members with an email address
skipped line 5: bob@x has bob@y in unrecognized field forwardingsmtpaddress
`
	if got := describe(Parse(content, Options{Format: CSV, Skip: true})); got != want {
		t.Errorf("got\n%s", got)
	}
}

func TestDetect(t *testing.T) {
	for _, tt := range []struct{ name, content, want string }{
		{"/etc/postfix/relay_recipients", "", Recipients},
		{"vmailbox", "", Recipients},
		{"/etc/postfix/virtual", "", Virtual},
		{"/etc/aliases", "", Aliases},
		{"aliases.txt", "info@x.test|ann@x.test\n", Virtual},
		{"-", "info@x.test\tann@x.test\n", Virtual},
		{"-", "ann@x.test|x.test/ann/\n", Recipients},
		{"-", "\xff\xfei\x00@\x00x\x00|\x00a\x00@\x00x\x00\n\x00", Virtual}, // "i@x|a@x" in UTF-16
		{"-", "\ufeff# c\nroot: ann\n", Aliases},
		{"users.csv", "", CSV},
		{"-", "# c\nroot: ann\n", Aliases},
		{"-", "ann@x.test\nbob@x.test\n", Recipients},
		{"list", "ann@x.test bob@x.test\n", ""},
	} {
		if got := Detect(tt.name, []byte(tt.content)); got != tt.want {
			t.Errorf("%s %q: got %q, want %q", tt.name, tt.content, got, tt.want)
		}
	}
}

func FuzzParse(f *testing.F) {
	for _, format := range Formats() {
		f.Add(format, "a: \"|x\", b\n c@x.test d\ndn: x\nmail:: eA==\n")
	}
	f.Fuzz(func(t *testing.T, format, content string) {
		for _, m := range Parse([]byte(content), Options{Format: format, Domain: "x.test"}).Document.Mailboxes {
			if !strings.Contains(m.Address, "@") {
				t.Errorf("mailbox %q has no domain", m.Address)
			}
		}
	})
}

func TestForwardingIsNotDroppedSilently(t *testing.T) {
	for file, isSkipped := range map[string]bool{
		"mail,ForwardingAddress|a@x,x/Users/Bob Berg": true,
		"mail,forward|a,b": true,
		"mail,aliases,ExternalEmailAddress|a@x,a@y,SMTP:a@y": true,
		"mail,RecipientType|a@x,MailUser":                    true,
		"mail,DeliverToMailboxAndForward|a@x,True":           false,
		"mail,forward|a@x,No":                                false,
		"mail,forward|a@x,A@x":                               false,
		"mail,forward|a@x,":                                  false,
	} {
		f := Parse([]byte(strings.ReplaceAll(file, "|", "\n")), Options{Format: CSV, Domain: "x", Skip: true})
		if (len(f.Skipped) > 0) != isSkipped || (len(f.Document.Mailboxes) == 0) != isSkipped {
			t.Errorf("%s: got %s", file, describe(f))
		}
	}
}

func TestDisplayNamesInCSVDoNotBecomeAddresses(t *testing.T) {
	for cell, isValid := range map[string]bool{
		"Anna Berg <a@x>; Paul <p@x>": false,
		"a@x (Anna)":                  false,
		"Anna Berg; Paul Martin":      false,
		"anna; paul":                  true,
		"<a@x>; <p@x>":                true,
		"a@x p@x":                     true,
	} {
		for _, column := range []string{"aliases", "members"} {
			f := Parse([]byte("mail,"+column+"\ng@x,"+cell), Options{Format: CSV, Domain: "x"})
			if (len(f.Problems) == 0) != isValid {
				t.Errorf("%s %q: got %s", column, cell, describe(f))
			}
		}
	}
}
