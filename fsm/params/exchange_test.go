package params

import "testing"

func TestFromExchange(t *testing.T) {
	for _, c := range []struct{ name, value, wantName, want string }{
		{"safetynetholdtime", "36h", "safety-net-hold-time", "36h"},
		{"SafetyNetHoldTime", "", "safety-net-hold-time", ""},
		{"ShadowMessagePreferenceSetting", "RemoteOnly", "shadow-message-preference", "remote-only"},
		{"RejectMessageOnShadowFailure", "$True", "reject-message-on-shadow-failure", "true"},
		{"MaxReceiveSize", "36 MB", "message-size-max", "36MiB"},
		{"MaxReceiveSize", "36MiB", "message-size-max", "36MiB"},
		{"safety-net-hold-time", "2d", "safety-net-hold-time", "2d"},
		{"MaxSendSize", "1MB", "MaxSendSize", "1MB"},
	} {
		if name, value := FromExchange(c.name, c.value); name != c.wantName || value != c.want {
			t.Errorf("%s=%s: %s=%s, want %s=%s", c.name, c.value, name, value, c.wantName, c.want)
		}
	}
}

// Exchange's defaults must be accepted in the format that Exchange prints them in.
func TestExchangeDefaultsAreValid(t *testing.T) {
	for _, d := range Parameters {
		if d.Exchange == "" {
			continue
		}
		p := Defaults
		if err := d.Set(&p, d.Exchange); err != nil {
			t.Error(err)
		}
	}
}

func TestSettingAParameterTwice(t *testing.T) {
	if _, err := AllFromExchange(map[string]string{"SafetyNetHoldTime": "1d", "safety-net-hold-time": "2d"}); err == nil {
		t.Error("two values for safety-net-hold-time were accepted")
	}
}
