//go:build e2e

package kubernetes

import (
	"errors"
	"strings"

	"mailraft/lab/internal/build"
	"mailraft/lab/internal/page"
	"mailraft/member"
)

// installLastRelease installs the real previous release's chart and image, and
// leaves this version's ready to be applied.
func installLastRelease(r *release) {
	source := build.CheckOutLastRelease(r)
	r.sh("rm -f mailraft-*.tgz mailraft-*.tar")
	r.must(build.LastPackages(source, r.dir, "image chart"))
	r.loadImage(build.LastVersion)

	r.prepareNamespace()
	r.sh("kubectl patch secret mailraft-smarthost --patch 'data: {host: null}'") // that release didn't ask for it
	r.apply("")
	r.apply(r.guide.Block("forbidFormation:"))
	r.checkVersions(build.LastVersion)

	r.publish(member.Version)
}

// upgradeLastRelease follows the changelog, with mail queued by the old version.
func upgradeLastRelease(r *release) {
	r.isDown.Store(true)
	r.awaitAccepted(25)
	r.apply("")
	r.checkVersions(member.Version)
	r.isDown.Store(false)

	_, patch, _ := strings.Cut(page.Read(r, "../CHANGELOG").Line("- With Helm, upgrade"), "`kubectl ")
	patch, _, _ = strings.Cut(patch, "`")
	r.sh("kubectl " + patch)
	r.awaitHealthy(3)
	r.sh("helm test mailraft")
	for _, pod := range firstPods {
		r.sh("kubectl exec " + pod + " -- mailraft config check")
	}

	r.await("the switch to the new format is scheduled", func() error {
		if st, err := r.status("mailraft-0"); err != nil || st.Boundary.NextFormatAt != 0 {
			return err
		}
		return errors.New("the status has no time for it")
	})
	r.cli("boundary finish-upgrade")

	// In format 1, the members wouldn't apply these settings, and the test would fail.
	r.apply("settings: {applications: [{name: app}]}")
	r.awaitOutput("kubectl exec mailraft-0 -- mailraft directory application list", "unrestricted")
	r.sh("helm test mailraft")
}

var firstPods = []string{"mailraft-0", "mailraft-1", "mailraft-2"}

func (r *release) checkVersions(want string) {
	r.Helper()
	for _, pod := range firstPods {
		if st, err := r.status(pod); err != nil || st.Member.Version != want {
			r.Errorf("%s runs version %q, want %s (%v)", pod, st.Member.Version, want, err)
		}
	}
}
