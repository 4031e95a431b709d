package member

// This file is the single source of the version number. Versions must let
// administrators tell releases from development builds, and must sort correctly
// in package managers.

import (
	"cmp"
	"regexp"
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
var Version = cmp.Or(packaged, versionOf(debug.ReadBuildInfo()))

// pseudoVersion matches the commit time and hash in the version that Go gives an
// untagged commit (go.dev/ref/mod#pseudo-versions).
var pseudoVersion = regexp.MustCompile(`[-.](\d{14})-([0-9a-f]{8})[0-9a-f]{4}\b`)

// versionOf returns the tag that the binary was built at, or else a development
// version in the Makefile's format. Its arguments come from debug.ReadBuildInfo.
func versionOf(info *debug.BuildInfo, isKnown bool) string {
	version := nextRelease + "-dev"
	if !isKnown {
		return version
	}

	vcs := map[string]string{}
	for _, setting := range info.Settings {
		vcs[setting.Key] = setting.Value
	}
	isModified := vcs["vcs.modified"] == "true"
	tag, hasVersion := strings.CutPrefix(info.Main.Version, "v")

	// "go install MODULE@VERSION" only records the module's version.
	switch commit := pseudoVersion.FindStringSubmatch(tag); {
	case commit != nil:
		version += "." + commit[1] + ".g" + commit[2]
	case hasVersion && !isModified:
		return tag
	case vcs["vcs.revision"] != "":
		digits := strings.NewReplacer("-", "", ":", "", "T", "", "Z", "").Replace(vcs["vcs.time"])
		version += "." + digits + ".g" + vcs["vcs.revision"][:8]
	}
	if isModified {
		version += ".modified"
	}
	return version
}
