package view

import (
	"testing"

	"mailraft/admin/admintest"
	"mailraft/admin/api"
)

func TestSelectionOnlyDecodesLikelyMatches(t *testing.T) {
	b := admintest.New(t)
	b.Accept(1, "Shop@Client.test", 100, "anna+bills@example.test")
	b.Accept(2, "\u212aim@client.test", 100, "bob@example.test") // starts with the Kelvin sign
	b.Accept(3, `"a..b"@other.test`, 100, "carla@example.test")
	v := b.View()
	defer v.Close()

	// The second message is always decoded.
	for _, c := range []struct {
		filter           api.Filter
		decoded, matches int
	}{
		{api.Filter{}, 3, 3},
		{api.Filter{Recipient: "anna@example.test"}, 2, 1},
		{api.Filter{Recipient: "CAR*@example.test"}, 2, 1},
		{api.Filter{Recipient: "@example.test"}, 3, 3},
		{api.Filter{Sender: "shop@client.test"}, 2, 1},
		{api.Filter{Sender: "kim@client.test"}, 1, 1},
		{api.Filter{Sender: "a..b@other.test"}, 2, 1},
		{api.Filter{Address: "@xn--bcher-kva.test"}, 3, 0},
		{api.Filter{Search: "arl ther"}, 2, 1},
		{api.Filter{Subject: "Hello!"}, 3, 3},
		{api.Filter{Subject: "goodbye"}, 1, 0},
		{api.Filter{Application: "billing"}, 1, 0},
		{api.Filter{User: "nobody"}, 1, 0},
	} {
		s, err := NewSelection(v, c.filter)
		if err != nil {
			t.Fatal(err)
		}

		decoded, matches := 0, 0
		for m := range s.candidates() {
			if decoded++; s.Match(m) {
				matches++
			}
		}
		if decoded != c.decoded || matches != c.matches {
			t.Errorf("%+v: decoded %d and matched %d, want %d and %d", c.filter, decoded, matches, c.decoded, c.matches)
		}
	}
}
