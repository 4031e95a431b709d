//go:build e2e

package hosts

import (
	"errors"
	"fmt"
	"os"
	"strings"
	"testing"
)

// This file follows the MariaDB recipe and breaks its replication in various
// ways. Users must keep their latest password, whichever server fails.

// TestRecipesBetweenReleases runs with Debian 12 on the first server and Debian
// 13 on the second, as during a migration.
func TestRecipesBetweenReleases(t *testing.T) {
	t.Setenv("DEBIAN_RELEASE", "bookworm")
	packages := runOnHosts(t, 3, "this")
	if packages == "" {
		return
	}

	r := newRecipes(t)
	r.installDebian13(newHost)
	r.buildWithMariaDB()
	r.copyPostfixSettings()
	r.typeCommand(newHost, "echo '"+closePort2000+"' >>/etc/dovecot/local.conf && systemctl restart dovecot")
	r.prepareHosts()
	r.buildTunnel()
	r.replicateDatabases()
	r.checkBothDirections()

	copyPackage(t, packages+"/this", allHosts...)
	r.followInstallGuide()
	r.speedUpChecks()

	r.step("the replication breaks", r.breakReplication)
	r.step("the replication is stopped", r.stopReplication)
	r.step("the new server demands TLS", r.requireTLS)
	r.step("the old server is replaced", r.replaceKeyAndDatabase)

	r.typeCommand(oldHost, "mailraft host disconnect")
	r.typeCommand(newHost, "mailraft host disconnect | grep 'MariaDB is still replicating from 10.25.0.11'")
	r.endReplication()
}

func (r *recipes) replicateDatabases() {
	tables, err := os.ReadFile("testdata/tables.sql")
	if err != nil {
		r.t.Fatal(err)
	}
	r.runSQL("host1", string(tables))

	r.apply(r.mailboxHosts(), r.guide.Section(databaseRecipe)[:2]...)
	r.copyDatabases("host1")
	r.awaitSQL("host2", "select password from mail.users where name = 'carl@example.org'", "only-on-mbx1")
}

// copyDatabases overwrites the other server's databases and starts replication
// in both directions.
func (r *recipes) copyDatabases(from string) {
	blocks := r.guide.Section(databaseRecipe)
	r.apply([]string{from}, blocks[2])
	r.writeFile(otherServer(from), "/root/mail.sql", debianHosts(r.t, "", "run", from, "--", "cat", "/root/mail.sql"))
	r.apply([]string{from}, blocks[3])
	r.awaitReplication()
}

func (r *recipes) awaitReplication() {
	r.t.Helper()
	for _, host := range r.mailboxHosts() {
		r.awaitCommand(host, r.guide.Block("Slave_running"))
	}
}

func (r *recipes) runSQL(host, statements string) {
	r.t.Helper()
	debianHosts(r.t, statements, "run", host, "--", "mariadb")
}

func (r *recipes) awaitSQL(host, query, want string) {
	r.t.Helper()
	retry(r.t, func() error {
		out, err := tryDebianHosts(query, "run", host, "--", "mariadb", "--skip-column-names")
		if strings.TrimSpace(out) != want {
			return errors.Join(fmt.Errorf("%q returned %q on %s, want %q", query, out, host, want), err)
		}
		return nil
	})
}

// writeAsApplications writes the rows that Dovecot and a webmail would write on
// each server, using the same keys on both.
func (r *recipes) writeAsApplications(host string) {
	r.runSQL(host, `
		insert into mail.quota values ('anna@example.org', 10) on duplicate key update bytes = bytes + 10;
		insert into mail.last_login values ('bert@example.org', unix_timestamp()) on duplicate key update time = unix_timestamp();
		update mail.users set last_seen = unix_timestamp() where name = 'bert@example.org';
		delete from roundcube.session where id = 'expired';
		insert into roundcube.session values (@@hostname);
		insert into roundcube.contacts (name) values (@@hostname);`)
}

func (r *recipes) setPassword(host, password string) {
	r.runSQL(host, "update mail.users set password = '"+password+"' where name = 'bert@example.org'")
}

// awaitPassword waits until password works on host. It logs in via the
// submission port, because each Postfix authenticates against its own server's
// database.
func (r *recipes) awaitPassword(host, password string) {
	r.t.Helper()
	r.awaitSQL(host, "select password from mail.users where name = 'bert@example.org'", password)
	r.awaitCommand("client", fmt.Sprintf("curl -ksS --ssl-reqd --user bert@example.org:%s -X NOOP smtp://%s:587", password, host))
}

// breakReplication alters the same table on both servers, as a webmail upgrade might.
func (r *recipes) breakReplication() {
	const change = "alter table roundcube.contacts add phone text"
	r.runSQL("host2", "set sql_log_bin = 0; "+change)
	r.runSQL("host1", change)
	r.setPassword("host1", "while-it-is-broken")

	remedies := r.awaitStaleUsers("host2", "stopped by error 1060")
	r.typeCommand("host2", remedies[0]+" | grep 'Duplicate column'")

	r.copyDatabases("host1")
	r.awaitPassword("host2", "while-it-is-broken")
	r.checkBothDirections()
}

// revertDatabase follows step 3 of "Revert a server to a snapshot" in
// docs/pair/failover.md. Both servers have changes that are newer than
// the snapshot.
func (r *recipes) revertDatabase() {
	intact, reverted := r.awaitStandby()
	r.setPassword(reverted, "in-the-snapshot")
	r.awaitPassword(intact, "in-the-snapshot")
	debianHosts(r.t, "", "stop", reverted)
	debianHosts(r.t, "", "save", reverted)
	r.boot(reverted)
	r.runSQL(intact, "stop slave; start slave") // it would only reconnect after a minute

	r.setPassword(reverted, "after-the-snapshot")
	r.awaitPassword(intact, "after-the-snapshot")
	r.runSQL(intact, "insert into roundcube.contacts (name) values ('newer')")
	debianHosts(r.t, "", "stop", reverted)
	debianHosts(r.t, "", "restore", reverted)
	r.boot(reverted)

	// Replication only brings back the other server's changes.
	const countContacts = "select count(*) from roundcube.contacts where name = 'newer'"
	r.awaitSQL(reverted, countContacts, "1")
	r.awaitPassword(reverted, "in-the-snapshot")

	r.copyDatabases(intact)
	for _, host := range r.mailboxHosts() {
		r.awaitPassword(host, "after-the-snapshot")
		r.awaitSQL(host, countContacts, "1")
	}
	r.checkBothDirections()
}

// awaitStaleUsers waits until the status reports a MariaDB replication problem
// on host, and returns the suggested commands.
func (r *recipes) awaitStaleUsers(host, detail string) (remedies []string) {
	r.t.Helper()
	for _, a := range r.awaitProblem(host + ": MariaDB is not replicating.*" + detail).Actions {
		remedies = append(remedies, a.Command)
	}
	return remedies
}

// requireTLS restores Debian 13's default of requiring TLS, which keeps it from
// replicating from Debian 12. A crash must still trigger a failover.
func (r *recipes) requireTLS() {
	r.runSQL(newHost, "stop slave; change master to master_ssl=1; start slave")
	r.awaitStaleUsers(newHost, "unable to connect to 10.25.0.11")
	r.awaitInSync("b")

	debianHosts(r.t, "", "kill", oldHost)
	r.awaitActive("b")
	r.awaitLogin(newHost)
	r.awaitCommand("host3", "! mailraft status | grep MariaDB") // the other server is down

	debianHosts(r.t, "", "start", oldHost)
	remedies := r.awaitStaleUsers(newHost, "unable to connect")
	r.runSQL(newHost, "stop slave; change master to master_ssl=0")
	r.typeCommand(newHost, remedies[1])
	r.checkBothDirections()
}

// stopReplication manually stops replication on the Debian 12 server. It also
// checks that no alert is raised while MariaDB denies root access.
func (r *recipes) stopReplication() {
	r.runSQL(oldHost, "stop slave")
	remedies := r.awaitStaleUsers(oldHost, "stopped or")

	r.runSQL(oldHost, "alter user root@localhost identified by 'secret'")
	r.awaitHealthy()
	r.typeCommand(oldHost, `mariadb -psecret -e "alter user root@localhost identified via unix_socket"`)
	r.typeCommand(oldHost, remedies[1])
}

// endReplication tears down replication, so that the administrator can safely
// drop the decommissioned server's databases.
func (r *recipes) endReplication() {
	r.apply(r.mailboxHosts(), r.guide.Block("drop user"))
	r.runSQL("host1", "drop database mail")

	r.typeCommand("host2", `test -z "$(mariadb -e 'show all slaves status')"`)
	r.setPassword("host2", "alone")
	r.awaitPassword("host2", "alone")
}

// replaceKeyAndDatabase makes host1, which is passive, look like a replacement
// server by giving it a new WireGuard key and an empty MariaDB.
func (r *recipes) replaceKeyAndDatabase() {
	old := strings.TrimSpace(r.typeCommand("host1", "wg show wg0 public-key"))
	r.typeCommand("host1", `sed -i "s|^PrivateKey.*|PrivateKey = $(wg genkey)|" /etc/wireguard/wg0.conf && systemctl restart wg-quick@wg0`)
	key := strings.TrimSpace(r.typeCommand("host1", "wg show wg0 public-key"))
	for _, host := range allHosts[1:] {
		r.typeCommand(host, "sed -i 's|"+old+"|"+key+"|' /etc/wireguard/wg0.conf && systemctl reload wg-quick@wg0")
	}

	r.typeCommand("host1", "systemctl stop mariadb && rm -r /var/lib/mysql/* && mariadb-install-db --user=mysql >/dev/null")
	r.apply([]string{"host1"}, r.guide.Section(databaseRecipe)[1])
	r.runSQL("host1", "grant select on mail.* to mail@'127.0.0.1' identified by 'sql-password'")
	r.setPassword("host2", "before-the-join")

	r.copyDatabases("host2")
	r.awaitPassword("host1", "before-the-join")
	r.checkBothDirections()
}

func (r *recipes) checkBothDirections() {
	for _, host := range r.mailboxHosts() {
		r.setPassword(host, "set-on-"+host)
		r.awaitPassword(otherServer(host), "set-on-"+host)
	}
}
