package member

// This file is the single source of the version number. Versions must let
// administrators tell releases from development builds, and must sort correctly
// in package managers.

import (
	"cmp"
	"runtime/debug"
	"strings"
)

// nextRelease is the current or upcoming release. The Makefile parses this line.
const nextRelease = "0.10.0"

// packaged is the version of a packaged build, set with -ldflags "-X
// MODULE/member.packaged=0.10.0". It's empty in other builds.
var packaged string

// Version is the version of this binary. Development versions look like
// 0.10.0-dev.20261226143000.g2c7ac628. They sort by commit time, and before the
// release itself (semver.org, item 11).
var Version = cmp.Or(packaged, nextRelease+"-dev"+commitSuffix())

// commitSuffix returns the commit time and hash to append to a development
// version, or "" if the commit is unknown. The format must match the
// Makefile's.
func commitSuffix() string {
	vcs := map[string]string{}
	if info, ok := debug.ReadBuildInfo(); ok {
		for _, setting := range info.Settings {
			vcs[setting.Key] = setting.Value
		}
	}
	if vcs["vcs.revision"] == "" {
		return ""
	}
	digits := strings.NewReplacer("-", "", ":", "", "T", "", "Z", "").Replace(vcs["vcs.time"])
	text := "." + digits + ".g" + vcs["vcs.revision"][:8]
	if vcs["vcs.modified"] == "true" {
		text += ".modified"
	}
	return text
}
