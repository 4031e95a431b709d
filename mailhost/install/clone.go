package install

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"mailraft/internal/phrase"
	"mailraft/internal/program"
	"mailraft/internal/system"
	"mailraft/mailhost/configfile"
	"mailraft/mailhost/doveadm"
	"mailraft/mailhost/dovecot"
	"mailraft/mailhost/hostconfig"
	"mailraft/mailhost/postfix"
	"mailraft/member/config"

	"github.com/dustin/go-humanize/english"
)

// Admins often build a new server by cloning the disk of the existing one. The
// clone then inherits the original's member identity, hostname, Postfix queue
// and mailboxes. These preflight checks for "mailraft host join" detect that
// inherited state. They can't prove that the original still has the same data,
// so the fixes they suggest move files aside rather than deleting them.

// hasClonedMember reports whether this host has the configuration or data of
// another host's member. ownAddr is this host's IP address.
func (h *host) hasClonedMember(invited invitation, ownAddr string) bool {
	// The host part of the configured cluster address tells us which host the
	// member was set up for. It's empty if there's no valid address.
	switch hostOf(h.memberConfig.Values.Cluster.Listen) {
	case ownAddr:
		return false
	case "":
		// No member is configured, but the admin may have reset the
		// configuration and left the member's identity in the data directory.
		_, err := system.Stat(h.memberConfig.Values.Dir + "/identity")
		return err == nil
	case hostOf(invited.MemberAddr):
		// The member was set up for the server that printed the token.
		return true
	default:
		// The address is either another of this host's own, or a third host's.
		// A cloned member can't listen on another host's address, so ask the
		// local member for its status, and assume that it's a clone if it
		// doesn't respond.
		return h.refreshStatus() != nil
	}
}

// clonedMemberError returns an error with the shell commands that stop a cloned
// member and move all its state aside, by renaming each directory to
// DIR.cloned.
func (h *host) clonedMemberError() error {
	// The last directory holds the web console's identity.
	dirs := []string{"/etc/mailraft", h.memberConfig.Values.Dir, hostconfig.StateDir, "/var/lib/mailraft-console"}

	// Add the directories that we keep inside Dovecot's and Postfix's own.
	// These lookups fail on a witness, which has neither program.
	if layout, err := dovecot.ReadLayout(h.ctx, doveadm.Server{}); err == nil {
		dirs = append(dirs, layout.StateDir)
	}
	if dir, err := program.Run(h.ctx, "" /* input */, "postconf", "-xh", "queue_directory"); err == nil {
		dirs = append(dirs, strings.TrimSpace(dir)+"/mailraft")
	}
	dirs = slices.DeleteFunc(dirs, isMissing)

	// Two files must be copied back to /etc/mailraft. FirewallFile protects
	// ports that the cloned Dovecot still listens on, such as LMTP, until the
	// join replaces its rules. PathsFile must be the same on both servers.
	var restore string
	for _, file := range slices.DeleteFunc([]string{hostconfig.FirewallFile, configfile.PathsFile}, isMissing) {
		restore += fmt.Sprintf("\n  cp -p /etc/mailraft.cloned/%s /etc/mailraft/", filepath.Base(file))
	}

	units := []string{config.ServiceName, hostconfig.Service, haproxyService, reconcileService, "mailraft-console"}
	return fmt.Errorf(`this host has another member's configuration or data, probably from cloning; that member must never run here:
  systemctl disable --now %s
  %s; do mv -T --backup=numbered "$dir" "$dir.cloned"; done
  dpkg-reconfigure mailraft    # or reinstall the package%s`, strings.Join(units, " "), phrase.ShellCommand("for dir in", dirs...), restore)
}

func isMissing(path string) bool {
	_, err := system.Stat(path)
	return err != nil
}

// checkClonedMailboxes returns an error if this host is replacing a lost
// server, was cloned from the surviving one, and still has the survivor's mail.
// The cloned mailboxes include the marker files that say they've been in use,
// so replication would merge their stale contents into the live ones. In a new
// pair, a clone may keep its mail, which the initial sync brings up to date.
func (h *host) checkClonedMailboxes(invited invitation, ownAddr string) error {
	// If the admin has already followed the advice in clonedMemberError,
	// hasClonedMember no longer detects the clone, but the renamed data
	// directory reveals it.
	_, err := system.Stat(h.memberConfig.Values.Dir + ".cloned")
	isClone := err == nil || h.hasClonedMember(invited, ownAddr)
	if !invited.IsReplacement || !isClone {
		return nil
	}
	if n := h.countInboxMessages(); n > 0 {
		return fmt.Errorf("the inboxes here contain %s, but a clone of the survivor must start without mail; move the mailboxes "+
			`aside as shown under "Replace a server with a clone" in docs/pair/install-by-hand.md`, english.Plural(n, "message", ""))
	}
	return nil
}

// checkClonedQueue returns an error if a new server's Postfix queue isn't
// empty, unless the admin has confirmed that the mail wasn't cloned. We can't
// decide that by comparing queue IDs with the original server, which may have
// sent those messages since the clone was taken.
func (h *host) checkClonedQueue() error {
	if !h.isBehindPostfix() || slices.Contains(h.Confirmations, confirmOwnQueue) {
		return nil
	}

	// The users and cutoff only select overdue messages, and don't affect the total.
	queue, err := postfix.ReadQueue(h.ctx, nil /* users */, time.Time{} /* cutoff */)
	if err != nil {
		return fmt.Errorf(`cannot list the Postfix queue: %w; make sure that "postqueue -p" works`, err)
	}
	if queue.Messages == 0 {
		return nil
	}
	return fmt.Errorf(`the Postfix queue contains %s; mail that was cloned from the other server would be sent twice, so move it aside:
  systemctl stop postfix
  (cd "$(postconf -xh queue_directory)" && mv maildrop incoming active deferred hold "$(mktemp -d "$PWD.cloned.XXXX")")
  postfix check && systemctl start postfix
if "postqueue -p" shows mail that only this server has, add --confirm %s instead`,
		english.Plural(queue.Messages, "message", ""), strings.Join(append(slices.Clone(h.Confirmations), confirmOwnQueue), ","))
}

// checkHostname returns an error if this host's short name is already a
// member's name, or its fully qualified name is that of the server that printed
// the token. TakenNames omits retired members and any at this host's address,
// so a replacement may reuse its predecessor's name.
func (h *host) checkHostname(invited invitation) error {
	hostname, _ := os.Hostname() // creating the member will report any error
	name, _, _ := strings.Cut(hostname, ".")
	const otherPlaces = "update /etc/hosts and Postfix's myhostname"

	if slices.ContainsFunc(invited.TakenNames, func(other string) bool { return strings.EqualFold(other, name) }) {
		return fmt.Errorf(`another host is also named %s; run "hostnamectl set-hostname NAME", and %s`, name, otherPlaces)
	}
	if fqdn, _ := h.detectFQDN(); fqdn != "" && strings.EqualFold(fqdn, invited.Hostname) {
		return fmt.Errorf(`the other server is also named %s; %s, and check the result with "hostname --fqdn"`, fqdn, otherPlaces)
	}
	return nil
}
