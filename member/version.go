package member

// An administrator must be able to tell a release from a development build, and a package manager must sort them. This
// file is the only source of the version.

import (
	"cmp"
	"runtime/debug"
	"strings"
)

// nextRelease is the release that this source is, or leads to. The Makefile reads this line.
const nextRelease = "0.9.0"

// packaged is the version of a package. Its build sets it with -ldflags "-X mailraft/member.packaged=0.9.0".
var packaged string

// Version is the version of this binary. A development build has one like 0.9.0-dev.20261226143000.g2c7ac628, which
// sorts before its release and by the time of its commit (semver.org, item 11).
var Version = cmp.Or(packaged, nextRelease+"-dev"+describeCommit())

// describeCommit returns the end of a development version in the same form as the Makefile, or "" if the commit is unknown.
func describeCommit() string {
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
