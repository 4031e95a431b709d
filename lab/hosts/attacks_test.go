//go:build e2e

package hosts

import (
	"fmt"
	"net"
	"os"
	"os/exec"
	"strings"
	"time"
)

// A webmail vulnerability lets an attacker run code as www-data. These steps of
// the site test check that mailraft gives that user no extra privileges. They
// start and end with host1 active.

const (
	// internalPorts should only be reachable by authorized services. 925 and
	// 8124 listen on loopback.
	internalPorts = "24 925 2525 8124 12345 12346 10110 10143 10993 10995 14190 20143 20993"
	asWebmail     = "setpriv --reuid www-data --regid www-data --clear-groups "
)

func (s *site) attackAsWebmail() {
	began := time.Now()
	s.scanAsWebmail("host1")
	s.scanAsWebmail("host2")
	s.scanFromContainer()
	s.spoofClientAddress()
	s.keepSessionOverFlush()
	s.tryBlockingSelfTest()
	s.hijackPorts()
	s.scanAsMonitoring()
	s.t.Logf("the attacks took %.0f seconds", time.Since(began).Seconds())
}

// runScript runs a bash script on host and returns its output.
func (s *site) runScript(host, script string) string {
	s.t.Helper()
	return strings.TrimSpace(debianHosts(s.t, "", "run", host, "--", "bash", "-c", script))
}

// scanPorts returns a command that prints which internal ports accept
// connections on the given addresses.
func scanPorts(addresses string) string {
	return `bash -c 'for address in ` + addresses + `; do for port in ` + internalPorts + `; do
		(exec 3<>/dev/tcp/$address/$port) 2>/dev/null && echo -n "$address:$port "; done; done; true'`
}

// scanAsWebmail checks that www-data can't reach any internal port. That
// includes ports on a secondary address of the other server, which this host's
// firewall rules don't know about.
func (s *site) scanAsWebmail(host string) {
	other := map[string]string{"host1": "host2", "host2": "host1"}[host]
	s.runScript(other, "ip address add 192.0.2.99/24 dev host0")
	s.runScript(host, "ip neighbour flush to 192.0.2.99")

	addresses := "127.0.0.1 127.0.0.2 ::1 ::ffff:127.0.0.1 192.0.2.11 192.0.2.12 192.0.2.99 2001:db8::11 2001:db8::12"
	if open := s.runScript(host, asWebmail+scanPorts(addresses)); open != "" {
		s.t.Errorf("www-data on %s can reach %s", host, open)
	}

	s.runScript(host, asWebmail+"curl -sSf -o /dev/null http://127.0.0.1:8125/metrics") // as local monitoring would
	s.runScript(other, "ip address delete 192.0.2.99/24 dev host0")
}

// scanFromContainer simulates a containerized webmail, whose connections are
// masqueraded as coming from its host.
func (s *site) scanFromContainer() {
	open := s.runScript("host1", `set -e
		ip netns add box
		ip link add box type veth peer box netns box
		ip address add 198.51.100.1/24 dev box && ip link set box up
		ip -n box address add 198.51.100.2/24 dev box && ip -n box link set box up && ip -n box route add default via 198.51.100.1
		sysctl -qw net.ipv4.ip_forward=1
		nft 'table ip box { chain nat { type nat hook postrouting priority 100; ip saddr 198.51.100.2 masquerade; }; }'
		nsenter --net=/run/netns/box curl -ksSf -o /dev/null -X CAPABILITY imaps://192.0.2.12/
		nsenter --net=/run/netns/box `+scanPorts("192.0.2.11 192.0.2.12")+`
		nft delete table ip box && ip netns delete box`)
	if open != "" {
		s.t.Errorf("a container can reach %s", open)
	}
}

// spoofClientAddress sends the IMAP ID command that trusted proxies use to
// forward a client's address. Dovecot must ignore the address but still allow
// the login without TLS.
func (s *site) spoofClientAddress() {
	const commands = `a ID ("x-originating-ip" "203.0.113.8")\r\nb LOGIN carl@example.org secret\r\nc LOGOUT\r\n`
	for _, host := range s.mailboxHosts() {
		replies := s.runScript(host, asWebmail+`bash -c 'exec 3<>/dev/tcp/127.0.0.1/143; printf "$0" >&3; cat <&3' '`+commands+`'`)
		if !strings.Contains(replies, "b OK") {
			s.t.Errorf("the webmail on %s cannot log in:\n%s", host, replies)
		}
	}

	if strings.Contains(s.readLog("host1", "dovecot"), "rip=203.0.113.8") {
		s.t.Error("Dovecot trusted the address that www-data supplied")
	}
}

// keepSessionOverFlush opens an LMTP session while the firewall rules are
// flushed, and checks that it's unusable once they're restored.
func (s *site) keepSessionOverFlush() {
	reply := s.runScript("host1", `
		coproc `+asWebmail+`bash -c 'read; exec 3<>/dev/tcp/127.0.0.1/24; head -n 1 <&3; read; echo NOOP >&3; head -n 1 <&3' 2>/dev/null
		exec 4<&${COPROC[0]} 5>&${COPROC[1]}
		nft flush ruleset && echo >&5 && head -n 1 <&4
		systemctl restart nftables mailraft-firewall && echo >&5 && cat <&4`)
	if !strings.HasPrefix(reply, "220 ") || strings.Contains(reply, "\n250 ") {
		s.t.Errorf("www-data got these LMTP replies, want only the greeting:\n%s", reply)
	}
}

// tryBlockingSelfTest locks every Dovecot data file that www-data can open, and
// checks that the self-test at the end of "dovecot setup" still passes.
func (s *site) tryBlockingSelfTest() {
	_, err := tryDebianHosts("", "run", "host2", "--", "bash", "-c", `
		coproc `+asWebmail+`bash -c 'for path in /var/lib/dovecot{,/*} /run/dovecot{,/*}; do
			[ -r $path -a ! -S $path -a ! -p $path ] && exec {file}<$path && flock --wait 10 $file; done; echo; read'
		read <&${COPROC[0]} && mailraft dovecot setup && echo >&${COPROC[1]}`)
	if err != nil {
		s.t.Errorf("www-data blocked the self-test: %v", err)
	}
}

// hijackPorts has www-data listen on the passive server's ports while its
// services are stopped, as they are during an upgrade. It must not receive any
// connections.
func (s *site) hijackPorts() {
	thief, err := os.ReadFile("testdata/thief.pl")
	if err != nil {
		s.t.Fatal(err)
	}
	s.writeFile("host2", "/tmp/thief.pl", string(thief))

	// Root connects twice, because only the second connection finds the backlog
	// full. Postfix must use the other member.
	ports := strings.TrimPrefix(internalPorts, "24 925 ") + " 4190 8125"
	taken := s.runScript("host2", `
		systemctl stop mailraft-host mailraft-haproxy dovecot mailraft
		coproc `+asWebmail+`perl /tmp/thief.pl `+ports+`
		exec 4<&${COPROC[0]} 5>&${COPROC[1]}
		read ready <&4 && [ $ready = ready ] || exit
		for port in `+ports+` `+ports+`; do timeout 2 bash -c "exec 3<>/dev/tcp/127.0.0.1/$port" & done
		echo Subject: code-4711 | sendmail anna@example.org
		timeout 60 sh -c 'until sleep 1 && postqueue -p | grep -q "is empty"; do true; done'
		echo >&5 && sort -u <&4 | xargs
		systemctl start mailraft dovecot mailraft-haproxy mailraft-host`)
	if taken != "" {
		s.t.Errorf("www-data received connections on ports %s", taken)
	}

	s.awaitDelivery()
	if s.runScript("host1", "doveadm search -u anna@example.org mailbox INBOX subject code-4711") == "" {
		s.t.Error("the message that was sent while www-data held the member's port is missing")
	}
}

func (s *site) scanAsMonitoring() {
	const monitoring = "192.0.2.50"
	s.typeCommand("host1", "mailraft host firewall --allow "+monitoring)
	s.typeCommand("client", "ip address add "+monitoring+"/24 dev hosts")

	dialer := net.Dialer{Timeout: 5 * time.Second, LocalAddr: &net.TCPAddr{IP: net.ParseIP(monitoring)}}
	var open []string
	for port := range strings.FieldsSeq(internalPorts + " 8125") {
		if c, err := dialer.Dial("tcp", "192.0.2.11:"+port); err == nil {
			c.Close()
			open = append(open, port)
		}
	}
	if got := strings.Join(open, " "); got != "8125" {
		s.t.Errorf("the monitoring host can reach ports %q, want only 8125", got)
	}

	s.typeCommand("client", "ip address delete "+monitoring+"/24 dev hosts")
}

// checkFirewallKeepsConnectivity checks that the firewall doesn't block
// anything that worked before, whether it's mail delivery or one of the site's
// own listeners.
func (s *site) checkFirewallKeepsConnectivity() {
	// With this setting, a listener's SYN-ACKs have no owner.
	out := s.typeCommand("host2", `systemctl stop mailraft-host && mv /etc/mailraft/firewall.nft /root && nft flush ruleset &&
		sysctl -qw net.ipv4.tcp_syncookies=2 && ! mailraft host firewall && ! nft list table inet mailraft &&
		sysctl -qw net.ipv4.tcp_syncookies=1`)
	if !strings.Contains(out, "from port 2525") {
		s.t.Error("the command doesn't mention the path that it would block")
	}

	const listener = "service lmtp {\n inet_listener own {\n port = 24\n address = localhost\n }\n}\n"
	s.writeFile("host2", "/etc/dovecot/conf.d/99-own.conf", listener)
	s.typeCommand("host2", "mailraft host firewall")
	if open := s.runScript("host2", asWebmail+scanPorts("127.0.0.1 192.0.2.11 192.0.2.12")); open != "127.0.0.1:24" {
		s.t.Errorf("a client of the site's own listener can reach %q, want only that listener", open)
	}
	s.typeCommand("host2", "rm /etc/dovecot/conf.d/99-own.conf && mailraft host firewall && systemctl start mailraft-host")
}

// jail is a fail2ban configuration that bans on all ports and doesn't exempt
// the server's own addresses.
const jail = `[DEFAULT]
backend = systemd
banaction = nftables-allports
ignoreself = false
maxretry = 2
[sshd]
enabled = false
[dovecot]
enabled = true
`

// guessThroughOtherServer checks that fail2ban on the active server bans a
// client that guesses passwords via the passive one.
func (s *site) guessThroughOtherServer() {
	s.installPackages("host1", "fail2ban", "python3-systemd")
	s.writeFile("host1", "/etc/fail2ban/jail.d/mail.local", jail)
	s.typeCommand("host1", "systemctl restart fail2ban && until fail2ban-client status dovecot; do sleep 1; done")

	const ipv4, ipv6 = "192.0.2.12", "[2001:db8::12]"
	for _, address := range []string{ipv4, ipv6} {
		s.awaitClosed(address, "anna@example.org:wrong")
	}
	s.typeCommand("host1", "fail2ban-client unban 192.0.2.1")
	s.awaitLogin(ipv4)
	s.awaitClosed(ipv6, "anna@example.org:secret")

	// Webmail users mistype their passwords too.
	for _, address := range []string{"127.0.0.1", "192.0.2.12"} {
		s.typeCommand("host2", "for try in 1 2; do curl -s --user anna@example.org:wrong imap://"+address+"/ & done; wait")
	}
	for _, address := range []string{"127.0.0.1", "192.0.2.12"} {
		retry(s.t, func() error {
			_, err := tryDebianHosts("", "run", "host1", "--", "grep", "-F", "Unban "+address, "/var/log/fail2ban.log")
			return err
		})
	}
	retry(s.t, func() error {
		_, err := tryDebianHosts("", "run", "host2", "--", "curl", "-sSf", "--user", "anna@example.org:secret", "imap://192.0.2.12/")
		return err
	})

	// A failed server can't report that its bans have expired.
	s.awaitClosed(ipv6, "anna@example.org:secret")
	s.typeCommand("host1", "systemctl stop mailraft-host && systemctl disable --now fail2ban")
	s.awaitLogin(ipv6)
	s.typeCommand("host1", "systemctl start mailraft-host")
	s.awaitHealthy()
}

// awaitClosed keeps trying to log in until connections to address fail.
func (s *site) awaitClosed(address, login string) {
	s.t.Helper()
	const cannotConnect = 7 // see curl(1)
	retry(s.t, func() error {
		curl := exec.Command("curl", "-ksS", "--user", login, "imaps://"+address+"/")
		if out, _ := curl.CombinedOutput(); curl.ProcessState.ExitCode() != cannotConnect {
			return fmt.Errorf("the client can still reach %s: %s", address, out)
		}
		return nil
	})
}
