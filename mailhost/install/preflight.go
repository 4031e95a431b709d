package install

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net/netip"
	"slices"
	"strconv"
	"strings"
	"time"

	"mailraft/internal/system"
	"mailraft/mailhost/doveadm"
	"mailraft/mailhost/hostconfig"
	"mailraft/mailhost/postfix"
	"mailraft/mailhost/sshlink"
	"mailraft/member/config"

	"github.com/dustin/go-humanize/english"
)

// This file contains the preflight checks that commands run before changing
// anything. Failures are collected so that the admin sees them all in one run,
// and each error explains how to fix the problem.

// Values for --confirm. Each lets the admin override one check. When an error
// suggests one, it repeats those already given, so that the admin can paste the
// whole list.
const (
	confirmPlainText = "plain-text" // allow unencrypted traffic between public addresses
	confirmMoreMail  = "more-mail"  // the second server has more mail than the first
	// The mail in a new server's Postfix queue is its own, and wasn't copied by
	// cloning another server.
	confirmOwnQueue = "own-queue"
	// Dovecot finds a user for every virtual mailbox address.
	confirmVirtualUsers = "virtual-users"
)

const startOverHint = `see "Cancel an unfinished installation" in docs/pair/uninstall.md`

// reportPreflight combines errs into a ConfigError with a numbered list of
// failures, flattening joined errors and dropping duplicates. It returns nil if
// all of errs are nil.
func reportPreflight(errs ...error) error {
	texts := appendUniqueFailures(nil, errors.Join(errs...))
	if len(texts) == 0 {
		return nil
	}

	list := fmt.Sprintf("%s failed; no changes made:", english.Plural(len(texts), "preflight check", ""))
	for i, text := range texts {
		list += fmt.Sprintf("\n\n%d. %s", i+1, strings.ReplaceAll(text, "\n", "\n   "))
	}
	return ConfigError{errors.New(list)}
}

// warnIfInstalled returns err during the initial installation. Afterward, it
// prints err as a warning and returns nil. Use it for checks that must not hold
// up a repair or a replacement, because the pair is better off with the problem
// than with a single server.
func (h *host) warnIfInstalled(err error) error {
	if !h.isInstalled {
		return err
	}
	for _, text := range appendUniqueFailures(nil, err) {
		h.printf("WARNING: %s\n", text)
	}
	return nil
}

func appendUniqueFailures(texts []string, err error) []string {
	if config, isConfig := err.(ConfigError); isConfig {
		return appendUniqueFailures(texts, config.error)
	}

	// Split only the results of errors.Join. fmt.Errorf can also wrap multiple
	// errors, but splitting those would lose the surrounding text. To tell them
	// apart, check whether rejoining the parts gives the same message.
	if joined, isJoined := err.(interface{ Unwrap() []error }); isJoined && errors.Join(joined.Unwrap()...).Error() == err.Error() {
		for _, part := range joined.Unwrap() {
			texts = appendUniqueFailures(texts, part)
		}
		return texts
	}

	if err == nil || slices.Contains(texts, err.Error()) {
		return texts
	}
	return append(texts, err.Error())
}

// Preflight runs the checks of [Init] that concern Postfix, Dovecot and free
// ports. Unlike a dry run of Init, it works before the package, HAProxy,
// nftables and the network between the hosts have been set up.
func Preflight(ctx context.Context, o Options) error {
	if system.Geteuid() != 0 || hostconfig.IsConnected() {
		return errors.New("this command requires root, and a server that isn't part of a pair yet")
	}

	h := &host{Options: o, ctx: ctx}
	if err := h.loadMemberConfig(); errors.Is(err, fs.ErrNotExist) {
		h.memberConfig, h.HTTPPort = new(config.Draft), defaultHTTPPort
	} else if err != nil {
		return err
	}
	if err := h.loadDovecot(); err != nil {
		return err
	}
	h.saved.Pairing = h.newPairing()
	h.saved.Servers = hostconfig.Servers{{Copy: firstCopy}, {Copy: secondCopy}}
	h.chooseSMTPPort()

	_, postfixErr := h.initialParameters()
	if err := reportPreflight(h.checkMailSoftware(), postfixErr, h.checkMemberPorts()); err != nil {
		return err
	}
	h.println("Postfix and Dovecot passed all checks; no changes made")
	return nil
}

// checkServer returns every problem that would prevent connecting this server's
// Postfix, Dovecot and firewall to mailraft. It doesn't need a running member.
func (h *host) checkServer() error {
	var noProxy error
	if _, err := system.LookPath("haproxy"); err != nil {
		noProxy = errors.New("HAProxy is not installed; on Debian, run: apt install haproxy")
	}
	return errors.Join(noProxy, h.checkFirewall(), h.checkMailSoftware())
}

// checkMailSoftware is the part of checkServer that concerns Postfix and Dovecot.
func (h *host) checkMailSoftware() error {
	var noPostfix error
	// checkPostfixRoutes needs Postfix to be running to find the settings that
	// send mail to Dovecot. We can do without that if their original values are
	// already saved in PostfixOriginals.
	needsPostfix := h.isBehindPostfix() && len(h.saved.PostfixOriginals) == 0
	if needsPostfix && !postfix.IsRunning(h.ctx) {
		noPostfix = errors.New("the Postfix service is not running; run: systemctl start postfix")
	}

	return errors.Join(noPostfix, h.clientPortsErr, h.dovecot.CheckCleartextLogins(), h.checkDovecot(), h.checkPostfixRoutes())
}

// checkDovecot checks that Dovecot can be configured, by planning the changes
// without applying them. During an installation or replacement, it includes the
// secret and ports that are waiting to be applied (h.saved.Pairing), and in a
// dry run it prints the resulting file changes.
func (h *host) checkDovecot() error {
	if h.saved.Pairing == nil {
		_, err := h.dovecot.Plan(h.ctx)
		return err
	}

	plan, err := h.setupOptions().plan(h.ctx, h.dovecot)
	if err == nil && h.IsDryRun {
		printFileChanges(h.Out, h.dovecot, plan)
	}
	return err
}

// checkMember returns an error unless this host is already a member of the
// inviting cluster or can become one. A member that's configured but stopped
// passes, since we can't ask which cluster it belongs to. ownAddr is this
// host's IP address.
func (h *host) checkMember(invited invitation, ownAddr string) error {
	// A host that was cloned from another one still has that host's member, and
	// may have its hostname too.
	if h.hasClonedMember(invited, ownAddr) {
		return errors.Join(h.checkHostname(invited), h.clonedMemberError())
	}
	memberResponds := h.refreshStatus() == nil

	// A member that was just started by an interrupted run doesn't know its
	// cluster ID until it hears from the leader. Wait for that. Otherwise we'd
	// report it as belonging to another cluster, and the fix for that deletes
	// its data.
	knowsBoundary := func() bool { return h.status.Boundary.ID != "" }
	if memberResponds && !knowsBoundary() {
		if err := h.awaitStatus("the other members have contacted this host", knowsBoundary); err != nil {
			return err
		}
	}

	switch {
	case memberResponds && h.status.Boundary.ID != invited.BoundaryID:
		return errors.New("this host and the token belong to different clusters; check both, or " + startOverHint)
	case memberResponds:
		return nil
	// No member has been created yet, and a new one will be named after the host.
	case h.memberConfig.Values.Name == "":
		return h.checkHostname(invited)
	}
	return nil
}

// checkTokenCurrent returns an error if the token's SSH link secret is no
// longer the one that the inviting server, invited.Servers.Peer(), uses.
func (h *host) checkTokenCurrent(invited invitation) error {
	// Try the secret on the SSH link. Only a rejected secret counts as a
	// failure, because in a new installation the first server doesn't listen
	// until "host connect".
	link := sshlink.Config{Port: sshlink.Port{Number: invited.Pairing.DoveadmPort}, Secret: invited.Pairing.Secret}
	c, err := link.Dial(h.ctx, invited.Servers.Peer().Addr)
	if err == nil {
		c.Close()
	}

	if errors.Is(err, sshlink.ErrSecret) {
		return errors.New(`the secret in this token is out of date; use the token from the most recent "mailraft host replace"`)
	}
	return nil
}

// checkInitRanOnRightServer returns an error if this server has more mail than the one
// that ran Init. The admin has then probably run Init on the empty server,
// which would become the active one.
func (h *host) checkInitRanOnRightServer(invited invitation) error {
	switch {
	case invited.IsReplacement:
		return nil // the surviving server is already serving users
	case h.isMemberRunning():
		return nil // an earlier run passed this check before starting the member
	case slices.Contains(h.Confirmations, confirmMoreMail):
		return nil
	}

	if ownMessages := h.countInboxMessages(); ownMessages > invited.InboxMessages {
		return fmt.Errorf(`users would be moved to %s, which has fewer inbox messages (%d) than this server (%d); "mailraft host init" `+
			"must be run on the server that has the mail; %s; if the mail here is just a replica or isn't needed, add --confirm %s",
			invited.Servers.Peer().Addr, invited.InboxMessages, ownMessages, startOverHint,
			strings.Join(append(slices.Clone(h.Confirmations), confirmMoreMail), ","))
	}
	return nil
}

// countInboxMessages returns the total number of messages in all inboxes that
// Dovecot can read, ignoring errors from the rest. doveadm prints "messages=N"
// for each user.
func (h *host) countInboxMessages() (sum int) {
	out, _ := doveadm.Server{}.Doveadm(h.ctx, "-f", "flow", "mailbox", "status", "-A", "messages", "INBOX")
	for field := range strings.FieldsSeq(string(out)) {
		if text, isCount := strings.CutPrefix(field, "messages="); isCount {
			n, _ := strconv.Atoi(text)
			sum += n
		}
	}
	return sum
}

// checkMemberPorts returns an error for each port that a new member or HAProxy
// needs but that is already in use. It does nothing if the member is running,
// since it would find our own listeners.
func (h *host) checkMemberPorts() (err error) {
	if h.isMemberRunning() {
		return nil
	}

	for _, port := range []string{h.SMTPPort, defaultClusterPort, h.HTTPPort, strconv.Itoa(proxyCheckPort)} {
		if !isPortFree(port) {
			err = errors.Join(err, fmt.Errorf(`required port %s is in use; move the service shown by "ss -ltnp sport = :%[1]s"`, port))
		}
	}
	return err
}

func isPortFree(port string) bool { return system.CheckPortFree(":"+port) == nil }

func (h *host) checkReachable(addr string) error {
	c, err := system.Dial(h.ctx, addr, 5*time.Second)
	if err != nil {
		return fmt.Errorf("cannot reach %s: %w; check that your firewalls allow traffic between all three hosts", addr, err)
	}
	return c.Close()
}

// unroutedNetworks aren't private according to RFC 1918 or RFC 4193, but aren't
// routed on the Internet either (RFC 6890).
var unroutedNetworks = []string{"100.64.0.0/10", "192.0.2.0/24", "198.51.100.0/24", "203.0.113.0/24", "2001:db8::/32"}

// checkNetwork returns an error if any of addrs is a public IP address, because
// some traffic between the hosts isn't encrypted. Hostnames aren't checked.
// confirmed holds the --confirm values, and confirmPlainText overrides the
// check.
func checkNetwork(confirmed []string, addrs ...string) error {
	isPublic := func(text string) bool {
		addr, err := netip.ParseAddr(text)
		if err != nil {
			return false
		}
		contains := func(network string) bool { return netip.MustParsePrefix(network).Contains(addr) }
		return !addr.IsPrivate() && !slices.ContainsFunc(unroutedNetworks, contains)
	}

	i := slices.IndexFunc(addrs, isPublic)
	if i < 0 || slices.Contains(confirmed, confirmPlainText) {
		return nil
	}
	return fmt.Errorf("%s is a public address, and mail and webmail passwords are sent between the hosts in plain text; "+
		"set up a tunnel (see docs/pair/services.md) and use its addresses, or add --confirm %s",
		addrs[i], strings.Join(append(slices.Clone(confirmed), confirmPlainText), ","))
}
