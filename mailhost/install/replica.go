package install

import (
	"bytes"
	"cmp"
	"strings"

	"mailraft/mailhost/doveadm"
	"mailraft/mailhost/site"
)

// A site that leaves Dovecot's replicator has its mail on the second server already, and the synchronization adopts it. But mail
// that users have deleted since the replicator was stopped has left no tombstone, and would be quarantined as lost. Dovecot still
// knows of these deletions from its indexes, so one plain run of "doveadm sync" closes the gap.

// catchUpReplicas brings the mailboxes up to date that the second server has as replicas. It is best effort, because the
// synchronization loses no mail without it.
func (h *host) catchUpReplicas() error {
	isInstalling := h.saved.Pairing != nil && h.saved.Pairing.AddsDatabase
	if !isInstalling || h.Database.Activation > 1 {
		return nil
	}

	if err := h.pushToReplicas(); err != nil {
		h.printf("Note: not all mailboxes on the second server were brought up to date, so \"mailraft status\" may name some: %v\n", err)
	}
	return h.ctx.Err()
}

// pushToReplicas copies in one direction only, so that nothing on the second server can harm the site's mail.
func (h *host) pushToReplicas() (err error) {
	config, err := site.ReadLink(h.ctx)
	if err != nil {
		return err
	}
	conn, err := config.Dial(h.ctx, h.Servers.Peer().Addr)
	if err != nil {
		return err
	}
	defer conn.Close()
	local, peer := h.setup.Server(), &doveadm.Peer{Conn: conn}

	// Only a replica has the same GUID. The lists lack the accounts that Dovecot cannot read.
	listInboxes := doveadm.Command{Args: []string{"-f", "flow", "mailbox", "status", "-A", "guid", "INBOX"}}
	ours, _ := local.Execute(h.ctx, listInboxes)
	theirs, _ := peer.Execute(h.ctx, listInboxes)

	for line := range strings.Lines(string(ours)) {
		user, _, _ := strings.Cut(line, " ")
		if !bytes.Contains(theirs, []byte(line)) || h.ctx.Err() != nil {
			continue
		}

		h.println("updating the replica of", user)
		_, failure := peer.SyncFrom(h.ctx, local, doveadm.Command{Name: "sync", User: user, Args: []string{"-1", "-f"}})
		if !doveadm.HasExitCode(failure, doveadm.ExitIncomplete) {
			err = cmp.Or(err, failure)
		}
	}
	return err
}
