package hook

import (
	"context"
	"fmt"

	"mailraft/mailhost/doveadm"
	"mailraft/mailhost/doveadm/mailbox"
)

// account combines a request with the mailbox it applies to. home and owner are
// either supplied by the hook's caller or filled in by loadFromUserdb.
type account struct {
	*request
	user  string
	home  string
	owner owner

	// dovecot runs this account's doveadm commands. It's a copy of
	// request.server, which starts processes, until preferDoveadmSocket is
	// called.
	dovecot doveadm.Server
}

// newAccount returns an account for user, with home and owner unset.
func (r *request) newAccount(user string) *account {
	return &account{request: r, user: user, dovecot: r.server}
}

// preferDoveadmSocket sends subsequent commands over the doveadm server's
// socket, which is many times faster than starting a process for each. It does
// nothing if we aren't root (only root may connect) or during a self-test (the
// server doesn't know the test user).
func (a *account) preferDoveadmSocket() {
	if isRoot() && !a.isSelfTest() {
		a.dovecot = a.server.PreferConnections(a.BaseDir)
	}
}

// avoidDoveadmSocket goes back to starting a doveadm process for each command,
// which may still work when the doveadm server is failing. It also applies any
// changes to a.server.Overrides.
func (a *account) avoidDoveadmSocket() { a.dovecot = a.server }

// disableACLs runs subsequent commands as separate processes that ignore ACLs.
// It changes request.server, so ACLs stay off for the rest of the request.
// Bumping UIDs requires the "a" (administer) right, which a site may withhold
// from the mailbox's user.
func (a *account) disableACLs() {
	override := "acl_driver="
	if a.Version == "2.3" {
		override = "plugin/acl="
	}
	a.server.Overrides = append(a.server.Overrides, override)
	a.avoidDoveadmSocket()
}

func (a *account) client() mailbox.Client {
	return mailbox.Client{Server: a.dovecot.Execute, User: a.user}
}

// loadFromUserdb sets home and owner from Dovecot's userdb. A missing or
// invalid owner is an error only when running as root, since otherwise we never
// switch to it.
func (a *account) loadFromUserdb(ctx context.Context) error {
	entry, err := a.dovecot.LookupAccount(ctx, a.user)
	if err != nil {
		return err
	}

	a.home = entry.Home
	if a.owner, err = parseOwner(entry.UID, entry.GID); err != nil && isRoot() {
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
