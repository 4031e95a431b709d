package member

import (
	"cmp"
	"runtime/debug"
)

// release is set for releases by -ldflags "-X mailraft/member.release=1.0.0".
var release string

// Version is the version of this binary: the release, or the next release with the
// commit that the binary was built from.
var Version = cmp.Or(release, "0.1.0-dev"+revision())

// revision returns the commit of the source as build metadata (semver.org, item 10),
// or nothing if it is unknown.
func revision() (s string) {
	info, ok := debug.ReadBuildInfo()
	if !ok {
		return ""
	}
	for _, x := range info.Settings {
		switch {
		case x.Key == "vcs.revision":
			s = "+" + x.Value[:min(12, len(x.Value))]
		case x.Key == "vcs.modified" && x.Value == "true":
			s += ".modified"
		}
	}
	return s
}
