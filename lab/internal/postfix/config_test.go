package postfix

import "testing"

func TestOnlyTheLastSettingOfAParameterIsWritten(t *testing.T) {
	const main = "a = 1,\n  2\nab = 3,\n# why\n\t4\n\nb =\na=5\n"
	if got, want := dropOverridden(main), "ab = 3,\n# why\n\t4\nb =\na=5\n"; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}
