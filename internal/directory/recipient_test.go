package directory

import (
	"testing"

	"mailraft/internal/mail"
)

func TestRecipientKey(t *testing.T) {
	for address, want := range map[string]string{
		"Anna@Asked.example":         "anna@asked.example",
		"anna+lists@asked.example":   "anna+@asked.example",
		"Anna+a+b@asked.example":     "anna+@asked.example",
		"+x@asked.example":           "+x@asked.example",
		`"a b+c"@asked.example`:      `"a b+"@asked.example`,
		`"anna+lists"@asked.example`: "anna+@asked.example",
	} {
		a, err := mail.ParseAddress(address)
		if err != nil {
			t.Fatal(err)
		}
		if got := RecipientKey(a); got != want {
			t.Errorf("%s: got %s, want %s", address, got, want)
		}
	}
}
