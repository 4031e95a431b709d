package addressfile

import (
	"reflect"
	"strings"
	"testing"
)

func expectSameDocument(t *testing.T, format, clean, variant string) {
	t.Helper()
	o := Options{Format: format, Domain: "x.test"}
	got, want := Parse([]byte(variant), o), Parse([]byte(clean), o)
	if len(got.Problems)+len(want.Problems) > 0 || !reflect.DeepEqual(got.Document, want.Document) {
		t.Errorf("%q:\ngot\n%swant\n%s", variant, describe(got), describe(want))
	}
}

func TestRowsAboveTheHeaderAreIgnored(t *testing.T) {
	const table = "Name,Email,Aliases\nAnn,ann@x.test,a@x.test\nmail,mail,\n"
	for _, above := range []string{
		"Users\n", "Email\n\n", "Users,,\n,,\n", "sep=;\n", "\"sep=,\"\n", "# exported, today; by us\n", "The 5\" list\n",
		"\"Two\nlines\"\n", "Exported by,admin@x.test\n", "Email,admin@x.test\n", "Users\nadmin@x.test\n", "#TYPE Mailbox\n",
	} {
		for _, separator := range []string{",", ";", "\t", "|"} {
			expectSameDocument(t, CSV, table, above+strings.ReplaceAll(table, ",", separator))
		}
	}

	expectSameDocument(t, CSV, "ann@x.test\n", "sep=;\n;\nann@x.test;Ann\n")
	expectSameDocument(t, CSV, "ann@x.test\nbob@x.test\n", "ann@x.test,Sales\nbob@x.test,Mail\n")
	expectSameDocument(t, CSV, "ann@x.test\nmail@x.test\n", "address\nann\nmail\n")
}

func TestLineNumbersIncludeTheTitle(t *testing.T) {
	got := describe(Parse([]byte("Users\r\raddress\rann@x.test\rb\xf6b@x.test\r"), Options{Format: CSV}))
	if want := "4 ann@x.test\nline 5: \"b\\xf6b@x.test\" is not UTF-8 text; save the file as UTF-8\n"; got != want {
		t.Errorf("got\n%s", got)
	}
}

func TestLineEndsAndEncodings(t *testing.T) {
	for format, clean := range map[string]string{
		Recipients: "# users\nann@x.test OK\nbob@x.test OK\n",
		Virtual:    "a@x.test ann@x.test,\n bob@x.test\nb@x.test bob@x.test\n",
		Aliases:    "a: ann\nb: bob\n",
		CSV:        "address,aliases\nann@x.test,\"a@x.test\nb@x.test\"\nbob@x.test,\n",
	} {
		for _, lineEnd := range []string{"\r", "\r\n", "\r\r\n", "\n\ufeff"} {
			expectSameDocument(t, format, clean, strings.ReplaceAll(clean, "\n", lineEnd))
		}
		bigEndian := "\xfe\xff\x00" + strings.Join(strings.Split(clean, ""), "\x00")
		expectSameDocument(t, format, clean, bigEndian)
	}
}

func TestTitleThatLooksLikeAHeaderOrARecipient(t *testing.T) {
	for _, title := range []string{
		"Service,Mail\n", "Mail,,\n", "Mail, all users, January 2027\n", "Email\n\n", "Export,Email,2027-01-05\n",
		"Mail\nAs of today\n", "Mail\nConfidential\n", "admin@x.test\n", "admin@x.test,2027-01-05\n",
	} {
		for _, table := range []string{
			"Email\nann@x.test\n", "mail\nann\n", "Name,Email\nAnn,ann@x.test\n", "Name;Email\nAnn;ann\n", "address,aliases\nann@x.test,\n",
		} {
			if title == "Mail\nConfidential\n" && table == "mail\nann\n" {
				continue // a valid list of three usernames
			}
			for _, domain := range []string{"", "x.test"} {
				o := Options{Format: CSV, Domain: domain}
				got, want := Parse([]byte(title+table), o), Parse([]byte(table), o)
				if !reflect.DeepEqual(got.Document, want.Document) && !strings.Contains(describe(got), "delete") {
					t.Errorf("%q with domain %q: got\n%s", title+table, domain, describe(got))
				}
			}
		}
	}
}

func TestRowThatLooksLikeAHeaderDropsNothing(t *testing.T) {
	for file, want := range map[string]string{
		"ann\nbob\nmail\nzoe\n":                                    `line 1: header row has no "address" column`,
		"address,aliases\nann,\nbob,\ninfo,mail,contact\ncy,c\n":   "line 4: this row looks like a header",
		"address,aliases\ninfo,mail,contact\ncy@x.test,c\n":        "line 2: this row looks like a header",
		"Email,Name\nann@x.test,Ann\nEmail,Name\nbob@x.test,Bob\n": "line 3: this row looks like a header",
		"Email\n-----\nann\n":                                      `line 2: the address column has "-----"`,
		"Email\nann\n```\n":                                        "line 3: the address column has",
		"address,aliases\ninfo,mail\n":                             "2 info@x.test [mail@x.test]\n",
		"address,department\nann,Sales\nbob,Mail\n":                "2 ann@x.test\n3 bob@x.test\n",
	} {
		if got := describe(Parse([]byte(file), Options{Format: CSV, Domain: "x.test"})); !strings.Contains(got, want) {
			t.Errorf("%q: got\n%s", file, got)
		}
	}
}
