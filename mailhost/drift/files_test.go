package drift

import (
	"context"
	"crypto/sha256"
	"errors"
	"strings"
	"testing"

	"mailraft/mailhost/configfile"
)

// oneFile returns the inventory of a server that only compares /etc/aliases.
func oneFile(state configfile.State, text string) configfile.Inventory {
	return configfile.Inventory{
		Included: map[string]configfile.Usage{"/etc/aliases": {}},
		Entries:  map[string]configfile.Entry{"/etc/aliases": {State: state, Digest: sha256.Sum256([]byte(text))}},
	}
}

func TestFindFileDifferences(t *testing.T) {
	custom, stock := oneFile(configfile.Custom, "a"), oneFile(configfile.PackageDefault, "b")
	absent := configfile.Inventory{Scope: custom.Scope}
	excluded := configfile.Inventory{Excluded: []string{"/etc/a*"}}

	for name, tt := range map[string]struct {
		a, b configfile.Inventory
		want int
	}{
		"identical":                  {a: custom, b: custom},
		"edited":                     {a: custom, b: oneFile(configfile.Custom, "c"), want: 1},
		"missing":                    {a: custom, b: absent, want: 1},
		"edited default":             {a: custom, b: stock, want: 1},
		"covered on one server":      {a: custom, want: 1},
		"excluded on one server":     {a: custom, b: excluded},
		"defaults of two releases":   {a: stock, b: oneFile(configfile.PackageDefault, "c")},
		"default of one release":     {a: stock, b: absent},
		"copy of the peer's default": {a: stock, b: oneFile(configfile.Custom, "b")},
		"certificates":               {a: oneFile(configfile.Certificate, "a"), b: oneFile(configfile.Certificate, "b")},
	} {
		a, b := FileInventory{Files: tt.a}, FileInventory{Files: tt.b}
		if onA, onB := diffFiles(a, b, false), diffFiles(b, a, true); len(onA) != tt.want || len(onB) != tt.want {
			t.Errorf("%s: got %d and %d differences, want %d", name, len(onA), len(onB), tt.want)
		}
	}
}

func (s *testServer) scanAliases(context.Context) (configfile.Inventory, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return oneFile(configfile.Custom, s.aliases), s.scanErr
}

func (s *testServer) setAliases(text string, err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.aliases, s.scanErr = text, err
}

func (s *testServer) onlyFileDifference() FileDifference {
	s.t.Helper()
	found, _, err := s.CompareFiles(s.t.Context(), s.peer)
	if err != nil || len(found) != 1 {
		s.t.Fatalf("got %v, %v; want one difference", found, err)
	}
	return found[0]
}

func TestFilesDoNotAffectTheSettingsComparison(t *testing.T) {
	a, b, _ := startPair(t)
	for _, scanErr := range []error{nil, errors.New("unreadable")} {
		b.setAliases("edited", scanErr)
		if c, isEqual, err := a.Compare(t.Context(), a.peer); err != nil || !isEqual || c.Count != 0 {
			t.Errorf("with scan error %v: got %+v, %t, %v", scanErr, c, isEqual, err)
		}
	}
}

func TestEditInvalidatesAcceptanceAndConfirmation(t *testing.T) {
	a, b, _ := startPair(t)
	a.setAliases("edited", nil)
	listed := a.onlyFileDifference()
	if err := a.Accept(t.Context(), a.peer, []Difference{listed.Difference}); err != nil || !b.onlyFileDifference().IsAccepted {
		t.Fatalf("the peer has not accepted the difference: %v", err)
	}

	a.setAliases("edited again", nil)
	if b.onlyFileDifference().IsAccepted {
		t.Error("the difference is still accepted")
	}
	_, err := a.PullFiles(t.Context(), a.peer, []FileDifference{listed}, t.TempDir())
	if err == nil || !strings.HasPrefix(err.Error(), "/etc/aliases has just changed") {
		t.Errorf("pull after a local edit: got %v", err)
	}
}

func TestUnreadFilesAreNotVerified(t *testing.T) {
	linked, custom := oneFile(configfile.Special, ""), oneFile(configfile.Custom, "a")
	byPattern := configfile.Inventory{Included: map[string]configfile.Usage{"/etc/*": {}}, Entries: linked.Entries}
	inDirectory := configfile.Inventory{Included: map[string]configfile.Usage{"/etc": {}}, Entries: linked.Entries}

	for name, tt := range map[string]struct {
		a, b configfile.Inventory
		want int
	}{
		"both are symlinks":         {a: linked, b: linked, want: 1},
		"named by a pattern":        {a: byPattern, b: byPattern, want: 1},
		"missing on one":            {a: configfile.Inventory{Scope: linked.Scope}, b: linked, want: 1},
		"reported as a difference":  {a: linked, b: custom},
		"not named by the settings": {a: inDirectory, b: inDirectory},
	} {
		if got := listUnverified(tt.a, tt.b); len(got) != tt.want {
			t.Errorf("%s: got %q, want %d paths", name, got, tt.want)
		}
	}
}
