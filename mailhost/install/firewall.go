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

// LMTP, the member's SMTP and Dovecot's moved ports trust their clients, and their clients trust whatever answers there. We call
// them inner ports. This file keeps strangers away from them, and also local users, such as that of a hacked webmail.
//
// When HAProxy takes a port such as 993, Dovecot listens on the moved port 10993 for HAProxy, and (IMAP only) on the direct
// port 20993 for the members.
//
// Each server judges its own users, also when they connect to the other server, which sees only an address.

const (
	rootUID     = 0
	pathTimeout = 15 * time.Second
	deleteTable = "table inet mailraft; delete table inet mailraft"
)

// firewall has the values for files/firewall.nft.
type firewall struct {
	hostconfig.Addresses
	Monitors  []string // addresses and networks that may use the HTTP port
	MemberUID int
	Inner     []innerPort
}

// innerPort names system users by their numbers, because a directory of users may not answer early in a boot.
type innerPort struct {
	Number      int
	Owner       int      // the user that opens the port
	Clients     []int    // the users that may connect, besides root
	KeptAt      []string // the site had this port at these addresses before, so it may have clients that we do not know
	carriesMail bool
}

// programUsers has the system users of the programs on this host. A program that is not installed has rootUID.
type programUsers struct{ member, postfix, haproxy int }

// checkFirewall runs the preflight checks of protect. It changes nothing, and needs no member.
func (h *host) checkFirewall() error {
	_, err := h.findProgramUsers()
	if _, missing := system.LookPath("nft"); missing != nil {
		return errors.Join(err, fmt.Errorf("%w; on Debian, run: apt install nftables", missing))
	}
	return err
}

func (h *host) findProgramUsers() (users programUsers, err error) {
	findUID := func(name string) int {
		found, failure := system.LookupUser(cmp.Or(strings.TrimSpace(name), "root"))
		if failure != nil {
			err = errors.Join(err, fmt.Errorf("cannot look up a user for the firewall rules: %w; create it with: useradd --system %s",
				failure, strings.TrimSpace(name)))
			return rootUID
		}
		uid, _ := strconv.Atoi(found.Uid) // it is a number on each system with nftables
		return uid
	}

	// If one of these commands fails, that program cannot run either.
	ofMember, _ := program.Run(h.ctx, "", "systemctl", "show", "--property=User", "--value", config.ServiceName)
	ofPostfix, _ := program.Run(h.ctx, "", "postconf", "-xh", "mail_owner")
	users.member, users.postfix = findUID(ofMember), findUID(ofPostfix)
	if _, missing := system.LookPath("haproxy"); missing == nil {
		users.haproxy = findUID("haproxy") // files/haproxy.cfg names it
	}
	return users, err
}

// protect lets only the proper programs use the inner ports, and answer on them.
func (h *host) protect() error {
	if err := h.checkFirewall(); err != nil {
		return err
	}

	// The addresses come from the three members, or from the two servers that an earlier command has saved. Either source is enough.
	if len(h.status.Members) < 3 && len(h.saved.Servers) == 0 {
		return errors.New("the other server and the witness must join first, because the firewall needs their addresses")
	}

	if len(h.Allow) > 0 {
		h.saved.Allow = h.Allow
	}
	h.findFilterUsers()
	h.Firewall = firewall{Monitors: h.saved.Allow}
	if err := runSteps(h.findHosts, h.findInnerPorts, h.tryRules); err != nil {
		return err
	}

	h.saved.Addresses = h.Firewall.Addresses
	return errors.Join(h.save(), h.runSystemctl("enable", firewallService), h.runSystemctl("reload-or-restart", firewallService))
}

// findHosts finds the addresses of the servers and of the witness.
func (h *host) findHosts() error {
	var servers, witnesses []string
	for _, s := range h.saved.Servers { // a server may not have joined yet
		servers = append(servers, s.Addr)
	}
	for _, m := range h.status.Members {
		if m.Witness && m.State == api.MemberRetired { // HAProxy must not believe a former witness
			continue
		}

		addrs, err := net.DefaultResolver.LookupHost(h.ctx, hostOf(m.Address))
		if err != nil {
			return fmt.Errorf("cannot resolve the address of %s: %w", m.Name, err)
		}
		if m.Witness {
			witnesses = append(witnesses, addrs...)
		} else {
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

// findInnerPorts finds the inner ports with their programs. Dovecot, Postfix and HAProxy open their ports as root.
func (h *host) findInnerPorts() error {
	users, err := h.findProgramUsers()
	if err != nil {
		return err
	}
	member, haproxy := []int{users.member}, []int{users.haproxy}

	pair := sshlink.Port{Number: cmp.Or(h.setup.DoveadmPort, usualDoveadmPort)}
	inner := []innerPort{
		{Number: h.setup.LMTPPort, Clients: member, carriesMail: true},
		{Number: pair.Number},       // Dovecot's doveadm server
		{Number: pair.LinkNumber()}, // the link between the two servers
		{Number: proxyCheckPort, Clients: haproxy},
	}
	if h.isBehindPostfix() {
		number, _ := strconv.Atoi(h.SMTPPort) // the member has checked it
		senders := []int{users.postfix}
		if h.saved.HasFilter {
			senders = append(senders, h.saved.FilterUsers...)
		}
		inner = append(inner,
			innerPort{Number: number, Owner: users.member, Clients: senders, carriesMail: true},
			innerPort{Number: postfix.NoticePort, Clients: member}) // Postfix takes the member's bounces there
	}
	for _, p := range h.Ports {
		inner = append(inner, innerPort{Number: p.Moved(), Clients: haproxy})
		if p.Direct() != 0 {
			inner = append(inner, innerPort{Number: p.Direct(), Clients: member})
		}
	}

	for i, p := range inner {
		if inner[i].KeptAt, err = h.setup.ListOwnNetworks(h.ctx, p.Number); err != nil {
			return err
		}
		if at := strings.Join(inner[i].KeptAt, " and "); at != "" {
			h.printf("Note: port %d remains open on %s because your own Dovecot configuration listens there.\n", p.Number, at)
		}
	}
	h.Firewall.MemberUID, h.Firewall.Inner = users.member, inner
	return nil
}

// tryRules writes and loads the rules. If they cut a path of the mail that has worked, it restores the old ones.
func (h *host) tryRules() error {
	old, _ := system.ReadFile(hostconfig.FirewallFile) // there is none at the first run
	if err := h.writeTemplate(hostconfig.FirewallFile, "nft", "--check", "-f"); err != nil || h.IsDryRun {
		return err
	}

	// The rules drop a SYN-ACK that does not come from the port's owner. A SYN cookie belongs to no user, so tcp_syncookies=2
	// (always send cookies) cuts every path.
	working := slices.DeleteFunc(h.listMailPaths(), func(p mailPath) bool { return !p.works(h.ctx) })
	err := h.runProgram("nft", "-f", hostconfig.FirewallFile)
	for _, p := range working {
		if !p.works(h.ctx) {
			err = errors.Join(err, fmt.Errorf("firewall not changed: the new rules would block UID %d from port %d; check that the "+
				`right process is listening on it ("ss -ltnp") and that net.ipv4.tcp_syncookies is not 2`, p.uid, p.port))
		}
	}

	switch {
	case err == nil:
		return nil
	case len(old) == 0:
		return errors.Join(err, os.Remove(system.Path(hostconfig.FirewallFile)), h.runProgram("nft", deleteTable))
	}
	return errors.Join(err, files.WriteFile(system.Path(hostconfig.FirewallFile), old), h.runProgram("nft", "-f", hostconfig.FirewallFile))
}

// mailPath is a connection that a system user must be able to open.
type mailPath struct {
	uid, port int
	addr      string
}

func (h *host) listMailPaths() (paths []mailPath) {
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

// works connects in another process, because all threads of this one have the same user.
func (p mailPath) works(ctx context.Context) bool {
	ctx, cancel := context.WithTimeout(ctx, pathTimeout)
	defer cancel()

	cmd := exec.CommandContext(ctx, "bash", "-c", `exec 3<>"/dev/tcp/$0/$1"`, p.addr, strconv.Itoa(p.port))
	cmd.Env, cmd.Dir = []string{}, "/" // the user can attach to the process, so it gets neither root's variables nor the terminal
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true, Credential: &syscall.Credential{Uid: uint32(p.uid), Gid: uint32(p.uid)}}
	return system.Run(cmd) == nil
}
