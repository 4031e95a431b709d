//go:build e2e

package hosts

import (
	"bytes"
	"encoding/base64"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"regexp"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"mailraft/lab/internal/page"
)

// These tests follow docs/pair/services.md on a single site, then make
// its servers fail.
func TestRecipesOnDebian12(t *testing.T) { followRecipes(t, "bookworm") }
func TestRecipesOnDebian13(t *testing.T) { followRecipes(t, "trixie") }

const (
	tunnelRecipe      = "Encrypt traffic with WireGuard"
	addressRecipe     = "Set up a floating IP with keepalived"
	databaseRecipe    = "Replicate the MariaDB user database"
	redisRecipe       = "Share Rspamd's training data"
	certificateRecipe = "Get TLS certificates with certbot"

	commonName     = "mail.example.org" // resolves to the floating IP
	twoAddressName = "both.example.org" // resolves to both servers
	certificateDir = "/etc/letsencrypt/live/mail"

	keepalivedInterval = 5 * time.Second // keepalived's check interval
)

func followRecipes(t *testing.T, release string) {
	t.Setenv("DEBIAN_RELEASE", release)
	packages := runOnHosts(t, 4, "this")
	if packages == "" {
		return
	}

	r := newRecipes(t)
	r.buildWithMariaDB()
	r.prepareHosts()
	r.buildTunnel()
	r.replicateDatabases()

	copyPackage(t, packages+"/this", allHosts...)
	r.followInstallGuide()

	r.step("keepalived and certbot are set up", func() { r.shareAddress(); r.obtainCertificates() })
	r.step("the network shows no secret", r.sniffNetwork)
	r.step("the address moves under an idle client", r.moveAddressUnderIdleClient)
	r.step("the address follows switchovers", r.followSwitchovers)
	r.step("a stranger claims the address", r.claimAddressAsStranger)
	r.step("a clone boots", r.bootClone)
	r.step("the active server reboots with a late address", r.rebootWithLateAddress)
	r.step("programs stop", r.stopServices)
	r.step("the servers lose each other", r.separateServers)
	r.step("the active server dies", r.loseActiveServer)
	r.step("the replication breaks", r.breakReplication)
	r.step("a server is reverted", r.revertDatabase)
	r.step("the first server is replaced", r.replaceKeyAndDatabase)
	r.step("the witness is replaced", r.replaceWitnessInTunnel) // last, because the old one runs certbot's CA
	r.endReplication()

	r.guide.Section(redisRecipe) // covered by TestRspamdRecipe
	r.guide.CheckComplete("")
}

// recipes is a site that also follows docs/pair/services.md.
type recipes struct {
	*site
	guide *page.Page
}

func newRecipes(t *testing.T) *recipes {
	s := newSite(t)
	s.Replace("192.0.2.1", "10.25.0.1") // the installation uses the tunnel
	return &recipes{site: s, guide: page.Read(t, "pair/services").Replace("eth0", "host0")}
}

// prepareHosts provides the hostnames and packages that real machines would get
// from the Internet.
func (r *recipes) prepareHosts() {
	const common = "192.0.2.10 " + commonName + "\n"
	for _, host := range allHosts {
		debianHosts(r.t, common, "run", host, "--", "tee", "-a", "/etc/hosts")
	}
	for _, host := range r.mailboxHosts() {
		debianHosts(r.t, "", "download", host, "keepalived", "certbot", "nginx")
		r.typeCommand(host, "systemctl disable --now fail2ban") // it would ban the test, which reads certificates without a login
	}

	both := "192.0.2.11 " + twoAddressName + "\n192.0.2.12 " + twoAddressName + "\n"
	debianHosts(r.t, common+both, "run", "client", "--", "tee", "-a", "/etc/hosts")
}

var secondValue = regexp.MustCompile(`= 1 +# 2 on mbx2`)

// adapt rewrites a block written for mbx1 to suit host, as the guide tells the
// reader to.
func adapt(host, block string) string {
	switch host {
	case "host2":
		block = secondValue.ReplaceAllString(block, "= 2")
		return strings.NewReplacer("mbx1", "mbx2", "mbx2", "mbx1", ".11", ".12", ".12", ".11").Replace(block)
	case "host3":
		return strings.NewReplacer("mbx1", "witness", "witness", "mbx1", ".11", ".13", ".13", ".11").Replace(block)
	}
	return block
}

// apply goes through the hosts in turn, writing the blocks that are files and
// running the rest.
func (r *recipes) apply(hosts []string, blocks ...string) {
	r.t.Helper()
	for _, host := range hosts {
		for _, block := range blocks {
			if path, _ := page.FileName(block); path != "" {
				r.writeFile(host, path, adapt(host, block))
			} else {
				r.runBlock(host, adapt(host, block))
			}
		}
	}
}

// awaitCommand reruns a command until it succeeds.
func (r *recipes) awaitCommand(host, command string) {
	r.t.Helper()
	retry(r.t, func() error {
		_, err := tryDebianHosts("", "run", host, "--", "bash", "-c", command)
		return err
	})
}

func (r *recipes) buildTunnel() {
	blocks := r.guide.Section(tunnelRecipe)

	var keys []string
	for host, name := range map[string]string{"host1": "mbx1", "host2": "mbx2", "host3": "witness"} {
		private, public := r.installWireGuard(host)
		keys = append(keys, "PRIVATE_KEY_OF_"+name, private, "PUBLIC_KEY_OF_"+name, public)
	}

	for _, host := range allHosts {
		path, _ := page.FileName(blocks[1])
		r.writeFile(host, path, strings.NewReplacer(keys...).Replace(adapt(host, blocks[1])))
	}
	r.apply(allHosts, blocks[2:]...)

	// A slow tunnel exposes ordering mistakes at boot.
	for _, host := range r.mailboxHosts() {
		r.writeFile(host, "/etc/systemd/system/wg-quick@wg0.service.d/slow.conf", "[Service]\nExecStartPre=sleep 8\n")
		r.typeCommand(host, "systemctl daemon-reload")
	}
}

// installWireGuard returns a new key pair for host.
func (r *recipes) installWireGuard(host string) (private, public string) {
	install, generate, _ := strings.Cut(r.guide.Section(tunnelRecipe)[0], "\n")
	debianHosts(r.t, "", "download", host, "--no-install-recommends", "wireguard-tools", "wireguard-go")
	r.runBlock(host, install+" wireguard-go")
	printed := strings.Fields(r.typeCommand(host, generate))
	return printed[0], printed[1]
}

// replaceWitnessInTunnel replaces the witness with one that has a new key, and
// new addresses both inside and outside the tunnel.
func (r *recipes) replaceWitnessInTunnel() {
	readKey := func(host string) string { return r.runScript(host, "wg show wg0 public-key") }
	oldKey := readKey("host3")
	r.wipeWitness("192.0.2.16")
	r.writeFile("host3", aptSettings, assumeYes)
	private, public := r.installWireGuard("host3")

	blocks := r.guide.Section(tunnelRecipe)
	path, _ := page.FileName(blocks[1])
	fill := strings.NewReplacer(".13", ".16", "PRIVATE_KEY_OF_witness", private,
		"PUBLIC_KEY_OF_mbx1", readKey("host1"), "PUBLIC_KEY_OF_mbx2", readKey("host2"))
	r.writeFile("host3", path, fill.Replace(adapt("host3", blocks[1])))
	r.apply([]string{"host3"}, blocks[2:]...)
	for _, host := range r.mailboxHosts() {
		r.typeCommand(host, `sed -i 's|`+oldKey+`|`+public+`|; s/\.13\b/.16/' `+path+" && systemctl reload wg-quick@wg0")
	}

	r.replaceWitness("10.25.0.13", "10.25.0.16", "--address", "10.25.0.16")
	for _, host := range r.mailboxHosts() {
		r.typeCommand(host, "sed -i s/10.25.0.13/10.25.0.16/ /etc/keepalived/check-quorum")
	}
	r.awaitHolder(r.findServer(true))
	r.awaitReadingAndSending()
}

// sniffNetwork uses the passive server the way a webmail would, and checks that
// neither the password nor the mail shows up in captured packets.
func (r *recipes) sniffNetwork() {
	const password, text, unprotected = "password-of-bert", "text-of-a-letter", "sent-beside-the-tunnel"
	stop := r.capturePackets()

	r.setPassword("host1", password)
	r.awaitPassword("host2", password)
	r.typeCommand("host2", "echo Subject: "+text+" | sendmail bert@example.org")
	r.awaitCommand("host2", "curl -sS --user bert@example.org:"+password+" 'imap://127.0.0.1/INBOX;MAILINDEX=1' | grep "+text)
	r.awaitInSync("b")
	r.typeCommand("host2", "curl -sS -X NOOP smtp://192.0.2.11/"+unprotected)

	packets := stop()
	if !bytes.Contains(packets, []byte(unprotected)) {
		r.t.Error("the capture is missing plaintext that was sent between the servers")
	}
	login := base64.StdEncoding.EncodeToString([]byte("\x00bert@example.org\x00" + password)) // RFC 4616
	for _, secret := range []string{password, login, text, "bert@example.org"} {
		if bytes.Contains(packets, []byte(secret)) {
			r.t.Errorf("%q is readable on the network", secret)
		}
	}

	r.typeCommand("host3", "ip route add default via 192.0.2.1 && systemctl stop wg-quick@wg0 && ! ip route get 10.25.0.11")
	r.typeCommand("host3", "ip route delete default && systemctl start wg-quick@wg0")
}

// capturePackets captures traffic on all bridge ports until stop is called.
func (r *recipes) capturePackets() (stop func() []byte) {
	allProtocols := binary.NativeEndian.Uint16([]byte{0, syscall.ETH_P_ALL})
	fd, err := syscall.Socket(syscall.AF_PACKET, syscall.SOCK_RAW|syscall.SOCK_NONBLOCK|syscall.SOCK_CLOEXEC, int(allProtocols))
	if err != nil {
		r.t.Fatal(err)
	}
	if err := syscall.SetsockoptInt(fd, syscall.SOL_SOCKET, syscall.SO_RCVBUFFORCE, 64<<20); err != nil {
		r.t.Fatal(err)
	}
	socket := os.NewFile(uintptr(fd), "packets")

	var packets []byte
	var wg sync.WaitGroup
	wg.Go(func() {
		packet := make([]byte, 1<<17)
		for n, err := socket.Read(packet); err == nil; n, err = socket.Read(packet) {
			packets = append(packets, packet[:n]...)
		}
	})

	return func() []byte {
		_ = socket.SetReadDeadline(time.Now().Add(time.Second)) // the last packets may be unread
		wg.Wait()
		socket.Close()
		return packets
	}
}

func (r *recipes) shareAddress() {
	r.apply(r.mailboxHosts(), r.guide.Section(addressRecipe)...)
	r.awaitLogin(commonName)
}

// checkHolder returns nil if want is the only server with the floating IP.
func (r *recipes) checkHolder(want string) error {
	var holders []string
	for _, host := range r.mailboxHosts() {
		if strings.Contains(debianHosts(r.t, "", "run", host, "--", "ip", "address"), "192.0.2.10/") {
			holders = append(holders, host)
		}
	}

	if !slices.Equal(holders, []string{want}) {
		return fmt.Errorf("the address is held by %q, want %s", holders, want)
	}
	return nil
}

func (r *recipes) awaitHolder(want string) {
	r.t.Helper()
	retry(r.t, func() error { return r.checkHolder(want) })
}

// awaitReadingAndSending waits until a mail client can log in and send mail via
// commonName.
func (r *recipes) awaitReadingAndSending() {
	r.t.Helper()
	r.awaitLogin(commonName)
	r.awaitCommand("client", "echo Subject: sent | curl -ksS --ssl-reqd --user anna@example.org:secret -T - "+
		"--mail-from anna@example.org --mail-rcpt anna@example.org smtp://mail.example.org:587")
}

// moveAddressTo raises a server's priority until restore is called, so that it
// holds the address even while it's passive. A failed check still outweighs that.
func (r *recipes) moveAddressTo(host string) (restore func()) {
	edit := func(script string) {
		r.typeCommand(host, "sed -i '"+script+"' /etc/keepalived/keepalived.conf && systemctl restart keepalived")
	}

	edit("/virtual_router_id/a priority 130")
	r.awaitHolder(host)
	return func() { edit("/^priority/d") }
}

// followSwitchovers checks that the address follows the active server, and that
// outgoing connections don't use it.
func (r *recipes) followSwitchovers() {
	r.awaitStandby()
	for i, host := range []string{"host2", "host1"} {
		r.runBlock("host1", r.Section("Test a failover")[i])
		r.awaitHolder(host)
		r.awaitReadingAndSending()
		r.typeCommand(host, "ip route get 192.0.2.1 | grep -w 'src "+addressOf(host)+"'")
	}
}

// claimAddressAsStranger sends both servers VRRP advertisements with a higher
// priority than their own, which they must ignore.
func (r *recipes) claimAddressAsStranger() {
	// Version 2, router ID 25, priority 254, one address, no authentication, a
	// one-second interval and the checksum (RFC 3768, section 5.1).
	advertisement := []byte{0x21, 25, 254, 1, 0, 1, 0x1e, 0xd9, 192, 0, 2, 10, 0, 0, 0, 0, 0, 0, 0, 0}

	for range 5 {
		for _, host := range r.mailboxHosts() {
			conn, err := net.Dial("ip4:112", addressOf(host))
			if err != nil {
				r.t.Fatal(err)
			}
			_, err = conn.Write(advertisement)
			if err := errors.Join(err, conn.Close()); err != nil {
				r.t.Fatal(err)
			}
		}

		if err := r.checkHolder("host1"); err != nil {
			r.t.Fatal(err)
		}
	}
	r.awaitCommand("host1", "journalctl -u keepalived | grep 'not a unicast peer'")
}

// moveAddressUnderIdleClient moves the address from the passive server to the
// active one, as happens just after a switchover. A client that was idling on
// the passive server must be disconnected by the next message, and not hang.
func (r *recipes) moveAddressUnderIdleClient() {
	restore := r.moveAddressTo("host2")
	var conn net.Conn
	retry(r.t, func() (err error) {
		conn, err = startIdling(floatingIPv4)
		return err
	})
	defer conn.Close()

	restore()
	r.awaitHolder("host1")
	r.awaitReadingAndSending()

	_ = conn.SetDeadline(time.Now().Add(time.Minute))
	if _, err := io.Copy(io.Discard, conn); errors.Is(err, os.ErrDeadlineExceeded) {
		r.t.Error("the idle client is still connected to the server that gave up the address")
	}
}

func otherServer(host string) string {
	return map[string]string{"host1": "host2", "host2": "host1"}[host]
}

// stopServices stops each of the passive server's services in turn while it
// holds the floating IP.
func (r *recipes) stopServices() {
	restore := r.moveAddressTo("host2")
	for _, unit := range []string{"mailraft-haproxy", "postfix", "mariadb"} {
		r.typeCommand("host2", "systemctl stop "+unit)
		r.awaitHolder("host1")
		r.awaitReadingAndSending()
		r.typeCommand("host2", "systemctl start "+unit+" && doveadm reload")
		r.awaitHolder("host2")
	}
	restore()
	r.awaitHolder("host1")

	// Being able to send outweighs being active.
	r.typeCommand("host1", "systemctl stop postfix")
	r.awaitHolder("host2")
	r.awaitReadingAndSending()

	// Users can still read if neither server can send.
	r.typeCommand("host2", "systemctl stop postfix")
	time.Sleep(4 * keepalivedInterval)
	r.awaitLogin(commonName)
	for _, host := range r.mailboxHosts() {
		r.typeCommand(host, "systemctl start postfix")
	}
}

// separateServers partitions the servers from each other, while both can still
// reach the users and the witness. The passive server is the leader, so it
// becomes active while the other Dovecot keeps running, unaware of the change.
func (r *recipes) separateServers() {
	r.typeCommand("host1", "systemctl restart mailraft") // it hands the leadership over
	r.awaitHealthy()
	r.awaitHolder("host1")

	heal := r.cutLink("host2", "host1")
	r.awaitActive("b")
	r.awaitHolder("host2")
	r.awaitReadingAndSending()

	heal()
	r.awaitHealthy()
	r.runBlock("host1", r.Section("Test a failover")[1])
}

// loseActiveServer powers off the server that's active and holds the floating
// IP, and later the survivor too.
func (r *recipes) loseActiveServer() {
	r.awaitHolder("host1")
	r.awaitReplication()
	r.runSQL("host2", "stop slave") // the dying server's last writes aren't replicated in time
	r.writeAsApplications("host1")
	r.awaitInSync("b")

	r.timeMailClients(func() { r.cutPower("host1") })
	r.awaitReadingAndSending()
	r.renewCertificate("host2")
	r.awaitCertificate("host2", readIMAPCertificate)

	// The survivor must also boot alone.
	debianHosts(r.t, "", "kill", "host2")
	r.boot("host2")
	r.awaitReadingAndSending()
	r.setPassword("host2", "after-the-failover")
	r.writeAsApplications("host2")

	r.boot("host1")
	r.awaitReplication()
	for _, host := range r.mailboxHosts() {
		r.awaitPassword(host, "after-the-failover")
		r.awaitSQL(host, "select group_concat(name order by name) from roundcube.contacts", "host1,host2")
		r.awaitSQL(host, "select group_concat(id order by id) from roundcube.session", "host1,host2")
	}
	r.awaitSQL("host1", "select bytes from mail.quota", "110")
	r.awaitSQL("host2", "select bytes from mail.quota", "10")
}

// boot starts a server. It checks that no service failed because the tunnel's
// address wasn't up yet, and that MariaDB isn't publicly reachable.
func (r *recipes) boot(host string) {
	debianHosts(r.t, "", "start", host)
	r.typeCommand(host, "! journalctl --boot | grep -i 'cannot [a]ssign requested address'")
	r.typeCommand("client", "! (exec 3<>/dev/tcp/"+host+"/3306)")
}

// timeMailClients measures how long mbsync takes to work again after fault, for
// each of the two hostnames. It prints the figures for
// docs/development/measurements.md.
func (r *recipes) timeMailClients(fault func()) {
	// Users are behind a router, so connections to a dead server time out instead
	// of failing with "no route to host".
	mac := strings.TrimSpace(r.typeCommand("host1", "cat /sys/class/net/host0/address"))
	r.typeCommand("client", "ip neighbour replace 192.0.2.11 dev hosts nud permanent lladdr "+mac)
	defer r.typeCommand("client", "ip neighbour delete 192.0.2.11 dev hosts")

	runs := map[string]func() error{commonName: r.setUpMbsync(commonName), twoAddressName: r.setUpMbsync(twoAddressName)}
	for _, run := range runs {
		retry(r.t, run)
	}

	fault()
	began := time.Now()
	var wg sync.WaitGroup
	for name, run := range runs {
		wg.Go(func() {
			for err := run(); err != nil; err = run() {
				if time.Since(began) > 5*time.Minute {
					r.t.Errorf("mbsync does not work with %s: %v", name, err)
					return
				}
				time.Sleep(time.Second)
			}

			back := time.Now()
			err := run()
			r.t.Logf("mbsync worked with %s after %.0f s, and its next run took %.1f s: %v",
				name, back.Sub(began).Seconds(), time.Since(back).Seconds(), err)
		})
	}
	wg.Wait()
}

// setUpMbsync returns a function that syncs Anna's mail once.
func (r *recipes) setUpMbsync(name string) (run func() error) {
	dir := r.t.TempDir()
	trusted := r.readRootCertificate()
	for _, host := range r.mailboxHosts() { // they don't include twoAddressName
		trusted += debianHosts(r.t, "", "run", host, "--", "cat", certificateDir+"/cert.pem")
	}

	settings := fmt.Sprintf(mbsyncSettings, name, "anna@example.org", dir+"/trusted.pem", dir)
	err := errors.Join(os.Mkdir(dir+"/imap", 0o700), os.WriteFile(dir+"/trusted.pem", []byte(trusted), 0o600),
		os.WriteFile(dir+"/settings", []byte(settings), 0o600))
	if err != nil {
		r.t.Fatal(err)
	}

	return func() error {
		if out, err := exec.Command("mbsync", "--config", dir+"/settings", "--all").CombinedOutput(); err != nil {
			return fmt.Errorf("mbsync: %w\n%s", err, out)
		}
		return nil
	}
}
