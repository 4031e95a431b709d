package main

import (
	"flag"
	"slices"
	"strings"
	"testing"

	"mailraft/admin/api"
	"mailraft/internal/mail/ops"

	"github.com/urfave/cli/v2"
)

// Text from remote hosts must not be able to inject terminal escape sequences.
func TestTableReplacesControlCharacters(t *testing.T) {
	var b strings.Builder
	w := newTable(&b, "a\tb")
	w.addRow("\x1b[2Jü", "x\u009b31m\u202egnp.exe\a")
	w.addRow("1", "2")
	w.Flush()
	if want := "A      B\n?[2Jü  x?31m?gnp.exe?\n1      2\n"; b.String() != want {
		t.Errorf("%q, want %q", b.String(), want)
	}
}

func TestIDsAreEscapedAndCanBeReadBack(t *testing.T) {
	const address = "a\u202eb\u009b@example.test"
	var b strings.Builder
	if err := printDocument(&session{rawOut: &b, output: outputID}, nil, address, nil); err != nil {
		t.Fatal(err)
	}
	if want := `a\u202eb\u009b@example.test` + "\n"; b.String() != want {
		t.Errorf("got %q, want %q", b.String(), want)
	}

	flags := flag.NewFlagSet("remove", flag.ContinueOnError)
	if err := flags.Parse([]string{"-"}); err != nil {
		t.Fatal(err)
	}
	app := &cli.App{Reader: strings.NewReader("\ufeffann@example.test\r" + b.String())}
	names, err := (&session{Context: cli.NewContext(app, flags, nil)}).readNames(0)
	if want := []string{"ann@example.test", address}; err != nil || !slices.Equal(names, want) {
		t.Errorf("got %q, %v, want %q", names, err, want)
	}
}

func TestTableFitsIntoTheTerminal(t *testing.T) {
	const header = "id\terror"
	text := "ID   ERROR\n1    mailbox busy ü\n"
	for _, c := range []struct {
		text  string
		width int
		want  string
	}{
		{text, 80, text},
		{text + "2    " + strings.Repeat("é", 60) + "\n", 50, text + "2    " + strings.Repeat("é", 44) + "…\n"},
		{text + "2    " + strings.Repeat("é", 60) + "\n", 10, text + "2    " + strings.Repeat("é", 39) + "…\n"},
	} {
		if got := fitTable(c.text, header, c.width); got != c.want {
			t.Errorf("width %d: %q, want %q", c.width, got, c.want)
		}
	}
}

func TestSkipsPastTheEndOfTheTableAreReported(t *testing.T) {
	var b strings.Builder
	s := &session{screen: screen{&b}, rawOut: &b}
	items := append(slices.Repeat([]api.ChangeItem{{Action: ops.Remove}}, maxChangeRows+1), api.ChangeItem{Action: ops.Skip})
	if err := s.printChange(api.Change{Items: items}); err != nil || !strings.Contains(b.String(), "2 more\n1 of those skipped") {
		t.Errorf("%v\n%s", err, &b)
	}
}
