//go:build e2e

package hosts

import (
	"fmt"
	"testing"
	"time"

	"mailraft/admin/api"
)

// These tests check that a site tuned to fail over within seconds doesn't do so
// unnecessarily, and that it survives a failover from a server that wasn't
// really dead. Users receive, save and change mail during each fault, and their
// mailboxes are audited afterwards.
func TestFaultsOnDebian12(t *testing.T) { injectFaults(t, "bookworm") }
func TestFaultsOnDebian13(t *testing.T) { injectFaults(t, "trixie") }

const witnessHost = "host3"

// A hostFault injects a fault and then clears it. The active server is the
// leader when it starts.
type hostFault struct {
	name      string
	failovers int
	inject    func(f *faultySite)
}

var hostFaults = []hostFault{
	// Each failover resubmits ten minutes of mail, so these run fastest on a new
	// site.
	{name: "ten power cuts", failovers: 10, inject: (*faultySite).cutPowerTenTimes},

	{name: "pause of 4 seconds", inject: func(f *faultySite) { f.suspendActive("pause", 4) }},
	{name: "frozen processes", inject: func(f *faultySite) { f.suspendActive("freeze", 20) }},
	{name: "full processor", inject: func(f *faultySite) {
		f.typeCommand(f.activeHost(), "for i in $(seq $((8 * $(nproc)))); do timeout 20 sha256sum /dev/zero & done; wait")
	}},
	{name: "update", inject: (*faultySite).reinstallPackages},
	{name: "dead witness", inject: func(f *faultySite) {
		f.site.cutPower(witnessHost)
		time.Sleep(outlastDetector)
		debianHosts(f.t, "", "start", witnessHost)
	}},
	{name: "dead network", inject: (*faultySite).cutNetwork},

	{name: "pause of 20 seconds", failovers: 1, inject: func(f *faultySite) { f.suspendActive("pause", 20) }},
	{name: "pause of 60 seconds", failovers: 1, inject: func(f *faultySite) { f.suspendActive("pause", 60) }},

	{name: "active server without witness", inject: func(f *faultySite) { f.partition(f.activeHost(), witnessHost) }},
	{name: "passive server without witness", inject: func(f *faultySite) { f.partition(f.passiveHost(), witnessHost) }},
	{name: "passive server alone", inject: func(f *faultySite) { f.partition(f.passiveHost(), f.activeHost(), witnessHost) }},
	{name: "active server alone", failovers: 1, inject: func(f *faultySite) { f.partition(f.activeHost(), f.passiveHost(), witnessHost) }},
	{name: "servers apart while the active one leads", inject: func(f *faultySite) {
		heal := f.cutLink(f.activeHost(), f.passiveHost())
		time.Sleep(50 * time.Second) // until the passive copy counts as dead
		heal()
	}},
	{name: "servers apart while the passive one leads", failovers: 1, inject: func(f *faultySite) {
		f.makeLeader(f.passiveHost())
		heal := f.cutLink(f.activeHost(), f.passiveHost())
		f.awaitFailover()
		time.Sleep(workTime)
		heal()
	}},
}

const (
	outlastDetector = 15 * time.Second // well beyond host-failover-after
	workTime        = 4 * time.Second  // long enough for every user to make a change
)

// faultySite is an endurance site with fewer users and default parameters.
type faultySite struct{ *endurance }

func injectFaults(t *testing.T, release string) {
	t.Setenv("DEBIAN_RELEASE", release)
	packages := runOnHosts(t, 3, "this")
	if packages == "" {
		return
	}

	f := &faultySite{&endurance{site: newSite(t), users: newUsers(t)}}
	f.users.all = f.users.all[usersWithClients-1:][:3] // the first of these runs mail clients
	f.users.messageEvery, f.users.changeEvery = 3*time.Second, 3*time.Second
	f.install(packages + "/this")
	f.users.createFolders()

	for _, fault := range hostFaults {
		f.step(fault.name, func() { f.survive(fault) })
	}
}

// survive injects a fault while the users work, and then counts the failovers
// and audits both servers.
func (f *faultySite) survive(fault hostFault) {
	f.users.t = f.t
	f.makeLeader(f.activeHost())
	before := f.awaitFastFailover()

	stopWork := runInBackground(f.t, f.users.work)
	defer stopWork()
	time.Sleep(workTime)
	fault.inject(f)
	time.Sleep(workTime)
	stopWork()

	f.awaitHealthy()
	if n := int(f.awaitFastFailover() - before); n != fault.failovers {
		f.t.Errorf("%d failovers, want %d:\n%s", n, fault.failovers, f.typeCommand(witnessHost, "mailraft database history DB1"))
	}

	f.awaitEmptyQueues()
	f.settle()
	f.users.auditEverything()
	f.compareServers()

	accepted, changes := f.users.count()
	f.t.Logf("the audit covered %d accepted messages and %d changes", accepted, changes)
}

func (f *faultySite) activeHost() string  { return servers[f.active].host }
func (f *faultySite) passiveHost() string { return servers[1-f.active].host }

// awaitFastFailover waits until losing the active host would trigger a failover
// within seconds. It updates f.active and returns the activation number.
func (f *faultySite) awaitFastFailover() uint64 {
	d := f.awaitStatus("two healthy copies in sync", func(st api.Status) bool {
		d := st.Databases[0]
		return d.SlowFailover == "" && d.Copies[0].IsHealthy() && d.Copies[1].IsHealthy()
	}).Databases[0]

	if d.Active != servers[f.active].copy {
		f.active = 1 - f.active
	}
	return d.Activation
}

func (f *faultySite) awaitFailover() {
	f.awaitStatus("a failover", func(st api.Status) bool { return st.Databases[0].Active != servers[f.active].copy })
	f.active = 1 - f.active
}

// suspendActive runs the debian-hosts command "freeze" or "pause" on the active server.
func (f *faultySite) suspendActive(command string, seconds int) {
	debianHosts(f.t, "", command, f.activeHost(), fmt.Sprint(seconds))
}

func (f *faultySite) partition(server string, others ...string) {
	heal := f.cutLink(server, others...)
	time.Sleep(outlastDetector + workTime)
	heal()
}

// cutNetwork disconnects all hosts. The active server goes first and returns
// last, which makes it look as much like a dead host as possible.
func (f *faultySite) cutNetwork() {
	for _, host := range []string{f.activeHost(), f.passiveHost(), witnessHost} {
		debianHosts(f.t, "", "cut", host)
	}
	time.Sleep(outlastDetector)
	for _, host := range []string{witnessHost, f.passiveHost(), f.activeHost()} {
		debianHosts(f.t, "", "heal", host)
	}
}

// reinstallPackages replaces and restarts the services, as an update would.
func (f *faultySite) reinstallPackages() {
	f.typeCommand(f.activeHost(), "DEBIAN_FRONTEND=noninteractive apt-get install --reinstall dovecot-core haproxy postfix")
	for _, host := range allHosts {
		f.typeCommand(host, installPackage)
	}
	for _, host := range allHosts {
		f.await("the member has restarted", host, `! ls -l /proc/[0-9]*/exe 2>/dev/null | grep 'mailraft.*deleted'`)
	}
}

// cutPowerTenTimes causes ten failovers in a row. Between them, it only waits
// until the other server can take over, not for resubmissions to finish.
func (f *faultySite) cutPowerTenTimes() {
	for range 10 {
		f.awaitFastFailover()
		f.site.cutPower(f.activeHost())
		f.awaitFailover()
		f.awaitLogin(f.activeHost())
		debianHosts(f.t, "", "start", f.passiveHost())
	}
}
