package directory

import (
	"slices"
	"strings"
	"testing"
)

// Each step is an import or, if its source is empty, a change by an
// administrator. Aliases are given without a domain. "-" means that the import
// no longer contains the mailbox, and "?" that it doesn't specify aliases.
func TestImportsRemoveOnlyWhatTheyHaveAdded(t *testing.T) {
	for _, tt := range []struct {
		name  string
		steps [][2]string // source and aliases
		want  string      // aliases; "gone" if the mailbox does not exist
		by    string      // imports that contain it
	}{
		{"removed from the only import", [][2]string{{"hr", "a"}, {"hr", "-"}}, "gone", ""},
		{"alias removed from the file", [][2]string{{"hr", "a b"}, {"hr", "b"}}, "b", "hr"},
		{"aliases not in the file format", [][2]string{{"hr", "a b"}, {"hr", "?"}}, "a b", "hr"},
		{"administrator's mailbox in an import", [][2]string{{"", "a"}, {"hr", "a"}, {"hr", "-"}}, "a", ""},
		{"alias added to an administrator's mailbox", [][2]string{{"", "a"}, {"hr", "b"}}, "a b", "hr"},
		{"alias removed from an administrator's mailbox", [][2]string{{"", "a"}, {"hr", "b"}, {"hr", "-"}}, "a", ""},
		{"administrator's alias of an imported mailbox", [][2]string{{"hr", "a"}, {"", "a b"}, {"hr", "c"}}, "b c", "hr"},
		{"administrator repeats a removed alias", [][2]string{{"hr", "a"}, {"", ""}, {"", "a"}, {"hr", ""}}, "a", "hr"},
		{"two imports, one drops it", [][2]string{{"hr", "a"}, {"ldap", "a b"}, {"hr", "-"}}, "a b", "ldap"},
		{"two imports, both drop it", [][2]string{{"hr", "a"}, {"ldap", "b"}, {"hr", "-"}, {"ldap", "-"}}, "gone", ""},
		{"two imports, each with aliases", [][2]string{{"hr", "a"}, {"ldap", "b"}, {"hr", "c"}}, "b c", "hr ldap"},
	} {
		t.Run(tt.name, func(t *testing.T) {
			var m Mailbox
			exists := false
			for _, s := range tt.steps {
				next := Mailbox{Address: "ann@example.test", Database: "DB1", Aliases: []string{}}
				for a := range strings.FieldsSeq(strings.Trim(s[1], "-?")) {
					next.Aliases = append(next.Aliases, a+"@example.test")
				}
				switch {
				case s[0] == "":
					m, exists = next.KeepSources(m), true
				case s[1] == "-":
					m, exists = m.DropImport(s[0])
				default:
					if s[1] == "?" {
						next.Aliases = nil
					}
					m, exists = next.MergeImport(m, exists, s[0]), true
				}
			}
			got := strings.ReplaceAll(strings.Join(m.Aliases, " "), "@example.test", "")
			if !exists {
				got, m.Sources = "gone", nil
			}
			by := m.SourceNames()
			slices.Sort(by)
			if got != tt.want || strings.Join(by, " ") != tt.by {
				t.Errorf("aliases %q from %q, want %q from %q", got, by, tt.want, tt.by)
			}
		})
	}
}
