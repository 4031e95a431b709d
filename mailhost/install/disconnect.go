package install

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"slices"
	"time"

	"mailraft/admin/api"
	"mailraft/internal/mail/ops"
	"mailraft/internal/phrase"
	"mailraft/internal/system"
	"mailraft/mailhost/doveadm"
	"mailraft/mailhost/dovecot"
	"mailraft/mailhost/hostconfig"
	"mailraft/mailhost/mariadb"
	"mailraft/mailhost/postfix"
	"mailraft/mailhost/replication/scheduler"
	"mailraft/member/config"

	"github.com/dustin/go-humanize/english"
)

// disconnect implements "mailraft host disconnect", which takes mailraft out of
// service on this host. The admin runs it on the passive server first, which
// hands over its mail and shuts down Postfix and Dovecot. The active server
// then returns to its original, standalone configuration, with every message
// that either of them accepted. The command has no dry run.
func (h *host) disconnect() error {
	h.loadPlacement()
	// Normally only the active server keeps serving users. A host without a
	// copy is treated as passive, since an earlier run may have removed its
	// copy and then failed.
	keepsServing := h.HasOwnCopy && h.Database.Active == h.Servers.Self().Copy
	unmatched := h.findUnmatchedCopy()

	// These are the passive server's steps, and the switch shortens them for
	// the other cases. removeCopy waits for replication, so it needs
	// mailraft-host to still be running. disconnectPostfix comes last, so that
	// if the wait fails, a rerun can still drain Postfix through the members.
	steps := []func() error{
		h.drainMembers, h.drainPostfix, h.removeCopy, h.disableServiceAndMirror, h.awaitDelivery, h.disablePostfix, h.disconnectPostfix,
	}
	switch {
	// With --confirm MEMBER, skip all the waiting, and leave Dovecot running
	// even if this server is passive.
	case slices.Contains(h.Confirmations, h.memberConfig.Values.Name):
		keepsServing, steps = true, []func() error{h.disableServiceAndMirror, h.disconnectPostfix}
	case len(h.Confirmations) > 0:
		return UsageError{fmt.Errorf("--confirm must be %s", h.memberConfig.Values.Name)}
	case len(h.Servers) == 0:
		return fmt.Errorf("no database has a copy on a member's host; to restore the original configuration anyway, add --confirm %s",
			h.memberConfig.Values.Name)
	case unmatched != "":
		return fmt.Errorf(`the address of copy %s doesn't match any member's; compare "mailraft boundary members" with `+
			`"mailraft database list", and first run: mailraft database copy set %s %[1]s --address URL; `+
			"or if that copy's server will never return, run: mailraft database copy remove %[2]s %[1]s", unmatched, h.saved.Database)
	case keepsServing && len(h.Servers) > 1: // an offline peer could come back, take over and store mail too
		return fmt.Errorf("this is the active server; run this command on %s first, or if that server will never return, run: "+
			"mailraft database copy remove %s %s", h.Servers.Peer().Addr, h.Database.Name, h.Servers.Peer().Copy)
	case keepsServing: // Postfix must stop feeding the members, or their queues may never empty
		steps = []func() error{h.disableServiceAndMirror, h.disconnectPostfix, h.awaitDelivery}
	}

	// Postfix's listener for the members' bounces is closed last, because they
	// can generate bounces until their queues are empty.
	if err := runSteps(append(steps, h.closeBouncePort)...); err != nil {
		return errors.Join(err, h.resumeHostService())
	}

	if err := h.runSystemctl("disable", "--now", haproxyService); err != nil {
		return err
	}

	h.printf("removing %s, the last line of %s, and any mailraft entries in the global ACL file\n", h.dovecot.Dir, h.dovecot.Config)
	dovecotAction := []string{"disable", "--now", "dovecot"}
	if keepsServing {
		dovecotAction = []string{"restart", "dovecot"}
	}
	units := []string{config.ServiceName}
	if !h.hasOtherSetupRules() {
		units = append(units, firewallService)
	}
	// Take our files out of Postfix's queue directory and our settings out of
	// Dovecot, then stop our remaining units and unload the firewall rules.
	// Stopping handoverService only moves users to the other server if this one
	// is shutting down, so it's safe here.
	err := runSteps(h.uninstallMirror, h.dovecot.Remove,
		func() error { return h.runSystemctl("stop", handoverService) },
		func() error { return h.runSystemctl(dovecotAction...) },
		func() error { return h.runSystemctl(append([]string{"disable", "--now"}, units...)...) },
		func() error { return h.unloadRules(pairRules) },
		h.removeSetupRules)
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
`, h.memberConfig.Values.Dir, h.dovecot.StateDir, h.dovecot.Expunged)
	h.warnAboutMariaDB()

	return errors.Join(
		system.RemoveAll(hostconfig.HostFile),
		system.RemoveAll(hostconfig.AcceptedFile),
		system.RemoveAll(hostconfig.AcceptedFile+".lock"),
		system.RemoveAll(hostconfig.FirewallFile),
		system.RemoveAll(hostconfig.HAProxyFile),
		system.RemoveAll(hostconfig.StateDir),
		system.RemoveAll(hostconfig.ActiveURLFile),
		hostconfig.WriteSync(doveadm.Server{}, nil),
	)
}

// findUnmatchedCopy returns one of the pair's copies that's still in the
// database but missing from h.Servers, or "". That happens while a server's
// address is being changed, and mustn't be mistaken for a removed copy.
func (h *host) findUnmatchedCopy() string {
	i := slices.IndexFunc(h.status.Databases, func(d api.Database) bool { return d.Name == h.saved.Database })
	if i < 0 {
		return ""
	}

	for _, c := range h.status.Databases[i].Copies {
		hasCopy := func(s hostconfig.Server) bool { return s.Copy == c.Name }
		if slices.ContainsFunc(h.saved.Servers, hasCopy) && !slices.ContainsFunc(h.Servers, hasCopy) {
			return c.Name
		}
	}
	return ""
}

// warnAboutMariaDB warns if the local MariaDB is still a replica. Cleaning up
// the other server would then delete data here too.
func (h *host) warnAboutMariaDB() {
	sources, _ := mariadb.ListSources(h.ctx) // the site may not use MariaDB
	for _, s := range sources {
		h.printf("\nMariaDB is still replicating from %s. Dropping a database there will also drop it here.\n"+
			"See \"Stop MariaDB replication\" in docs/pair/services.md.\n", s.Host)
	}
}

// disableServiceAndMirror stops and disables mailraft-host, which would
// otherwise report the remaining steps as failures and reload the firewall. It
// then deletes the queue mirror on both servers. That fails if the mirror may
// hold the last copy of a message.
func (h *host) disableServiceAndMirror() error {
	if err := h.runSystemctl("disable", "--now", hostconfig.Service); err != nil {
		return err
	}
	return h.deleteMirroredMail()
}

// resumeHostService re-enables mailraft-host after a failed disconnect, so that a
// server that's still connected continues to be monitored.
func (h *host) resumeHostService() error {
	if !hostconfig.IsConnected() {
		return nil
	}
	// Do this even if the disconnect failed because it was interrupted.
	h.ctx = context.WithoutCancel(h.ctx)
	return h.runSystemctl("enable", "--now", hostconfig.Service)
}

// drainMembers waits for the members' queues to empty while the passive
// server's Postfix can still take its member's bounces. It starts Postfix if an
// earlier run has stopped it, unless that run has also restored its routes.
func (h *host) drainMembers() error {
	if h.status.Queue.Messages == 0 || len(h.saved.PostfixOriginals) == 0 || !postfix.HasTransport(h.ctx) {
		return nil
	}
	if !postfix.IsRunning(h.ctx) {
		// disconnectPostfix asks the admin to point the filter back at Dovecot.
		// Any mail that Postfix accepted after that would be stuck in its queue.
		filter := postfix.DetectFilter(h.ctx, h.dovecot.ListLMTPListeners())
		if filter != "" && postfix.ProbeFilter(filter) != postfix.SMTPBackend {
			return nil
		}
		if err := h.runSystemctl("start", "postfix"); err != nil {
			return err
		}
	}
	return h.awaitStatus(`the members' queues are empty; see "mailraft queue list"`, func() bool { return h.status.Queue.Messages == 0 })
}

// drainPostfix waits for the passive server's Postfix queue to empty and then
// stops Postfix.
func (h *host) drainPostfix() error {
	if len(h.saved.PostfixOriginals) == 0 {
		return nil
	}

	var drain postfix.Drain
	return h.await(`the Postfix queue is empty; see "postqueue -p"`, func() (bool, error) {
		queued, stuck, err := drain.Flush(h.ctx)
		if stuck > 0 { // still deferred or held after several flushes; it could take days
			return false, fmt.Errorf(`the Postfix queue still has %s deferred or on hold (see "postqueue -p"); `+
				`forward the mail to %s as shown in "Transfer the Postfix queue" in docs/pair/uninstall.md, then rerun this command`,
				english.Plural(stuck, "message", ""), h.saved.Servers.Peer().Addr)
		}

		if queued == 0 && err == nil {
			if err := h.runSystemctl("stop", "postfix"); err != nil {
				return false, err
			}
			_ = h.runProgram("postfix", "stop") // systemctl may return before all instances exit
			queued, _, err = drain.Flush(h.ctx) // a message may have just arrived; Flush counts it even with Postfix stopped
		}

		// If mail is left, Postfix has to be running to deliver it.
		if queued > 0 && !postfix.IsRunning(h.ctx) {
			if !h.HasOwnCopy && !postfix.HasTransport(h.ctx) {
				return false, fmt.Errorf(`the Postfix queue has %s, which would go to mailboxes that are no longer replicated; `+
					`read each with "postcat -q ID" and resend it from %s, remove it with "postsuper -d ID", then rerun this command`,
					english.Plural(queued, "message", ""), h.saved.Servers.Peer().Addr)
			}
			err = h.runSystemctl("start", "postfix")
		}
		return queued == 0, err
	})
}

// disablePostfix keeps the passive server's Postfix from starting at boot. It
// must precede disconnectPostfix, after which Postfix would deliver to mailboxes
// that nobody reads. It follows the steps that can refuse, because "host
// connect" wouldn't enable Postfix again if the admin gave up.
func (h *host) disablePostfix() error {
	if len(h.saved.PostfixOriginals) == 0 {
		return nil
	}
	return h.runSystemctl("disable", "--now", "postfix")
}

// removeCopy removes this server's copy from the database so that no failover
// can activate it. It first waits for a full replication round, which also
// merges any mail that only this server had.
func (h *host) removeCopy() error {
	if !h.HasOwnCopy { // removed by an earlier run
		return nil
	}

	// A DataThrough after start means that a round has completed since.
	// HasLaggingMailboxes ignores the mailboxes of disabled accounts, which are
	// checked below.
	start, own := time.Now(), h.Servers.Self().Copy
	err := h.awaitStatus(`the servers are in sync; see "mailraft status"`, func() bool {
		h.loadPlacement()
		return slices.ContainsFunc(h.Database.Copies, func(c api.DatabaseCopy) bool {
			if c.Name != own || c.Replication == nil {
				return false
			}
			isIntact := c.Replication.Failures == 0 && !c.Replication.HasLaggingMailboxes()
			return isIntact && c.DataThrough.Std().After(start)
		})
	})
	if err != nil {
		return err
	}
	disabledErr := checkDisabledAccounts(h.Database.Name, h.Database.LookupCopy(own))
	if err := errors.Join(checkQuarantine(h.Database.Quarantine), h.checkKeptArchives(), disabledErr); err != nil {
		return err
	}

	h.printf("removing copy %s of %s\n", own, h.Database.Name)
	return h.changeDatabase(ops.CopyRemove, api.Copy{Name: own})
}

// checkQuarantine returns an error if replication has quarantined any mail.
// That mail exists nowhere else, and can only be restored while the replication
// service is still in use.
func checkQuarantine(q *api.Quarantine) error {
	if q == nil {
		return nil
	}
	return fmt.Errorf("cannot disconnect yet: %s; then rerun this command", api.DescribeQuarantine(q))
}

// checkKeptArchives returns an error if this server has a removed user's archive
// that doesn't expire, since it may have the only copy of lost mail.
func (h *host) checkKeptArchives() error {
	removed, err := scheduler.ListRemoved(h.ctx, dovecot.Layout{StateDir: system.Path(h.dovecot.StateDir)})
	if err != nil {
		return fmt.Errorf("cannot list the archives of removed users: %w", err)
	}

	for _, m := range removed {
		// Look for the directory, because m.Server may be a former name or address.
		if _, err := os.Lstat(system.Path(m.Path)); m.IsKept && !errors.Is(err, fs.ErrNotExist) {
			return fmt.Errorf("cannot disconnect yet: %s may have the only copy of the mail of removed user %s; "+
				"copy it elsewhere if you need it, and delete it with: %s; then rerun this command",
				m.Path, m.User, phrase.ShellCommand("mailraft dovecot accept-loss --removed", m.User))
		}
	}
	return nil
}

// checkDisabledAccounts returns an error if some of a disabled account's mail
// may exist only on the passive copy. Replication can't compare those
// mailboxes, and this copy may have been active when the mail arrived.
func checkDisabledAccounts(database string, passive api.DatabaseCopy) error {
	// removeCopy has waited until the only exceptions are disabled accounts.
	behind := passive.Replication.Exceptions
	if behind == nil {
		return nil
	}
	return fmt.Errorf("some mail for disabled accounts may exist only on this server: %s; enable them until they have been replicated, "+
		"or abandon that mail with: %s; then rerun this command",
		api.DescribeExceptions(behind), phrase.ShellCommand("mailraft database copy remove", database, passive.Name, "--confirm", database))
}

// awaitDelivery waits until the members have no queued mail and no open
// resubmit requests, which would queue more.
func (h *host) awaitDelivery() error {
	return h.awaitStatus(`mailraft has delivered all mail; see "mailraft queue list"`, func() bool {
		// Without a leader, this member may not know about the latest mail.
		isEmpty := h.status.Queue.Messages == 0 && h.status.Requests.Open == 0
		return h.status.Member.Leader != 0 && isEmpty
	})
}

// awaitStatus is like await, but refreshes h.status before each call to isReached.
func (h *host) awaitStatus(goal string, isReached func() bool) error {
	return h.await(goal, func() (bool, error) {
		err := h.refreshStatus()
		return isReached(), err
	})
}

// await polls isReached until it returns true or an error, and times out after
// five minutes. It doesn't watch h.ctx, so isReached must fail once that's
// canceled. goal is shown to the admin, and completes the sentence "waiting
// until ...".
func (h *host) await(goal string, isReached func() (bool, error)) error {
	h.println("waiting until", goal)
	for end := time.Now().Add(5 * time.Minute); time.Now().Before(end); time.Sleep(3 * time.Second) {
		if ok, err := isReached(); ok || err != nil {
			return err
		}
	}
	return fmt.Errorf("timed out; rerun this command once %s", goal)
}
