package dovecot

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
)

// The service copies the mailboxes of the users that Dovecot lists. Logins and deliveries need no such list, so many sites
// lack it without knowing. Their second server would stay empty. This file lets the setup refuse such a site.

// listingSettings has an example of the setting that lets a user database list its users, by version and driver.
var listingSettings = map[string]map[string]string{
	"2.3": {
		"sql":         `in the file of a userdb with driver = sql: iterate_query = SELECT email AS user FROM users`,
		"ldap":        `in the file of a userdb with driver = ldap: iterate_filter = (objectClass=mailUser), and iterate_attrs = mail=user`,
		"passwd-file": `a userdb with driver = passwd-file, for a file that has all users, and no variable in its path`,
	},
	"2.4": {
		"sql":         `in "userdb sql": iterate_query = SELECT email AS user FROM users`,
		"ldap":        `in "userdb ldap": iterate_filter = (objectClass=mailUser), and iterate_fields { user = %{ldap:mail} }`,
		"passwd-file": `a "userdb passwd-file", for a file that has all users, and no variable in its path`,
	},
}

// checkUserList returns an error with the missing setting unless the service will get a list of the users.
func (a *additions) checkUserList(ctx context.Context) error {
	// A static database knows each user of a passdb, and lists none. Dovecot hides this if it can list the system users.
	drivers := a.own.listDrivers("userdb")
	listsVirtualUsers := slices.ContainsFunc(drivers, func(driver string) bool {
		return driver != "static" && driver != "passwd" && driver != "prefetch"
	})
	if slices.Contains(drivers, "static") && !listsVirtualUsers {
		return a.explainUserList(errors.New("a static userdb cannot list the users"))
	}

	isRunning, err := a.isRunning(ctx)
	if err != nil {
		return err
	}
	if !isRunning {
		a.addNote("Dovecot is not running, so its list of users was not tried. \"doveadm user '*'\" must list all of them.")
		return nil
	}

	if _, err := a.Server().ListUsers(ctx); err != nil {
		return a.explainUserList(err)
	}
	return nil
}

// explainUserList adds the remedy to an error. It shows the settings for the kinds of database that the site has.
func (a *additions) explainUserList(cause error) error {
	examples := listingSettings[a.Version]
	drivers := slices.Sorted(maps.Keys(examples))
	used := slices.Concat(a.own.listDrivers("userdb"), a.own.listDrivers("passdb"))

	var remedies string
	for _, driver := range drivers {
		if slices.Contains(used, driver) {
			remedies += "\n  " + examples[driver]
		}
	}
	if remedies == "" {
		remedies = "\n  " + examples["sql"]
	}

	return fmt.Errorf("a pair copies only the users that \"doveadm user '*'\" lists: %w\n"+
		"Dovecot needs at least one user, and a setting like this, with your own names:%s\n"+
		"Then reload Dovecot, and run this command again", cause, remedies)
}
