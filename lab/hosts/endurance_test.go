//go:build e2e

// This file contains an endurance run's faults and the administrator's
// responses to them. The senders, users and mailbox audits are in
// endurance_users_test.go.

package hosts

import (
	"cmp"
	"context"
	"encoding/base64"
	"fmt"
	"os"
	"os/exec"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"mailraft/lab/bench"
)

// TestEndurance runs the site from docs/pair/host-setup.md for a long
// time, while users work and servers fail. No received message may be lost or
// duplicated, and no UID may be reused. "make endurance" runs this test and
// then checks its samples for growing resource usage.
func TestEndurance(t *testing.T) {
	length, err := time.ParseDuration(os.Getenv("ENDURANCETIME"))
	if err != nil {
		t.Skip(`run "make endurance"`)
	}
	// The clients' errors are ignored until the final audit, so check for them now.
	for _, client := range []string{"mbsync", "mpop"} {
		if _, err := exec.LookPath(client); err != nil {
			t.Fatalf(`%v; ".ci/run TestEndurance" installs the mail clients and runs this test`, err)
		}
	}
	packages := runOnHosts(t, 3, "quick")
	if packages == "" {
		return
	}
	e := startEndurance(t, packages+"/quick")
	defer e.saveReport()
	stopSampling := runInBackground(t, e.sampleHosts)
	defer stopSampling()
	stopProfiling := runInBackground(t, func(ctx context.Context) { e.saveHeapProfiles(ctx, length) })
	defer stopProfiling()
	stopWork := runInBackground(t, e.users.work)
	defer stopWork()
	stopTeam := runInBackground(t, e.writeToTeam)
	defer stopTeam()

	// mbx1's processes only restart early in the run, so that leaks in its member
	// and the replication service have time to show.
	events := []func(){
		e.loseServerForGood,
		e.cutPower, e.rebootActive, e.loseFileOfPassiveMailbox,
		e.cutPower, e.corruptContent,
		e.switchOver, e.loseFileOfActiveMailbox,
		e.cutPower, e.corruptState,
		e.killDovecot, e.damageIndexOfPassiveMailbox,
		e.switchOver,
	}
	for i, event := range events {
		time.Sleep(time.Until(e.began.Add(length * time.Duration(i+1) / time.Duration(len(events)+1))))
		event()
		e.settle()
		if missing := e.users.audit(time.Now()); missing != nil {
			t.Errorf("both servers are running, but these changes are missing: %q", missing)
		}
		e.auditTeam()
		t.Logf("event %d finished after %s", i+1, time.Since(e.began).Round(time.Second))
	}
	time.Sleep(time.Until(e.began.Add(length)))
	stopSampling()
	stopWork()
	stopTeam()
	e.report.Time = max(length, e.report.Samples[len(e.report.Samples)-1].At.Truncate(time.Minute))

	e.awaitEmptyQueues()
	e.settle()
	e.users.auditEverything()
	e.auditTeam()
	e.compareServers()
}

// endurance is the site under test. Copy a is on host1 and copy b is on host2.
type endurance struct {
	*site
	users    *users
	team     team
	packages string // package directory
	began    time.Time
	active   int // index into servers
	report   bench.EnduranceRun
}

var servers = [2]struct{ host, name, copy string }{
	{host: "host1", name: "mbx1", copy: "a"},
	{host: "host2", name: "mbx2", copy: "b"},
}

func startEndurance(t *testing.T, packageDir string) *endurance {
	a := &administrator{t: t, hasWitness: true}
	t.Cleanup(a.printLogs)
	e := &endurance{site: &site{mailboxes: &mailboxes{administrator: a, Page: readSitePages(t)}}, users: newUsers(t)}
	e.packages, e.team.accepted = packageDir, map[string]time.Time{}
	e.install(packageDir)
	// Resubmitted mail counts as newly delivered. With a failover in every slack
	// period, no mail would ever leave the Safety Net.
	for _, server := range servers {
		e.typeCommand("host1", "mailraft database copy set DB1 "+server.copy+" --replication-slack 5m")
	}
	// Mail must expire as fast as it arrives.
	e.typeCommand("host1", "mailraft config set safety-net-hold-time=13m message-expiration-timeout=13m tracking-hold-time=13m")
	e.users.createFolders()
	e.injectLastingFaults()
	e.settle()
	e.began = time.Now()
	return e
}

// install builds the site, creates its users and installs mailraft.
func (e *endurance) install(packageDir string) {
	e.build()
	for _, server := range servers {
		e.addUsers(server.host)
		e.users.trust(debianHosts(e.t, "", "run", server.host, "--", "cat", "/etc/dovecot/private/dovecot.pem"))
	}
	copyPackage(e.t, packageDir, allHosts...)
	e.followInstallGuide()
}

func (e *endurance) addUsers(host string) {
	var inserts strings.Builder
	for _, u := range e.users.all {
		fmt.Fprintf(&inserts, "insert into users values ('%s', 'secret', '1G');\n", u.address)
	}
	debianHosts(e.t, inserts.String(), "run", host, "--", "sqlite3", "/etc/mail.db")
	if hasTeam := e.team.accepted != nil; hasTeam {
		e.addTeam(host)
	}
}

func (e *endurance) saveReport() {
	e.report.Users = len(e.users.all)
	e.report.Accepted, e.report.Changes = e.users.count()
	e.report.HasError = e.t.Failed()
	if e.report.Time == 0 {
		e.report.Time = time.Since(e.began)
	}
	if err := e.report.Save("../.."); err != nil {
		e.t.Error(err)
	}
}

// loseServerForGood lets mail pile up in mbx2's Postfix queue, then wipes and
// replaces the server. mbx2 must be passive.
func (e *endurance) loseServerForGood() {
	e.typeCommand("host2", "postconf -e defer_transports=mailraft && postfix reload")
	e.await("mail waits in Postfix", "host2", "test $(postqueue -j | wc -l) -ge 20")

	// Mail from the last five seconds isn't guaranteed to survive.
	e.typeCommand("host2", "postconf -e master_service_disable=inet && postfix reload && sleep 10")
	waiting := strings.TrimSpace(e.typeCommand("host2", "postqueue -j | wc -l"))
	certificate := debianHosts(e.t, "", "run", "host2", "--", "sh", "-c", "tar -chC /etc/dovecot private | base64")
	debianHosts(e.t, "", "wipe", "host2")
	e.await("the member of mbx2 is down", "host1", "mailraft check | grep voters_up=2")

	debianHosts(e.t, "", "start", "host2")
	e.typeCommand("host2", "ip route add blackhole 192.0.2.1") // senders and users must not reach it yet
	e.buildServer("host2")
	debianHosts(e.t, certificate, "run", "host2", "--", "sh", "-c", "base64 -d | tar -xC /etc/dovecot")
	e.addUsers("host2")
	copyPackage(e.t, e.packages, "host2")

	blocks := e.Section("Replace a failed server")
	e.runBlock("host1", strings.ReplaceAll(blocks[0], "192.0.2.14", "192.0.2.12"))
	e.runBlock("host2", blocks[1])
	e.typeCommand("host2", "ip route delete blackhole 192.0.2.1")
	e.await("the new server is seeded", "host1", "mailraft database show DB1 -o json >shown && ! grep '\"unseeded\"' shown")
	e.report.Damages = append(e.report.Damages, "mbx2 was permanently lost with "+waiting+" messages in its Postfix queue")
}

func (e *endurance) cutPower() {
	host := servers[e.active].host
	e.failOver(servers[e.active].name+" loses power", func() { debianHosts(e.t, "", "kill", host) })
	debianHosts(e.t, "", "start", host)
}

// rebootActive reboots the active server. The failing mailbox leaves the other
// server impaired, so users should wait for the reboot rather than be switched
// over.
func (e *endurance) rebootActive() {
	server := servers[e.active]
	move := e.interruptUsers(server.name+" reboots", e.active, func() {
		debianHosts(e.t, "", "stop", server.host)
		debianHosts(e.t, "", "start", server.host)
	})
	if move.Missing > 0 {
		e.t.Errorf("users lost %d changes in a reboot", move.Missing)
	}
}

func (e *endurance) killDovecot() {
	host := servers[e.active].host
	e.failOver("Dovecot is stopped on "+servers[e.active].name, func() {
		e.typeCommand(host, "systemctl kill --signal=KILL dovecot; systemctl stop dovecot")
	})
	e.typeCommand(host, "systemctl start dovecot")
}

func (e *endurance) switchOver() {
	command := fmt.Sprintf("mailraft database activate --force --away-from 192.0.2.%d", 11+e.active) // one mailbox always fails
	defer e.typeCommand("host1", "mailraft database resume-activation DB1 --copy "+servers[e.active].copy)
	if move := e.failOver("Planned switchover", func() { e.typeCommand("host1", command) }); move.Missing > 0 {
		e.t.Errorf("users lost %d changes in a switchover", move.Missing)
	}
}

// failOver calls cause, which should move users to the other server.
func (e *endurance) failOver(name string, cause func()) bench.Move {
	return e.interruptUsers(name, 1-e.active, cause)
}

// interruptUsers calls cause and waits until users can log in on servers[next].
// It records the length of the outage and how many of their changes are
// missing.
func (e *endurance) interruptUsers(name string, next int, cause func()) bench.Move {
	began := time.Now()
	cause()
	caused := time.Now()
	e.active = next
	host := servers[e.active].host
	e.await("the expected copy is active", host, "mailraft database show DB1 -o json | grep '\"active\": *\""+servers[e.active].copy+"\"'")
	e.awaitLogin(host)
	move := bench.Move{At: began.Sub(e.began), Cause: name, Outage: time.Since(began), Recent: e.users.countChanges(began)}
	e.awaitResubmissions(host)
	missing := e.users.audit(caused)
	move.Missing = len(missing)
	e.t.Logf("%+v; all mail was back after %s; missing changes: %q", move, time.Since(began).Round(time.Second), missing)
	e.report.Moves = append(e.report.Moves, move)
	return move
}

func (e *endurance) loseFileOfPassiveMailbox() {
	e.damage("A message file was deleted on the passive server", servers[1-e.active].host, e.removeFile(e.users.all[0]))
}

func (e *endurance) damageIndexOfPassiveMailbox() {
	maildir := "/var/vmail/" + e.users.all[1].address + "/Maildir/"
	e.damage("A mailbox index was deleted on the passive server", servers[1-e.active].host,
		"rm "+maildir+"dovecot.index.log && rm -f "+maildir+"dovecot.index")
}

// loseFileOfActiveMailbox deletes a message file on the active server, then
// recovers the message from the passive server's quarantine.
func (e *endurance) loseFileOfActiveMailbox() {
	u := e.users.all[2]
	e.damage("A message file was deleted on the active server, then recovered", servers[e.active].host, e.removeFile(u))
	e.await("the message is quarantined", "host1", "mailraft dovecot quarantine | grep '^"+u.address+" '")
	e.typeCommand("host1", "mailraft dovecot recover "+u.address)
}

// removeFile returns a command that deletes a message file. It picks a message
// that's on both servers and that the user won't touch.
func (e *endurance) removeFile(u *user) string {
	number := e.users.reserveMessage(u)
	e.awaitInSync(servers[1-e.active].copy)
	return fmt.Sprintf(`rm $(grep -l '^Message-ID: <.*\.%d@' /var/vmail/%s/Maildir/{cur,new}/*)`, number, u.address)
}

// overwriteLargest is a shell function that overwrites 8 KB in the middle of
// the largest of the given files.
const overwriteLargest = `overwrite() {
	file=$(ls -S "$@" | head -1)
	dd if=/dev/urandom of=$file bs=8192 count=1 seek=$(($(stat -c %s $file) / 16384)) conv=notrunc
}; `

func (e *endurance) corruptContent() {
	e.damage("A member's message store was corrupted", "host2", overwriteLargest+"overwrite /var/lib/mailraft/content/*.seg")
}

func (e *endurance) corruptState() {
	e.damage("A member's state database was corrupted", "host2", overwriteLargest+
		"systemctl stop mailraft && overwrite $(find /var/lib/mailraft/state -name '*.sst') && systemctl start --no-block mailraft")
}

func (e *endurance) damage(name, host, command string) {
	e.typeCommand(host, command)
	e.report.Damages = append(e.report.Damages, name)
}

// await reruns a command until it succeeds. It waits longer than retry, because
// a failover resubmits ten minutes of mail.
func (e *endurance) await(what, host, command string) {
	e.t.Helper()
	for deadline := time.Now().Add(8 * time.Minute); ; time.Sleep(time.Second) {
		_, err := tryDebianHosts("", "run", host, "--", "bash", "-c", command)
		if err == nil {
			return
		}
		if time.Now().After(deadline) {
			status, _ := tryDebianHosts("", "run", host, "--", "mailraft", "status")
			e.t.Fatalf("timed out waiting until %s: %v\n%s", what, err, status)
		}
	}
}

func (e *endurance) awaitResubmissions(host string) {
	e.t.Helper()
	e.await("all mail has been resubmitted", host, `open=$(mailraft resubmit list -o id) && test -z "$open"`)
}

// settle waits until the site can survive the next fault.
func (e *endurance) settle() {
	e.t.Helper()
	e.await("all members and copies run", "host1", "mailraft check | grep 'voters_up=3 .* copies_dead=0'")
	e.awaitResubmissions("host1")
	e.awaitInSync(servers[1-e.active].copy)
	out, _ := tryDebianHosts("", "run", "host1", "--", "mailraft", "check") // damaged disks leave warnings
	e.t.Log(out)
}

func (e *endurance) awaitEmptyQueues() {
	for _, server := range servers {
		e.await("Postfix has no mail", server.host, `postqueue -f && test -z "$(postqueue -j)"`)
	}
	e.await("mailraft has no mail", "host1", "mailraft check | grep ' messages=0 '")
}

// compareServers checks that the passive server has the same messages under the same UIDs.
func (e *endurance) compareServers() {
	const list = "set -o pipefail; doveadm -f tab fetch -u 'user*' 'mailbox uid hdr.message-id' all | sort | sha256sum"
	if e.typeCommand("host1", list) != e.typeCommand("host2", list) {
		e.t.Error("the passive server is reported as in sync, but differs from the active one")
	}
}

// sampleHosts records each host's resource usage until ctx is done.
func (e *endurance) sampleHosts(ctx context.Context) {
	script, err := os.ReadFile("testdata/sample.sh")
	if err != nil {
		e.t.Error(err)
		return
	}
	var mu sync.Mutex
	var samplers sync.WaitGroup
	for i, host := range allHosts {
		samplers.Go(func() {
			for range tick(ctx, 15*time.Second) {
				out, err := tryDebianHosts(string(script), "run", host, "--", "bash")
				if err != nil { // the host is off
					continue
				}
				mu.Lock()
				e.report.Samples = append(e.report.Samples, bench.Sample{At: time.Since(e.began), Host: i, Values: parseSample(out)})
				mu.Unlock()
			}
		})
	}
	samplers.Wait()
}

// saveHeapProfiles saves a heap profile of mbx1's member in the middle of each
// quarter of the run. If the leak check fails, compare bin/endurance-2.pprof
// and bin/endurance-4.pprof with "go tool pprof -diff_base".
func (e *endurance) saveHeapProfiles(ctx context.Context, length time.Duration) {
	const fetch = "set -o pipefail; curl -fsS --max-time 20 http://127.0.0.1:8125/debug/pprof/heap | base64"
	for quarter := range time.Duration(4) {
		select {
		case <-time.After(time.Until(e.began.Add(length/8 + quarter*length/4))):
		case <-ctx.Done():
			return
		}

		out, fetchErr := tryDebianHosts("", "run", "host1", "--", "bash", "-c", fetch)
		profile, decodeErr := base64.StdEncoding.DecodeString(out)
		// Write the file regardless, so that an earlier run's can't be mistaken for it.
		writeErr := os.WriteFile(fmt.Sprintf("../../bin/endurance-%d.pprof", quarter+1), profile, 0o644)
		if err := cmp.Or(fetchErr, decodeErr, writeErr); err != nil { // the host may be off
			e.t.Logf("cannot save a heap profile: %v", err)
		}
	}
}

// parseSample extracts the values from the output of testdata/sample.sh,
// skipping any error messages.
func parseSample(text string) map[string]float64 {
	values := map[string]float64{}
	for line := range strings.Lines(text) {
		name, number, _ := strings.Cut(strings.TrimSpace(line), " ")
		if value, err := strconv.ParseFloat(number, 64); err == nil {
			values[name] = value
		}
	}
	return values
}
