package install

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"mailraft/admin/api"
	"mailraft/internal/mail"
	"mailraft/internal/mail/ops"
	"mailraft/internal/system"
	"mailraft/mailhost/doveadm"
	"mailraft/mailhost/hostconfig"
	"mailraft/mailhost/mariadb"
	"mailraft/mailhost/postfix"
	"mailraft/member/config"

	"github.com/dustin/go-humanize/english"
)

// disconnect takes mailraft off this host. Invariant: when it has run on both servers, only the active one accepts mail,
// and has all mail that either has accepted.
func (h *host) disconnect() error {
	h.findDatabase()
	isActive := h.HasOwnCopy && h.Database.Active == h.Servers.Self().Copy

	// The passive server must hand over all its mail. The active one only waits until the members have delivered theirs.
	steps := []func() error{h.retirePostfix, h.removeCopy, h.retireService, h.disconnectPostfix, h.awaitDelivery}
	switch {
	case slices.Contains(h.Consents, h.member.Values.Name):
		isActive, steps = true, []func() error{h.retireService, h.disconnectPostfix}
	case len(h.Consents) > 0:
		return UsageError{fmt.Errorf("--confirm must be %s", h.member.Values.Name)}
	case len(h.Servers) == 0:
		return fmt.Errorf("no database has a copy on a member's host; to restore the original configuration anyway, add --confirm %s",
			h.member.Values.Name)
	case isActive && len(h.Servers) > 1: // a server that is only down would later take over, and store mail too
		return fmt.Errorf("this is the active server; run this command on %s first, or if that server will never return, run: "+
			"mailraft database copy remove %s %s", h.Servers.Peer().Addr, h.Database.Name, h.Servers.Peer().Copy)
	case isActive:
		steps = []func() error{h.retireService, h.disconnectPostfix, h.awaitDelivery}
	}

	if err := runSteps(append(steps, h.closeNoticePort)...); err != nil {
		return errors.Join(err, h.resumeService())
	}

	if err := h.runSystemctl("disable", "--now", haproxyService); err != nil {
		return err
	}

	h.printf("removing %s, the last line of %s, and any mailraft entries in the global ACL file\n", h.setup.Dir, h.setup.Config)
	restart := []string{"disable", "--now", "dovecot"}
	if isActive {
		restart = []string{"restart", "dovecot"}
	}
	err := runSteps(h.removeMirror, h.setup.Remove,
		func() error { return h.runSystemctl("stop", handoverService) },
		func() error { return h.runSystemctl(restart...) },
		func() error { return h.runSystemctl("disable", "--now", config.ServiceName, firewallService) },
		func() error { return h.runProgram("nft", deleteTable) })
	if err != nil {
		return err
	}

	h.printf(`
This host no longer uses mailraft. The following data was left in place:
  %s: recent mail; run "mailraft salvage DIR" to list undelivered messages
  %s: replication checkpoints
  in each mailbox: deleted mail in the %s folder, which is now visible to users, counts toward quota and never expires
  in or next to each home directory: mailraft-used*, mailraft-locked, mailraft-removed, and NAME.mailraft-TIME after a repair
To remove the deleted-mail folders: cd / && doveadm mailbox delete -A -s %[3]s
You can ignore errors about users who don't have the folder.
Remove "mailraft host is-active" from your cron jobs, or they will no longer run.
`, h.member.Values.Dir, h.setup.StateDir, h.setup.Expunged)
	h.warnOfReplication()

	return errors.Join(
		system.RemoveAll(hostconfig.HostFile),
		system.RemoveAll(hostconfig.AcceptedFile),
		system.RemoveAll(hostconfig.FirewallFile),
		system.RemoveAll(hostconfig.HAProxyFile),
		system.RemoveAll(hostconfig.StateDir),
		system.RemoveAll(hostconfig.ActiveURLFile),
		hostconfig.WriteSync(doveadm.Server{}, nil),
	)
}

// warnOfReplication names a MariaDB that would follow when the administrator clears out the other server.
func (h *host) warnOfReplication() {
	sources, _ := mariadb.ListSources(h.ctx) // the site may not use this MariaDB
	for _, s := range sources {
		h.printf("\nMariaDB is still replicating from %s. Dropping a database there will also drop it here.\n"+
			"See \"Stop MariaDB replication\" in docs/install/second-server.md.\n", s.Host)
	}
}

// retireService ends the service and its mirror. It would report the next steps as faults, and would load the firewall again.
func (h *host) retireService() error {
	if err := h.runSystemctl("disable", "--now", hostconfig.Service); err != nil {
		return err
	}
	return h.retireMirror()
}

// resumeService lets the service watch a server that stays connected because the command has failed.
func (h *host) resumeService() error {
	if !hostconfig.IsConnected() {
		return nil
	}
	h.ctx = context.WithoutCancel(h.ctx)
	return h.runSystemctl("enable", "--now", hostconfig.Service)
}

// retirePostfix stops the Postfix of the passive server when its queue is empty. It would store mail where no user looks.
func (h *host) retirePostfix() error {
	if len(h.saved.Postfix) == 0 {
		return nil
	}

	var drain postfix.Drain
	return h.await(`the Postfix queue is empty; see "postqueue -p"`, func() (bool, error) {
		n, stuck, err := drain.Flush(h.ctx)
		if stuck > 0 { // such mail can wait for days
			return false, fmt.Errorf(`the Postfix queue still has %s deferred or on hold (see "postqueue -p"); `+
				`forward the mail to %s as shown in "Transfer the Postfix queue" in docs/install/uninstall.md, then rerun this command`,
				english.Plural(stuck, "message", ""), h.saved.Servers.Peer().Addr)
		}

		if n == 0 && err == nil {
			if err := h.runSystemctl("disable", "--now", "postfix"); err != nil {
				return false, err
			}
			_ = h.runProgram("postfix", "stop") // systemd may return before the instances have ended
			n, _, err = drain.Flush(h.ctx)      // a message may have arrived meanwhile
		}

		// Only a running Postfix can get rid of its mail.
		if n > 0 && !postfix.IsRunning(h.ctx) {
			err = h.runSystemctl("enable", "--now", "postfix")
		}
		return n == 0, err
	})
}

// removeCopy waits for a complete round, which also merges the mail that only the passive server had. Then it removes the copy
// of this server from the database, so that no failover can activate it.
func (h *host) removeCopy() error {
	if !h.HasOwnCopy { // the command is repeated
		return nil
	}

	began, own := time.Now(), h.Servers.Self().Copy
	err := h.awaitStatus(`the servers are in sync; see "mailraft status"`, func() bool {
		h.findDatabase()
		return slices.ContainsFunc(h.Database.Copies, func(c api.DatabaseCopy) bool {
			if c.Name != own || c.Replication == nil {
				return false
			}
			isIntact := c.Replication.Failures == 0 && !c.Replication.NeedsRepair()
			return isIntact && c.DataThrough.Std().After(began)
		})
	})
	if err != nil {
		return err
	}
	disabledErr := checkDisabledAccounts(h.Database.Name, h.Database.FindCopy(own))
	if err := errors.Join(checkQuarantine(h.Database.Quarantine), disabledErr); err != nil {
		return err
	}

	h.printf("removing copy %s of %s\n", own, h.Database.Name)
	return h.changeDatabase(ops.CopyRemove, api.Copy{Name: own})
}

// checkQuarantine returns an error if mail is quarantined. That is its last copy, and only the service can return it to the user.
func checkQuarantine(q *api.Quarantine) error {
	if q == nil {
		return nil
	}
	return fmt.Errorf("cannot disconnect yet: %s; then rerun this command", api.DescribeQuarantine(q))
}

// checkDisabledAccounts returns an error if the passive copy may be the only one with some mail of a disabled account. No
// round can compare such a mailbox, and this copy may have been active when the mail arrived.
func checkDisabledAccounts(database string, passive api.DatabaseCopy) error {
	x := passive.Replication.Exceptions
	if x == nil {
		return nil
	}
	return fmt.Errorf("some mail for disabled accounts may exist only on this server: %s; enable them until they have been replicated, "+
		"or abandon that mail with: %s; then rerun this command",
		api.DescribeExceptions(x), mail.ShellCommand("mailraft database copy remove", database, passive.Name, "--confirm", database))
}

func (h *host) awaitDelivery() error {
	return h.awaitStatus(`mailraft has delivered all mail; see "mailraft queue list"`, func() bool {
		// Without a leader, this member may not know of the newest mail.
		isEmpty := h.status.Queue.Messages == 0 && h.status.Requests.Open == 0
		return h.status.Member.Leader != 0 && isEmpty
	})
}

func (h *host) awaitStatus(goal string, isReached func() bool) error {
	return h.await(goal, func() (bool, error) {
		err := h.readStatus()
		return isReached(), err
	})
}

// await returns an error if a goal is not reached within five minutes.
func (h *host) await(goal string, isReached func() (bool, error)) error {
	h.println("waiting until", goal)
	for end := time.Now().Add(5 * time.Minute); time.Now().Before(end); time.Sleep(3 * time.Second) {
		if ok, err := isReached(); ok || err != nil {
			return err
		}
	}
	return fmt.Errorf("timed out; rerun this command once %s", goal)
}
