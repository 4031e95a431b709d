package hook

import (
	"context"
	"fmt"

	"mailraft/mailhost/doveadm"
	"mailraft/mailhost/doveadm/mailbox"
)

// account is the mailbox that a request is about. Its home and its owner come from the caller, or else from a lookup.
type account struct {
	*request
	user  string
	home  string
	owner owner

	// dovecot is request.server, or a version of it that uses connections to the doveadm server.
	dovecot doveadm.Server
}

// openAccount returns a mailbox whose home and owner are not known yet.
func (r *request) openAccount(user string) *account {
	return &account{request: r, user: user, dovecot: r.server}
}

// preferConnections sends the commands to the doveadm server, which is many times faster than a program for each. Only root may
// connect, and that server does not know the user of a rehearsal.
func (a *account) preferConnections() {
	if isRoot() && !a.isRehearsal() {
		a.dovecot = a.server.PreferConnections(a.BaseDir)
	}
}

// avoidConnections starts a program for each further command. After a failure, that may still work.
func (a *account) avoidConnections() { a.dovecot = a.server }

// disableACLs runs all further commands as separate processes that ignore ACLs.
// Raising UIDs needs the "a" right, which a site may withhold from the owner.
func (a *account) disableACLs() {
	override := "acl_driver="
	if a.Version == "2.3" {
		override = "plugin/acl="
	}
	a.server.Overrides = append(a.server.Overrides, override)
	a.avoidConnections()
}

func (a *account) client() mailbox.Client {
	return mailbox.Client{Server: a.dovecot.Execute, User: a.user}
}

// lookUp asks the user database for the home and the owner. A hook that is not root needs no owner.
func (a *account) lookUp(ctx context.Context) error {
	found, err := a.dovecot.LookUp(ctx, a.user)
	if err != nil {
		return err
	}

	a.home = found.Home
	if a.owner, err = parseOwner(found.UID, found.GID); err != nil && isRoot() {
		return fmt.Errorf("userdb must return a uid and gid for %s: %w", a.user, err)
	}
	return nil
}

// requireHome returns an error if the user has no home directory.
func (a *account) requireHome() error {
	if a.home == "" {
		return fmt.Errorf("userdb must return a home directory for %s", a.user)
	}
	return nil
}
