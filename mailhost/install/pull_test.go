package install

import (
	"cmp"
	"io"
	"strings"
	"testing"

	"mailraft/mailhost/configfile"
	"mailraft/mailhost/drift"
)

func TestChooseFiles(t *testing.T) {
	const custom = configfile.Custom
	for name, tt := range map[string]struct {
		d    drift.FileDifference
		args string
		want int
	}{
		"edited":               {d: drift.FileDifference{OwnState: custom, OtherState: custom}, want: 1},
		"in a named directory": {d: drift.FileDifference{OtherState: custom}, args: "/etc/", want: 1},
		"new key":              {d: drift.FileDifference{OtherState: custom, IsSecret: true}, want: 1},
		"existing key":         {d: drift.FileDifference{OwnState: custom, OtherState: custom, IsSecret: true}},
		"key's directory":      {d: drift.FileDifference{OwnState: custom, OtherState: custom, IsSecret: true}, args: "/etc /etc/*"},
		"named key":            {d: drift.FileDifference{OwnState: custom, OtherState: custom, IsSecret: true}, args: "/etc/a", want: 1},
		"only here":            {d: drift.FileDifference{OwnState: custom}, args: "/etc/a"},
		"symlink":              {d: drift.FileDifference{OwnState: configfile.Special, OtherState: custom}, args: "/etc/a"},
		"not covered":          {d: drift.FileDifference{OwnState: configfile.OutOfScope, OtherState: custom}, args: "/etc/a"},
		"with our rules":       {d: drift.FileDifference{OwnState: custom, OtherState: custom, HasOurRules: true}, args: "/etc/a"},
		"accepted":             {d: drift.FileDifference{Difference: drift.Difference{IsAccepted: true}, OtherState: custom}, args: "/etc/a"},
	} {
		h := &host{Screen: io.Discard}
		tt.d.Name = "/etc/a"
		if got, err := h.chooseFiles([]drift.FileDifference{tt.d}, strings.Fields(tt.args)); err != nil || len(got) != tt.want {
			t.Errorf("%s: got %d files, %v; want %d", name, len(got), err, tt.want)
		}
	}
}

func TestDKIMKeyAndSelectorAreCopiedTogether(t *testing.T) {
	const custom = configfile.Custom
	for name, tt := range map[string]struct {
		ownKey     configfile.State
		isAccepted bool
		args       string
		unverified []string
		want       int // files copied; 0 means an error
	}{
		"rotated key":              {ownKey: custom},
		"only the selector":        {ownKey: custom, args: "/selector"},
		"only the key":             {ownKey: custom, args: "/key"},
		"both":                     {ownKey: custom, args: "/key /selector", want: 2},
		"neither":                  {ownKey: custom, args: "/map", want: 1},
		"accepted key":             {ownKey: custom, isAccepted: true, want: 2},
		"new key":                  {want: 3},
		"new key ahead of its use": {args: "/key", want: 1},
		"keys behind a symlink":    {unverified: []string{"/var/lib/dkim"}},
		"new key out of scope":     {ownKey: configfile.OutOfScope},
	} {
		key := drift.Difference{Name: "/key", IsAccepted: tt.isAccepted}
		differences := []drift.FileDifference{
			{Difference: key, OwnState: tt.ownKey, OtherState: custom, IsDKIM: true, IsSecret: true},
			{Name: "/map", OwnState: custom, OtherState: custom},
			{Name: "/selector", OwnState: custom, OtherState: custom, IsDKIM: true},
		}

		h := &host{Screen: io.Discard}
		got, err := h.chooseFiles(differences, strings.Fields(tt.args))
		err = cmp.Or(err, checkDKIMComplete(differences, got, tt.unverified))
		if (err != nil) != (tt.want == 0) || err == nil && len(got) != tt.want {
			t.Errorf("%s: got %d files, %v; want %d", name, len(got), err, tt.want)
		}
	}
}
