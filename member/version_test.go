package member

import (
	"runtime/debug"
	"testing"
)

func TestVersionOf(t *testing.T) {
	const dev = nextRelease + "-dev.20261226143000.g2c7ac628"
	for _, c := range []struct {
		module   string
		modified string // empty if it wasn't built in a checkout
		want     string
	}{
		{module: "v0.9.0", want: "0.9.0"},
		{module: "v1.0.0-rc.1", want: "1.0.0-rc.1"},
		{module: "v0.9.1-0.20261226143000-2c7ac628abcd", want: dev},
		{module: "v0.0.0-20261226143000-2c7ac628abcd", want: dev},
		{module: "(devel)", want: nextRelease + "-dev"},
		{module: "v0.9.0", modified: "false", want: "0.9.0"},
		{module: "(devel)", modified: "false", want: dev},
		{module: "v0.9.0+dirty", modified: "true", want: dev + ".modified"},
		{module: "v0.0.0-20261226143000-2c7ac628abcd+dirty", modified: "true", want: dev + ".modified"},
	} {
		info := &debug.BuildInfo{Main: debug.Module{Version: c.module}}
		if c.modified != "" {
			info.Settings = []debug.BuildSetting{
				{Key: "vcs.revision", Value: "2c7ac628abcdef"},
				{Key: "vcs.time", Value: "2026-12-26T14:30:00Z"},
				{Key: "vcs.modified", Value: c.modified},
			}
		}
		if got := versionOf(info, true); got != c.want {
			t.Errorf("%+v: got %s", c, got)
		}
	}
}
