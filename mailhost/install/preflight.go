package install

import (
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strconv"
	"strings"
	"time"

	"mailraft/internal/system"
	"mailraft/mailhost/doveadm"
	"mailraft/mailhost/postfix"
	"mailraft/mailhost/sshlink"

	"github.com/dustin/go-humanize/english"
)

// An administrator should learn all that is in the way in one run, and before anything is changed. This file has the preflight
// checks with which the commands begin. The error of each check names its remedy.

// These are values of --confirm.
const (
	consentNetwork  = "plain-text" // between hosts with public addresses
	consentMoreMail = "more-mail"  // the second server has more mail than the first one
	consentOwnQueue = "own-queue"  // the mail in a new server's Postfix queue wasn't cloned
)

const beginAgain = `see "Cancel an unfinished installation" in docs/install/uninstall.md`

// reportPreflight returns one error that lists the given ones, and those that they join. It returns nil if there are none.
func reportPreflight(found ...error) error {
	texts := describeFailures(nil, errors.Join(found...))
	if len(texts) == 0 {
		return nil
	}

	list := fmt.Sprintf("%s failed; no changes made:", english.Plural(len(texts), "preflight check", ""))
	for i, text := range texts {
		list += fmt.Sprintf("\n\n%d. %s", i+1, strings.ReplaceAll(text, "\n", "\n   "))
	}
	return ConfigError{errors.New(list)}
}

// describeFailures appends the text of each error that err joins, unless texts has it.
func describeFailures(texts []string, err error) []string {
	if config, isConfig := err.(ConfigError); isConfig {
		return describeFailures(texts, config.error)
	}

	// An error of fmt.Errorf can also wrap several others, but it has words of its own.
	if joined, isJoined := err.(interface{ Unwrap() []error }); isJoined && errors.Join(joined.Unwrap()...).Error() == err.Error() {
		for _, part := range joined.Unwrap() {
			texts = describeFailures(texts, part)
		}
		return texts
	}

	if err == nil || slices.Contains(texts, err.Error()) {
		return texts
	}
	return append(texts, err.Error())
}

// checkServer returns all that keeps Postfix, Dovecot and the firewall of this server from being connected. It needs no member.
func (h *host) checkServer() error {
	var noProxy, noPostfix error
	if _, err := system.LookPath("haproxy"); err != nil {
		noProxy = errors.New("HAProxy is not installed; on Debian, run: apt install haproxy")
	}
	mustAskPostfix := h.isBehindPostfix() && len(h.saved.Postfix) == 0 // no earlier run has saved its way to Dovecot
	if mustAskPostfix && !postfix.IsRunning(h.ctx) {
		noPostfix = errors.New("the Postfix service is not running; run: systemctl start postfix")
	}

	return errors.Join(noProxy, noPostfix, h.checkFirewall(), h.portsError, h.checkDovecot(), h.checkTransports())
}

// checkDovecot runs the preflight checks for the saved pairing. In a dry run, it also shows the changes of Dovecot's files.
func (h *host) checkDovecot() error {
	if h.saved.Pairing == nil {
		_, err := h.setup.Plan(h.ctx)
		return err
	}

	plan, err := h.describeSetup().plan(h.ctx, h.setup)
	if err == nil && h.IsDryRun {
		printFileChanges(h.Out, h.setup, plan)
	}
	return err
}

// checkMember returns an error unless this host is a member of the inviting boundary, or can become one at its address.
func (h *host) checkMember(invited invitation, own string) error {
	if h.hasCopiedMember(invited, own) {
		return errors.Join(h.checkHostname(invited), h.copiedMemberError())
	}
	isMember := h.readStatus() == nil

	// A member that an interrupted command has just started learns its boundary only from the leader. Until then, it must not
	// pass for one of another installation, because the remedy for that deletes its data.
	knowsBoundary := func() bool { return h.status.Boundary.ID != "" }
	if isMember && !knowsBoundary() {
		if err := h.awaitStatus("the other members have contacted this host", knowsBoundary); err != nil {
			return err
		}
	}

	switch {
	case isMember && h.status.Boundary.ID != invited.Boundary:
		return errors.New("this host and the token belong to different clusters; check both, or " + beginAgain)
	case isMember:
		return nil
	case h.member.Values.Name == "":
		return h.checkHostname(invited)
	}
	return nil
}

// checkCurrent returns an error if the inviting server has changed its secret since it has printed the token.
func (h *host) checkCurrent(invited invitation) error {
	// Both servers have the link. A first server opens it only in "host connect", so a closed port proves nothing.
	end := sshlink.Config{Port: sshlink.Port{Number: invited.Pairing.DoveadmPort}, Secret: invited.Pairing.Secret}
	c, err := end.Dial(h.ctx, invited.Servers.Peer().Addr)
	if err == nil {
		c.Close()
	}

	if errors.Is(err, sshlink.ErrSecret) {
		return errors.New(`the secret in this token is out of date; use the token from the most recent "mailraft host replace"`)
	}
	return nil
}

// checkOrder returns an error if the administrator seems to have run Init on the empty server, which would become the active one.
func (h *host) checkOrder(invited invitation) error {
	switch {
	case invited.IsReplacement:
		return nil // the survivor has served the users
	case h.runsMember():
		return nil // an earlier run has checked this
	case slices.Contains(h.Consents, consentMoreMail):
		return nil
	}

	if own := h.countMessages(); own > invited.Messages {
		return fmt.Errorf(`users would be moved to %s, which has fewer inbox messages (%d) than this server (%d); "mailraft host init" `+
			"must be run on the server that has the mail; %s; if the mail here is just a replica or isn't needed, add --confirm %s",
			invited.Servers.Peer().Addr, invited.Messages, own, beginAgain,
			strings.Join(append(slices.Clone(h.Consents), consentMoreMail), ","))
	}
	return nil
}

// countMessages returns the number of messages in all inboxes that Dovecot can read.
func (h *host) countMessages() (sum int) {
	out, _ := doveadm.Server{}.Doveadm(h.ctx, "-f", "flow", "mailbox", "status", "-A", "messages", "INBOX")
	for _, field := range strings.Fields(string(out)) {
		if text, isCount := strings.CutPrefix(field, "messages="); isCount {
			n, _ := strconv.Atoi(text) // doveadm prints a number
			sum += n
		}
	}
	return sum
}

// checkMemberPorts returns an error for each port that another program has taken from a new member or from HAProxy.
func (h *host) checkMemberPorts() (err error) {
	if h.runsMember() {
		return nil
	}

	for _, port := range []string{h.SMTPPort, usualClusterPort, h.HTTPPort, strconv.Itoa(proxyCheckPort)} {
		if !isPortFree(port) {
			err = errors.Join(err, fmt.Errorf(`required port %s is in use; move the service shown by "ss -ltnp sport = :%[1]s"`, port))
		}
	}
	return err
}

func isPortFree(port string) bool { return system.CheckPortFree(":"+port) == nil }

// checkReachable returns an error unless a port of another host accepts a connection.
func (h *host) checkReachable(addr string) error {
	c, err := system.Dial(h.ctx, addr, 5*time.Second)
	if err != nil {
		return fmt.Errorf("cannot reach %s: %w; check that your firewalls allow traffic between all three hosts", addr, err)
	}
	return c.Close()
}

// unroutedNetworks are not private by RFC 1918 or RFC 4193, but the Internet does not carry them either (RFC 6890).
var unroutedNetworks = []string{"100.64.0.0/10", "192.0.2.0/24", "198.51.100.0/24", "203.0.113.0/24", "2001:db8::/32"}

// checkNetwork returns an error if one of the addresses is public, unless the administrator has consented.
func checkNetwork(consents []string, addrs ...string) error {
	isPublic := func(text string) bool {
		addr, err := netip.ParseAddr(text)
		if err != nil {
			return false
		}
		contains := func(network string) bool { return netip.MustParsePrefix(network).Contains(addr) }
		return !addr.IsPrivate() && !slices.ContainsFunc(unroutedNetworks, contains)
	}

	i := slices.IndexFunc(addrs, isPublic)
	if i < 0 || slices.Contains(consents, consentNetwork) {
		return nil
	}
	return fmt.Errorf("%s is a public address, and mail and webmail passwords are sent between the hosts in plain text; "+
		"set up a tunnel (see docs/install/second-server.md) and use its addresses, or add --confirm %s",
		addrs[i], strings.Join(append(slices.Clone(consents), consentNetwork), ","))
}
