//go:build e2e

package hosts

import (
	"fmt"
	"regexp"
	"strings"
	"testing"
)

// These tests follow the Redis recipe with real Rspamd, and then reboot and
// replace the servers. The recipe needs the tunnel, but not mailraft.
func TestRspamdRecipeOnDebian12(t *testing.T) { followRspamdRecipe(t, "bookworm") }
func TestRspamdRecipeOnDebian13(t *testing.T) { followRspamdRecipe(t, "trixie") }

func followRspamdRecipe(t *testing.T, release string) {
	t.Setenv("DEBIAN_RELEASE", release)
	if runOnHosts(t, 3) == "" {
		return
	}

	r := newRecipes(t)
	for _, host := range allHosts {
		r.writeFile(host, aptSettings, assumeYes)
		debianHosts(t, "", "download", host, "--no-install-recommends", "wireguard-tools", "wireguard-go")
	}
	r.buildTunnel()
	for _, host := range r.mailboxHosts() {
		r.installRspamd(host)
	}

	r.train("host1", "ham", "agenda")
	r.train("host1", "spam", "lottery")
	r.awaitSpam("host1", "lottery")
	r.checkUntrained("host2", "lottery")

	r.replicateRedis()
	r.awaitSpam("host2", "lottery")
	r.typeCommand("host2", "redis-cli -h 10.25.0.11 dbsize | grep NOAUTH")
	r.typeCommand("host2", "redis-cli -h 192.0.2.11 dbsize 2>&1 | grep 'Connection refused'")

	r.shareGreylisting()
	r.rebootRedisServers()
	r.crashRedisPrimary()
	r.replaceRedisPrimaryWithClone()
	r.replaceRedisPrimaryWithEmptyMachine()
}

// rspamdTestSettings let Rspamd start quickly, work without DNS, classify after
// a single message, and greylist every new sender for a second.
var rspamdTestSettings = map[string]string{
	"options.inc": `disable_hyperscan = true; url_tld = "/etc/rspamd/local.d/suffixes"; filters = "regexp";
		dns { timeout = 0.1s; retransmits = 1; }`,
	"suffixes":              "org\nnet",
	"rbl.conf":              "enabled = false;",
	"redis.conf":            `servers = "127.0.0.1";`,
	"classifier-bayes.conf": "min_learns = 1; min_token_hits = 1;",
	"actions.conf":          "greylist = -50; add_header = 100; reject = 200;",
	"greylist.conf":         "timeout = 1s;",
}

// installRspamd sets up Rspamd and Redis as on a standalone server.
func (r *recipes) installRspamd(host string) {
	for name, text := range rspamdTestSettings {
		r.writeFile(host, "/etc/rspamd/local.d/"+name, text+"\n")
	}
	r.installPackages(host, "rspamd", "redis-server")
}

// replicateRedis follows the Redis recipe, with host1 as the primary. Both
// servers must already have the tunnel, Rspamd and Redis.
func (r *recipes) replicateRedis() {
	for _, host := range r.mailboxHosts() {
		r.configureRedis(host)
	}
	r.chooseRedisPrimary("host1")
}

func (r *recipes) configureRedis(host string) {
	r.apply([]string{host}, r.guide.Section(redisRecipe)[:3]...)
}

// chooseRedisPrimary makes host the primary, and the other server its replica.
func (r *recipes) chooseRedisPrimary(host string) {
	r.attachRedisReplica(otherServer(host), r.promoteRedis(host))
}

var replicationPassword = regexp.MustCompile(`>(\w+)`)

func (r *recipes) promoteRedis(host string) (password string) {
	create, restart, _ := strings.Cut(r.guide.Block("user replica on"), "\n")
	match := replicationPassword.FindStringSubmatch(r.typeCommand(host, create))
	if match == nil {
		r.t.Fatal("no replication password was printed")
	}
	r.runBlock(host, restart)
	return match[1]
}

func (r *recipes) attachRedisReplica(host, password string) {
	role := adapt(otherServer(host), r.guide.Block("replicaof")) // the guide shows this file for mbx2
	r.writeFile(host, "/var/lib/redis/role.conf", strings.ReplaceAll(role, "REPLICATION_PASSWORD", password))
	r.runBlock(host, r.guide.Block("dump.rdb.old"))
	r.awaitRedisReplica(host)
}

func (r *recipes) awaitRedisReplica(host string) {
	r.t.Helper()
	r.awaitCommand(host, r.guide.Block("master_link_status"))
}

// rspamc returns a command that passes a message to Rspamd. Messages on
// different topics have no words in common.
func rspamc(topic, args string) string {
	return fmt.Sprintf(`(printf 'Subject: %s\n\n'; echo %[1]s{a..z}x) | rspamc %s`, topic, args)
}

// train teaches Rspamd that a topic is "spam" or "ham".
func (r *recipes) train(host, class, topic string) {
	r.t.Helper()
	r.awaitCommand(host, rspamc(topic, "learn_"+class)+" | tee /dev/stderr | grep 'success = true'")
}

func (r *recipes) awaitSpam(host string, topics ...string) {
	r.t.Helper()
	for _, topic := range topics {
		r.awaitCommand(host, rspamc(topic, "--ip 127.0.0.1")+" | tee /dev/stderr | grep BAYES_SPAM")
	}
}

func (r *recipes) checkUntrained(host, topic string) {
	r.t.Helper()
	scan := rspamc(topic, "--ip 127.0.0.1")
	r.awaitCommand(host, scan+" | grep Action:")
	if strings.Contains(r.typeCommand(host, scan), "BAYES_SPAM") {
		r.t.Errorf("%s classifies %q as spam, but shouldn't have that training", host, topic)
	}
}

// checkGreylisting scans a message from an external sender, and then waits out
// the greylisting delay.
func (r *recipes) checkGreylisting(host, sender, wantAction string) {
	r.t.Helper()
	// Rspamd never greylists for the default user agent.
	scan := rspamc(sender, "--user-agent mta --ip 198.51.100.7 --rcpt anna@example.org --from "+sender+"@example.net")
	if out := r.typeCommand(host, scan+" && sleep 3"); !strings.Contains(out, "Action: "+wantAction) {
		r.t.Errorf("%s should answer %s with %q", host, sender, wantAction)
	}
}

// The actions that rspamc reports before and after the greylisting delay.
const greylistDeferred, greylistPassed = "soft reject", "no action"

func (r *recipes) shareGreylisting() {
	r.checkGreylisting("host1", "first", greylistDeferred)
	r.checkGreylisting("host2", "first", greylistPassed)

	r.checkGreylisting("host2", "second", greylistDeferred)
	r.checkGreylisting("host1", "second", greylistDeferred)
	r.checkGreylisting("host1", "second", greylistPassed)
}

func (r *recipes) rebootRedisServers() {
	for i, topic := range []string{"casino", "pills"} {
		debianHosts(r.t, "", "stop", allHosts[i])
		r.boot(allHosts[i])
		r.train("host1", "spam", topic)
		r.awaitSpam("host2", "lottery", topic)
	}
}

// crashRedisPrimary checks that the replica works alone, even after a reboot,
// and that its training only outlasts the outage if it's promoted. It leaves
// host2 as the primary.
func (r *recipes) crashRedisPrimary() {
	r.cutPower("host1")
	r.train("host2", "spam", "loans")
	debianHosts(r.t, "", "stop", "host2")
	r.boot("host2")
	r.awaitSpam("host2", "lottery", "loans")
	r.checkGreylisting("host2", "third", greylistDeferred)
	r.checkGreylisting("host2", "third", greylistPassed)

	r.boot("host1")
	r.awaitRedisReplica("host2")
	r.awaitSpam("host2", "lottery")
	r.checkUntrained("host2", "loans")

	r.cutPower("host1")
	r.train("host2", "spam", "watches")
	password := r.promoteRedis("host2")
	r.boot("host1")
	r.attachRedisReplica("host1", password)
	r.awaitSpam("host1", "lottery", "watches")
}

// replaceRedisPrimaryWithClone replaces host2 with a clone of its replica, which
// has learned more since it was cloned. It leaves host1 as the primary.
func (r *recipes) replaceRedisPrimaryWithClone() {
	identity := r.archive("host2", "/etc/wireguard")
	debianHosts(r.t, "", "clone", "host1", "host2")
	r.train("host1", "spam", "crypto")

	debianHosts(r.t, "", "power-on", "host2")
	r.awaitCommand("host2", "true")
	r.extract("host2", identity)
	r.typeCommand("host2", "systemctl restart wg-quick@wg0 redis-server")
	r.awaitRedisLoginFailure("host2")

	r.chooseRedisPrimary("host1")
	r.awaitSpam("host2", "lottery", "crypto")
}

// replaceRedisPrimaryWithEmptyMachine makes the mistake of setting up the new
// host1 as a primary, just like the one that was lost.
func (r *recipes) replaceRedisPrimaryWithEmptyMachine() {
	identity := r.archive("host1", "/etc/wireguard")
	debianHosts(r.t, "", "wipe", "host1")
	debianHosts(r.t, "", "start", "host1")
	r.installPackages("host1", "--no-install-recommends", "wireguard-tools", "wireguard-go")
	r.extract("host1", identity)
	r.apply([]string{"host1"}, r.guide.Section(tunnelRecipe)[2:]...)

	r.installRspamd("host1")
	r.configureRedis("host1")
	r.promoteRedis("host1")
	r.awaitRedisLoginFailure("host1")

	r.chooseRedisPrimary("host2")
	r.awaitSpam("host1", "lottery", "crypto")
}

// awaitRedisLoginFailure waits until the survivor has tried to replicate from
// the new server, and has been rejected.
func (r *recipes) awaitRedisLoginFailure(replacement string) {
	r.t.Helper()
	survivor := otherServer(replacement)
	r.typeCommand(survivor, "truncate --size 0 /var/log/redis/redis-server.log")
	r.awaitCommand(survivor, "grep 'Unable to AUTH to MASTER' /var/log/redis/redis-server.log")
}

func (r *recipes) archive(host, dir string) string {
	return debianHosts(r.t, "", "run", host, "--", "tar", "-cP", dir)
}

func (r *recipes) extract(host, archive string) {
	debianHosts(r.t, archive, "run", host, "--", "tar", "-xP")
}
