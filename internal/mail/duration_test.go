package mail

import "testing"

func TestTypedDurationsStayOutOfTheStrictParser(t *testing.T) {
	for text, want := range map[string]string{
		"3 days": "3d", "3 d": "3d", "3D": "3d", "72H": "3d", "1.5d": "1d12h", "1d 12h": "1d12h", "1w": "7d",
		"1 hour and 30 mins": "1h30m", "2\u00a0weeks ": "14d",
	} {
		if d, err := ParseTypedDuration(text); err != nil || FormatDuration(d) != want {
			t.Errorf("%q: got %s, %v; want %s", text, d, err, want)
		}
		if _, err := ParseDuration(text); err == nil {
			t.Errorf("the state machine now accepts %q", text)
		}
	}

	for _, text := range []string{"", "3", "3M", "1 month", "1m, 5m", "-1 day", "1,5d", "999999 weeks", "3 days later"} {
		if d, err := ParseTypedDuration(text); err == nil {
			t.Errorf("%q was parsed as %s", text, d)
		}
	}
}
