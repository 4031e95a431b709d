package install

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"mailraft/admin/api"
	"mailraft/internal/files"
	"mailraft/internal/program"
	"mailraft/internal/system"
	"mailraft/mailhost/hostconfig"
	"mailraft/mailhost/postfix"
	"mailraft/mailhost/sshlink"
	"mailraft/member/config"
)

// This file generates the nftables rules that protect the internal ports, such
// as LMTP, the member's SMTP port and Dovecot's moved ports. These services
// trust their clients, and their clients trust whatever is listening. The
// rules, in files/firewall.nft, therefore restrict both hosts and local users,
// such as a compromised webmail account:
//
//   - Only the two servers may connect to an internal port, except on addresses
//     where the admin's own Dovecot settings listen. Each server also filters
//     its local users' connections to the other, which sees only an IP address.
//   - Only a port's owner may listen on it.
//   - The member's HTTP port isn't an internal port. It's also open to all
//     local users, the witness and any monitoring hosts.

const (
	rootUID      = 0
	probeTimeout = 15 * time.Second
)

// ruleset is an nftables table of ours, and the file that defines it.
type ruleset struct{ file, table string }

var pairRules = ruleset{file: hostconfig.FirewallFile, table: "mailraft"}

// firewall holds the data that the files/firewall.nft template reads from h.Firewall.
type firewall struct {
	hostconfig.Addresses
	Monitors []string // monitoring hosts and networks that may use the member's HTTP port
	// MemberUID is the only user that may listen on the member's HTTP port.
	MemberUID int
	// Inner lists the internal ports to protect.
	Inner []internalPort
}

// internalPort describes who may use an internal port. Users are identified by
// uid, because a directory service may not be available early in boot.
type internalPort struct {
	Number    int
	Owner     int      // uid of the listener
	Clients   []int    // uids allowed to connect, besides root
	OpenAddrs []string // addresses left open because the admin's own Dovecot settings listen there
	// carriesMail is set if deliveries use the port, in which case applyRules
	// tests that the new rules don't block it.
	carriesMail bool
}

// serviceUIDs holds the uids that the services on this host run as. A service
// that isn't installed gets rootUID.
type serviceUIDs struct{ member, postfix, haproxy int }

// checkFirewall runs the preflight checks for configureFirewall. It changes
// nothing and doesn't need a running member.
func (h *host) checkFirewall() error {
	_, err := h.lookupServiceUIDs()
	if _, pathErr := system.LookPath("nft"); pathErr != nil {
		return errors.Join(err, fmt.Errorf("%w; on Debian, run: apt install nftables", pathErr))
	}
	return err
}

// lookupServiceUIDs returns the uids of the member, Postfix and HAProxy. The
// error lists every configured user that doesn't exist.
func (h *host) lookupServiceUIDs() (users serviceUIDs, err error) {
	lookupUID := func(name string) int {
		found, lookupErr := system.LookupUser(cmp.Or(strings.TrimSpace(name), "root"))
		if lookupErr != nil {
			err = errors.Join(err, fmt.Errorf("cannot look up a user for the firewall rules: %w; create it with: useradd --system %s",
				lookupErr, strings.TrimSpace(name)))
			return rootUID
		}
		uid, _ := strconv.Atoi(found.Uid) // always numeric on Linux
		return uid
	}

	// A service can still be running when its query fails, and rules that
	// assumed root would lock it out.
	memberUser, memberErr := program.Run(h.ctx, "" /* input */, "systemctl", "show", "--property=User", "--value", config.ServiceName)
	if memberErr != nil {
		return users, fmt.Errorf("cannot find the member's user for the firewall rules: %w", memberErr)
	}
	postfixUser, postfixErr := program.Run(h.ctx, "" /* input */, "postconf", "-xh", "mail_owner")
	if postfixErr != nil && !errors.Is(postfixErr, exec.ErrNotFound) && h.isBehindPostfix() {
		// postconf's error may quote a password, and the watchdog reports ours.
		return users, errors.New(`cannot find Postfix's user for the firewall rules; run "postconf mail_owner" to see why`)
	}

	users.member, users.postfix = lookupUID(memberUser), lookupUID(postfixUser)
	if _, pathErr := system.LookPath("haproxy"); pathErr == nil {
		users.haproxy = lookupUID("haproxy") // set in files/haproxy.cfg
	}
	return users, err
}

// configureFirewall installs and enables the rules that let only the expected
// services listen on or connect to the internal ports.
func (h *host) configureFirewall() error {
	if err := h.checkFirewall(); err != nil {
		return err
	}

	// The addresses come from the cluster's members and from h.saved.Servers,
	// so at least one of those must be complete.
	if len(h.status.Members) < 3 && len(h.saved.Servers) == 0 {
		return errors.New("the other server and the witness must join first, because the firewall needs their addresses")
	}

	if len(h.Allow) > 0 {
		h.saved.AllowedMonitors = h.Allow
	}
	// Save the content filter's users, which collectInternalPorts allows to
	// connect to the member.
	h.recordFilterUsers()
	h.Firewall = firewall{Monitors: h.saved.AllowedMonitors}
	if err := runSteps(h.resolveHosts, h.collectInternalPorts, h.applyRules); err != nil {
		return err
	}

	h.saved.Addresses = h.Firewall.Addresses
	// The rules are already loaded. The service loads them again at boot.
	return errors.Join(h.save(), h.runSystemctl("enable", firewallService), h.runSystemctl("reload-or-restart", firewallService))
}

// resolveHosts fills in the addresses in h.Firewall.
func (h *host) resolveHosts() error {
	var servers, witnesses []string
	for _, s := range h.saved.Servers { // includes a server that hasn't joined yet
		servers = append(servers, s.Addr)
	}
	for _, m := range h.status.Members {
		if m.State == api.MemberRetired { // neither the firewall nor HAProxy may trust a former server or witness
			continue
		}

		addrs, err := net.DefaultResolver.LookupHost(h.ctx, hostOf(m.Address))
		if err != nil {
			return fmt.Errorf("cannot resolve the address of %s: %w", m.Name, err)
		}
		switch {
		case m.Witness:
			witnesses = append(witnesses, addrs...)
		case h.mayBeReplaced(m):
			servers = append(servers, h.keepAdmitted(m, addrs)...)
		default:
			servers = append(servers, addrs...)
		}
	}

	all := slices.Concat(servers, witnesses)
	h.Firewall.MailHosts = slices.Compact(slices.Sorted(slices.Values(servers)))
	h.Firewall.Hosts = slices.Compact(slices.Sorted(slices.Values(all)))

	local, err := system.InterfaceAddrs()
	for _, network := range local {
		if addr, _, _ := strings.Cut(network.String(), "/"); slices.Contains(all, addr) {
			h.Firewall.OwnAddresses = append(h.Firewall.OwnAddresses, addr)
		}
	}
	return err
}

// keepAdmitted returns the addresses of m that the previous run allowed, or
// that belong to a saved server. It tells the admin about the others.
func (h *host) keepAdmitted(m api.MemberInfo, addrs []string) (admitted []string) {
	for _, addr := range addrs {
		isSaved := slices.ContainsFunc(h.saved.Servers, func(s hostconfig.Server) bool { return s.Addr == addr })
		if isSaved || slices.Contains(h.saved.MailHosts, addr) {
			admitted = append(admitted, addr)
			continue
		}
		h.printf("Note: %s (%s) has no access to the internal ports because it may have been replaced.\n"+
			"If it is new, rerun this command once it and both servers are up. If it has moved, run \"mailraft host connect\".\n",
			m.Name, addr)
	}
	return admitted
}

// mayBeReplaced reports whether m could be a server that "host replace" has
// locked out. Such a member isn't retired until its replacement joins. It could
// be any server that's down or that no member has heard from. While a saved
// server has no member, it could even be a running one, because the old machine
// may have booted again.
//
// That only happens in a pair with a witness, after an earlier run has saved
// the servers and their permitted addresses (h.saved.MailHosts).
func (h *host) mayBeReplaced(m api.MemberInfo) bool {
	hasWitness := slices.ContainsFunc(h.status.Members, func(other api.MemberInfo) bool { return other.Witness })
	if !hasWitness || len(h.saved.Servers) == 0 || len(h.saved.MailHosts) == 0 {
		return false
	}
	return !m.IsRunning() || m.Reachability != api.Reachable || slices.ContainsFunc(h.saved.Servers, h.lacksMember)
}

// lacksMember reports whether the cluster has no current member at the address
// of s, either because s hasn't joined yet or because its member has moved.
func (h *host) lacksMember(s hostconfig.Server) bool {
	return !slices.ContainsFunc(h.status.Members, func(m api.MemberInfo) bool {
		return m.State != api.MemberRetired && hostOf(m.Address) == s.Addr
	})
}

// collectInternalPorts adds the internal ports and their permitted users to
// h.Firewall. Dovecot, Postfix and HAProxy bind their ports as root, so those
// entries leave Owner zero.
func (h *host) collectInternalPorts() error {
	users, err := h.lookupServiceUIDs()
	if err != nil {
		return err
	}
	member, haproxy := []int{users.member}, []int{users.haproxy}

	doveadmPort := sshlink.Port{Number: cmp.Or(h.dovecot.DoveadmPort, defaultDoveadmPort)}
	ports := []internalPort{
		{Number: h.dovecot.LMTPPort, Clients: member, carriesMail: true},
		{Number: doveadmPort.Number},       // Dovecot's doveadm server; root only
		{Number: doveadmPort.LinkNumber()}, // the SSH link between the servers; root only
		// HAProxy's own listener, which relays its health checks to a member.
		{Number: proxyCheckPort, Clients: haproxy},
	}
	if h.isBehindPostfix() {
		number, _ := strconv.Atoi(h.SMTPPort) // the member's port, which it has already validated
		senders := []int{users.postfix}
		if h.saved.HasFilter {
			senders = append(senders, h.saved.FilterUsers...)
		}
		ports = append(ports,
			internalPort{Number: number, Owner: users.member, Clients: senders, carriesMail: true},
			internalPort{Number: postfix.BouncePort, Clients: member}) // Postfix's listener for the member's DSNs
	}
	for _, p := range h.Ports {
		ports = append(ports, internalPort{Number: p.Moved(), Clients: haproxy})
		// Only IMAP has a direct port.
		if p.Direct() != 0 {
			ports = append(ports, internalPort{Number: p.Direct(), Clients: member})
		}
	}

	// Add any LMTP listeners of the site's that only our settings enable.
	opened, _ := h.dovecot.ListOpenPorts("*" /* listen */)
	for _, number := range opened {
		if !slices.ContainsFunc(ports, func(p internalPort) bool { return p.Number == number }) {
			ports = append(ports, internalPort{Number: number})
		}
	}

	for i, p := range ports {
		if ports[i].OpenAddrs, err = h.dovecot.SiteListenNetworks(h.ctx, p.Number); err != nil {
			return err
		}
		if at := strings.Join(ports[i].OpenAddrs, " and "); at != "" {
			h.printf("Note: port %d remains open on %s because your own Dovecot configuration listens there.\n", p.Number, at)
		}
	}
	h.Firewall.MemberUID, h.Firewall.Inner = users.member, ports
	return nil
}

// applyRules renders and loads the pair's rules.
func (h *host) applyRules() error { return h.loadRules(pairRules, h.render(pairRules.file)) }

// loadRules writes text to r's file if "nft --check" accepts it, and loads it.
// If the rules fail to load or block a mail path that worked before, it
// restores the previous ones.
func (h *host) loadRules(r ruleset, text string) error {
	old, _ := system.ReadFile(r.file) // doesn't exist on the first run
	if err := h.writeChecked(r.file, text, "nft", "--check", "-f"); err != nil || h.IsDryRun {
		return err
	}

	// Test the paths before and after, because some systems break the rules'
	// assumptions. For example, we drop SYN-ACKs that don't come from the
	// port's owner. SYN cookies have no owner, so tcp_syncookies=2 (always use
	// cookies) blocks every path.
	working := slices.DeleteFunc(h.listMailPaths(), func(p mailPath) bool { return !p.works(h.ctx) })
	err := h.runProgram("nft", "-f", r.file)
	for _, p := range working {
		if !p.works(h.ctx) {
			err = errors.Join(err, fmt.Errorf("firewall not changed: the new rules would block UID %d from port %d; check that the "+
				`right process is listening on it ("ss -ltnp") and that net.ipv4.tcp_syncookies is not 2`, p.uid, p.port))
		}
	}

	if err != nil {
		return errors.Join(err, h.restoreRules(r, old))
	}
	return nil
}

// restoreRules writes and loads old, the former contents of r's file. If old is
// empty, it removes the file and the table. A dry run only notes a removal.
func (h *host) restoreRules(r ruleset, old []byte) error {
	switch {
	case len(old) == 0 && isMissing(r.file):
		return nil
	case h.IsDryRun:
		h.noteChange(len(old) == 0)
		return nil
	case len(old) == 0:
		return errors.Join(os.Remove(system.Path(r.file)), h.unloadRules(r))
	}
	return errors.Join(files.WriteFile(system.Path(r.file), old), h.runProgram("nft", "-f", r.file))
}

// unloadRules deletes r's table. It declares the table first, so that it also
// succeeds if there is none.
func (h *host) unloadRules(r ruleset) error {
	return h.runProgram("nft", fmt.Sprintf("table inet %s; delete table inet %[1]s", r.table))
}

// mailPath is a connection that a system user must be able to open.
type mailPath struct {
	uid, port int
	addr      string
	// greetingCodes, such as "220|421", also requires the server to send a
	// greeting with one of those reply codes. Postfix accepts connections even
	// for a service that can't start.
	greetingCodes string
}

// listMailPaths returns a mailPath for each permitted client of each port that
// carries mail.
func (h *host) listMailPaths() (paths []mailPath) {
	// Connect to this host's address in the cluster. Behind NAT, no local
	// interface has that address, so use loopback instead.
	addr := cmp.Or(cmp.Or(h.Firewall.OwnAddresses...), "127.0.0.1")
	for _, p := range h.Firewall.Inner {
		for _, uid := range p.Clients {
			if p.carriesMail {
				paths = append(paths, mailPath{uid: uid, port: p.Number, addr: addr})
			}
		}
	}
	return paths
}

// works reports whether p.uid can connect to the port. It runs bash as that
// user and opens the connection through /dev/tcp, because all threads in this
// process share the same uid.
func (p mailPath) works(ctx context.Context) bool {
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()

	script := `exec 3<>"/dev/tcp/$0/$1"`
	if p.greetingCodes != "" {
		script += " && read -r <&3 && echo QUIT >&3 && [[ $REPLY =~ ^(" + p.greetingCodes + ") ]]"
	}
	cmd := exec.CommandContext(ctx, "bash", "-c", script, p.addr, strconv.Itoa(p.port))
	cmd.Env, cmd.Dir = []string{}, "/" // that user could attach a debugger, so hide root's environment and terminal
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true, Credential: &syscall.Credential{Uid: uint32(p.uid), Gid: uint32(p.uid)}}
	return system.Run(cmd) == nil
}
