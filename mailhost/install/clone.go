package install

import (
	"fmt"
	"os"
	"slices"
	"strings"
	"time"

	"mailraft/internal/mail"
	"mailraft/internal/program"
	"mailraft/internal/system"
	"mailraft/mailhost/doveadm"
	"mailraft/mailhost/dovecot"
	"mailraft/mailhost/hostconfig"
	"mailraft/mailhost/postfix"
	"mailraft/member/config"

	"github.com/dustin/go-humanize/english"
)

// A new server is often a clone of the one that invites it. These preflight
// checks detect the state it has inherited. They can't prove that the original
// still has the same data, so the fixes they suggest move files aside rather
// than deleting them.

// hasCopiedMember reports whether this host has the configuration or data of
// another member. own is this host's address.
func (h *host) hasCopiedMember(invited invitation, own string) bool {
	switch hostOf(h.member.Values.Cluster.Listen) {
	case own:
		return false
	case "":
		// The admin may have reset the configuration but left the data.
		_, err := system.Stat(h.member.Values.Dir + "/identity")
		return err == nil
	case hostOf(invited.Member):
		return true
	default:
		return h.readStatus() != nil // a working member may use another of this host's addresses
	}
}

// copiedMemberError explains how to retire a copied member and all its state.
func (h *host) copiedMemberError() error {
	dirs := []string{"/etc/mailraft", h.member.Values.Dir, hostconfig.StateDir, "/var/lib/mailraft-console"}

	// These lookups fail on a witness, which has neither Dovecot nor Postfix.
	if layout, err := dovecot.ReadLayout(h.ctx, doveadm.Server{}); err == nil {
		dirs = append(dirs, layout.StateDir)
	}
	if dir, err := program.Run(h.ctx, "", "postconf", "-xh", "queue_directory"); err == nil {
		dirs = append(dirs, strings.TrimSpace(dir)+"/mailraft")
	}
	dirs = slices.DeleteFunc(dirs, func(dir string) bool {
		_, err := system.Stat(dir)
		return err != nil
	})

	units := []string{config.ServiceName, hostconfig.Service, haproxyService, reconcileService, firewallService, "mailraft-console"}
	return fmt.Errorf(`this host has another member's configuration or data, probably from cloning; that member must never run here:
  systemctl disable --now %s
  %s; do mv -T --backup=numbered "$dir" "$dir.cloned"; done
  dpkg-reconfigure mailraft    # or reinstall the package`, strings.Join(units, " "), mail.ShellCommand("for dir in", dirs...))
}

// checkCopiedMailboxes returns an error if a replacement server was cloned from
// the survivor and still has its mail. The cloned mailboxes are marked as used,
// so replication would merge their stale contents into the live ones.
func (h *host) checkCopiedMailboxes(invited invitation, own string) error {
	// Once the copied member has been moved aside, its directory is the only sign of a clone.
	_, err := system.Stat(h.member.Values.Dir + ".cloned")
	isClone := err == nil || h.hasCopiedMember(invited, own)
	if !invited.IsReplacement || !isClone {
		return nil
	}
	if n := h.countMessages(); n > 0 {
		return fmt.Errorf("the inboxes here contain %s, but a clone of the survivor must start without mail; move the mailboxes "+
			`aside as shown under "Replace a server with a clone" in docs/install/walkthrough.md`, english.Plural(n, "message", ""))
	}
	return nil
}

// checkQueue returns an error if mail is queued in a new server's Postfix.
// Comparing queue IDs with the original wouldn't be enough, because it may have
// sent those messages since the clone was taken.
func (h *host) checkQueue() error {
	if !h.isBehindPostfix() || slices.Contains(h.Confirmations, confirmOwnQueue) {
		return nil
	}

	queue, err := postfix.ReadQueue(h.ctx, nil, time.Time{})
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

// checkHostname returns an error if a new member would share its short or fully
// qualified name with an existing one.
func (h *host) checkHostname(invited invitation) error {
	hostname, _ := os.Hostname() // "boundary join" will report any error
	name, _, _ := strings.Cut(hostname, ".")
	const otherPlaces = "update /etc/hosts and Postfix's myhostname"

	if slices.ContainsFunc(invited.Names, func(other string) bool { return strings.EqualFold(other, name) }) {
		return fmt.Errorf(`another host is also named %s; run "hostnamectl set-hostname NAME", and %s`, name, otherPlaces)
	}
	if fqdn, _ := h.detectFQDN(); fqdn != "" && strings.EqualFold(fqdn, invited.Hostname) {
		return fmt.Errorf(`the other server is also named %s; %s, and check the result with "hostname --fqdn"`, fqdn, otherPlaces)
	}
	return nil
}
