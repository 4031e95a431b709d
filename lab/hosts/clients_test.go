//go:build e2e

package hosts

import (
	"bufio"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"strings"
	"testing"
	"time"

	"mailraft/lab/internal/page"
)

// The addresses that keepalived moves between the servers.
const floatingIPv4, floatingIPv6 = "192.0.2.10", "2001:db8::10"

// These tests take Thunderbird and idle phones through the events that
// docs/pair/clients.md describes.
func TestMailClientsOnDebian12(t *testing.T) { useMailClients(t, "bookworm") }
func TestMailClientsOnDebian13(t *testing.T) { useMailClients(t, "trixie") }

func useMailClients(t *testing.T, release string) {
	t.Setenv("DEBIAN_RELEASE", release)
	packages := runOnHosts(t, 3, "this")
	if packages == "" {
		return
	}

	r := &recipes{site: newSite(t), guide: page.Read(t, "pair/services")}
	r.build()
	copyPackage(t, packages+"/this", allHosts...)
	r.followInstallGuide()

	r.useThunderbird()
	r.shareDualStackAddress()

	restore := r.moveAddressTo("host1") // the passive server
	r.rebootWithIdlePhones("host1")
	restore()

	r.rebootWithIdlePhones("host2")
	r.restartProxyWithoutCapabilities()
}

// useThunderbird checks Thunderbird's view of a mailbox after a switchover, a
// failover and the merge that follows. It leaves host2 active.
func (s *site) useThunderbird() {
	send := func(subject string) {
		retry(s.t, func() error {
			return sendText("host2", "anna@example.org", "Subject: "+subject+"\r\n\r\nbody-of-"+subject+"\r\n")
		})
	}
	s.runBlock("host1", "mailraft database activate DB1 --copy b")
	s.awaitActive("b")
	send("filed")
	send("flagged")

	tb := startThunderbird(s.t, "host2")
	defer tb.stop()
	tb.expect("INBOX: filed, flagged")
	tb.run(`await createFolder("Work"); move("filed", "Work"); flag("flagged")`)
	tb.expect("INBOX: flagged!; Work: filed")
	s.awaitInSync("a")
	tb.run(`mainWindow.downloads = []`)

	// The rename is the last change before the switchover.
	tb.run(`await renameFolder("Work", "Projects")`)
	s.runBlock("host1", "mailraft database activate DB1 --copy a")
	s.awaitActive("a")
	s.typeCommand("host1", "doveadm mailbox list -s -u anna@example.org | grep -x Projects")
	tb.expect("INBOX: flagged!; Projects: filed")

	// Thunderbird sees a message that the passive server doesn't have yet.
	s.awaitInSync("b")
	s.typeCommand("host1", `kill -STOP $(grep -la 'dovecot.[s]ync' /proc/[0-9]*/cmdline | cut -d/ -f3)`)
	send("last")
	tb.expect("INBOX: flagged!, last; Projects: filed")
	s.cutPower("host1")
	s.awaitActive("b")
	send("next")
	tb.expect("INBOX: flagged!, last, next; Projects: filed")

	debianHosts(s.t, "", "start", "host1")
	s.addIPv6("host1")
	s.awaitInSync("a")
	tb.expect("INBOX: flagged!, last, next; Projects: filed")

	if dialogs := tb.run(`return mainWindow.dialogs.join()`); dialogs != "" {
		s.t.Errorf("Thunderbird prompted the user: %s", dialogs)
	}
	if got := tb.run(`return mainWindow.downloads.join()`); strings.Contains(got, "flagged") || !strings.Contains(got, "next") {
		s.t.Errorf("Thunderbird should only download new or moved messages, but downloaded %s", got)
	}
}

// shareDualStackAddress follows the keepalived recipe, and adds an IPv6 address.
func (r *recipes) shareDualStackAddress() {
	r.guide.Replace("eth0", "host0", "10.25.0.13", addressOf("host3"),
		"    track_script {", "    virtual_ipaddress_excluded {\n        "+floatingIPv6+"/128\n    }\n    track_script {")
	for _, host := range r.mailboxHosts() {
		debianHosts(r.t, "", "download", host, "--no-install-recommends", "keepalived")
	}
	r.apply(r.mailboxHosts(), r.guide.Section(addressRecipe)...)
}

// rebootWithIdlePhones reboots the server that holds the floating addresses. A
// phone only reconnects if that closes its connection.
func (r *recipes) rebootWithIdlePhones(host string) {
	r.awaitHealthy()
	r.awaitHolder(host)
	phones := map[string]net.Conn{}
	for _, addr := range []string{floatingIPv4, floatingIPv6} {
		retry(r.t, func() (err error) {
			phones[addr], err = startIdling(addr)
			return err
		})
	}

	r.reboot(host)
	r.addIPv6(host)
	for addr, conn := range phones {
		_ = conn.SetDeadline(time.Now().Add(10 * time.Second))
		if _, err := io.Copy(io.Discard, conn); errors.Is(err, os.ErrDeadlineExceeded) {
			r.t.Errorf("the connection to %s is still open after rebooting %s", addr, host)
		}
		conn.Close()
	}
}

// startIdling returns an IMAP connection in IDLE. It disables TCP keepalives,
// which would detect a dead connection on their own.
func startIdling(addr string) (net.Conn, error) {
	dialer := &net.Dialer{Timeout: loginTimeout, KeepAlive: -1}
	conn, err := tls.DialWithDialer(dialer, "tcp", net.JoinHostPort(addr, "993"), &tls.Config{InsecureSkipVerify: true})
	if err != nil {
		return nil, err
	}

	_ = conn.SetDeadline(time.Now().Add(loginTimeout))
	fmt.Fprint(conn, "a LOGIN anna@example.org secret\r\nb SELECT INBOX\r\nc IDLE\r\n")
	for lines := bufio.NewScanner(conn); lines.Scan(); {
		if strings.HasPrefix(lines.Text(), "+") {
			return conn, nil
		}
	}
	conn.Close()
	return nil, fmt.Errorf("cannot enter IDLE on %s", addr)
}

// restartProxyWithoutCapabilities imitates a container that forbids transparent sockets.
func (s *site) restartProxyWithoutCapabilities() {
	const dropIn = "/etc/systemd/system/mailraft-haproxy.service.d/restricted.conf"
	s.writeFile("host1", dropIn, "[Service]\nCapabilityBoundingSet=~CAP_NET_ADMIN CAP_NET_RAW\n")
	s.typeCommand("host1", "systemctl daemon-reload && systemctl restart mailraft-haproxy")
	s.awaitLogin("host1")
	s.awaitLogin("[2001:db8::11]")
}
