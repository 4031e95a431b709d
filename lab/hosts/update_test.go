//go:build e2e

package hosts

import (
	"fmt"
	"regexp"
	"strings"
	"testing"
)

// These tests check that an update reaches every running service, or that the
// status reports those it missed.
func TestUpdateOnDebian12(t *testing.T) { updateSite(t, "bookworm") }
func TestUpdateOnDebian13(t *testing.T) { updateSite(t, "trixie") }

const installPackage = "dpkg -i mailraft_*.deb"

func updateSite(t *testing.T, release string) {
	t.Setenv("DEBIAN_RELEASE", release)
	packages := runOnHosts(t, 3, "this", "other")
	if packages == "" {
		return
	}
	s := newSite(t)
	s.build()
	s.probe("host1", "before")
	copyPackage(t, packages+"/this", allHosts...)
	s.followInstallGuide()
	s.checkInternalPorts("host1", "host2")

	s.updateOtherPrograms()
	copyPackage(t, packages+"/other", allHosts...)
	s.updateWithRejectedFiles()
	s.updateWithoutPeer()
	s.typeCommand("host3", installPackage)
	for _, host := range s.mailboxHosts() {
		const findNoOldProgram = `! ls -l /proc/[0-9]*/exe 2>/dev/null | grep -E '(mailraft|haproxy|dovecot).*deleted'`
		retry(t, func() error { // the members restart in turn
			_, err := tryDebianHosts("", "run", host, "--", "sh", "-c", findNoOldProgram)
			return err
		})
	}
	s.awaitHealthy()
	s.probe("host1", "updated")

	s.updateWithoutQuorum()
	s.updateSingleServer(packages)
}

// replaceFile returns a command that replaces an executable as an update would,
// without restarting anything.
func replaceFile(path string) string {
	return fmt.Sprintf("cp -p %s %[1]s.new && mv %[1]s.new %[1]s", path)
}

func (s *site) updateOtherPrograms() {
	if out := s.typeCommand("host1", "apt-get install --reinstall haproxy"); !strings.Contains(out, "HAProxy reloaded") {
		s.t.Error("Debian's update did not reload our HAProxy")
	}
	s.awaitLogin("host1")

	s.typeCommand("host2", replaceFile("/usr/sbin/haproxy")+" && "+replaceFile("/usr/sbin/dovecot")+" && systemctl reload mailraft-host")
	s.awaitOutdated("host2", "dovecot, mailraft-haproxy")
	s.typeCommand("host2", "mailraft host reconfigure")
	s.awaitHealthy()
}

// updateWithRejectedFiles makes Dovecot's and HAProxy's configuration checks
// reject the updated files.
func (s *site) updateWithRejectedFiles() {
	s.writeFile("host2", "/usr/local/bin/haproxy", "#!/bin/sh\nexit 1\n")
	s.writeFile("host2", "/usr/local/bin/doveconf",
		"#!/bin/sh\n! grep -q renewed /etc/dovecot/mailraft/mailraft.conf && exec /usr/bin/doveconf \"$@\"\n")
	s.typeCommand("host2", "chmod +x /usr/local/bin/* && "+installPackage)
	s.typeCommand("host2", "! grep -r renewed /etc/dovecot/mailraft /etc/mailraft/haproxy.cfg")
	s.awaitOutdated("host2", "mailraft-hook, mailraft.conf, haproxy.cfg")
	s.awaitLogin("host2")

	s.typeCommand("host2", "rm /usr/local/bin/* && mailraft host reconfigure")
	s.checkUpdated("host2")
}

func (s *site) updateWithoutPeer() {
	debianHosts(s.t, "", "kill", "host2")
	retry(s.t, func() error { // host2 may have been the leader
		_, err := tryDebianHosts("", "run", "host1", "--", "sh", "-c", "sleep 10 && curl -sSf http://127.0.0.1:8125/active/DB1/a")
		return err
	})
	s.typeCommand("host1", installPackage)
	s.checkUpdated("host1")
	debianHosts(s.t, "", "start", "host2")
}

// updateWithoutQuorum checks that HAProxy isn't replaced while there's no
// quorum, since it's the only process that still knows which server is active.
func (s *site) updateWithoutQuorum() {
	for _, host := range allHosts {
		s.typeCommand(host, "systemctl stop mailraft")
	}
	s.typeCommand("host1", replaceFile("/usr/sbin/haproxy")+" && ! mailraft host reconfigure")
	s.awaitLogin("host1")
}

// updateSingleServer tests a host that was only configured with "dovecot
// setup", by downgrading it to the original package.
func (s *site) updateSingleServer(packages string) {
	s.installPackages("host3", "dovecot-imapd", "dovecot-lmtpd", "dovecot-sieve", "nftables")
	s.typeCommand("host3", "systemctl stop dovecot && mailraft dovecot setup >/dev/null && systemctl start dovecot")
	s.typeCommand("host3", "grep -r renewed /etc/dovecot/mailraft")

	copyPackage(s.t, packages+"/this", "host3")
	s.typeCommand("host3", installPackage+" && ! grep -r renewed /etc/dovecot/mailraft")
}

// checkUpdated checks that the running services show the markers added by
// build.ChangedHostFiles.
func (s *site) checkUpdated(host string) {
	s.awaitLogin(host)
	s.typeCommand(host, `set -e
		/etc/dovecot/mailraft/mailraft-hook 2>&1 | grep renewed
		head -n 1 </dev/tcp/127.0.0.1/20143 | grep renewed
		nft list table inet mailraft | grep renewed
		perl -MIO::Socket::UNIX -e '$s = IO::Socket::UNIX->new(shift); print $s "show info\n"; print <$s>' \
			/run/mailraft-haproxy/stats.sock | grep renewed`)
}

func (s *site) awaitOutdated(host, names string) {
	s.t.Helper()
	warning := regexp.MustCompile("(?s)WARNING.*" + host + ": files or running programs are out of date.*" + names)
	retry(s.t, func() error {
		out, _ := tryDebianHosts("", "run", "host3", "--", "sh", "-c", "sleep 2; mailraft check; mailraft status -o json")
		if !warning.MatchString(out) {
			return fmt.Errorf("no warning mentions %s:\n%s", names, out)
		}
		return nil
	})
}
