package mail

import "testing"

func TestDecodeXtext(t *testing.T) {
	for _, c := range []struct {
		xtext, text string
		valid       bool
	}{
		{"", "", true},
		{"a+2Bb+3D+41", "a+b=A", true},
		{"a+b", "a+b", false},
		{"a+2b", "a+2b", false},
		{"++2B+2", "+++2", false},
		{"a=b", "a=b", false},
		{"ä", "ä", false},
	} {
		if text, valid := DecodeXtext(c.xtext); text != c.text || valid != c.valid {
			t.Errorf("%q: got %q and %t, want %q and %t", c.xtext, text, valid, c.text, c.valid)
		}
		if text, valid := DecodeXtext(EncodeXtext(c.text)); text != c.text || !valid {
			t.Errorf("%q: encoded and decoded as %q and %t", c.text, text, valid)
		}
	}
}

func TestCutEnhanced(t *testing.T) {
	for _, c := range []struct{ text, enhanced, rest string }{
		{"5.1.1 no such user", "5.1.1", "no such user"},
		{"5.999.999", "5.999.999", ""},
		{"4.1.1 other class", "", "4.1.1 other class"},
		{"5.1.1000 too long", "", "5.1.1000 too long"},
		{"5.+1.1 sign", "", "5.+1.1 sign"},
		{"5.1 too short", "", "5.1 too short"},
		{"", "", ""},
	} {
		enhanced, rest, found := CutEnhanced(550, c.text)
		if enhanced != c.enhanced || rest != c.rest || found != (c.enhanced != "") {
			t.Errorf("%q: got %q, %q and %t", c.text, enhanced, rest, found)
		}
	}
}

func TestCleanTextMakesOneShortLine(t *testing.T) {
	for text, want := range map[string]string{
		" a\r\n\tb ":            "a b",
		"a\x00b\x1b[2K":         "a b [2K",
		"a\u009bb\u202ec\u2028": "a b c",
		"a b":                   "a b",
		"a  b":                  "a b",
		"a b ":                  "a b",
		"a\x7fb":                "a b",
		"12345678901":           "1234567890",
		"a\xffb":                "a?b",
		"a\u00a0ü":              "a\u00a0ü",
		"123456789ü":            "123456789",
	} {
		if got := CleanText(text, 10); got != want {
			t.Errorf("%q becomes %q, want %q", text, got, want)
		}
	}
}
