package mail

import "testing"

func TestNamingImitatesTheMailboxServer(t *testing.T) {
	address := Address{Local: "Änna-Lee+x", Domain: "Example.org"}
	for want, naming := range map[string]Naming{
		"Änna-Lee+x@Example.org": {},
		"Änna-lee@example.org":   {Delimiters: "+", IsLowerCase: true},
		"Änna":                   {Delimiters: "+-", DropsDomain: true},
	} {
		if got := naming.Username(address); got != want {
			t.Errorf("%+v: got %s, want %s", naming, got, want)
		}
	}
}
