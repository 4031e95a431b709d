//go:build e2e

package e2e

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// These tests cover sites that have their own Sieve scripts and programs. They
// run against both Dovecot versions and check what ends up in the user's
// mailbox.

// The site's first script flags every message. Its second script files the
// message, which stops any later scripts from running.
func TestDovecotRunsOurScriptBeforeSiteScripts(t *testing.T) {
	t.Parallel()
	site := dovecotSite{settings: byVersion(
		"plugin {\n sieve_before = DIR/mark.sieve\n sieve_before2 = DIR/file.sieve\n sieve_before4 = DIR/unused.sieve\n}\n",
		"sieve_script file {\n type = before\n precedence = 1\n path = DIR/file.sieve\n}\n"+
			"sieve_script mark {\n type = before\n precedence = 0\n path = DIR/mark.sieve\n}\n")}
	a, b := startSyncPair(t, site)
	writeText(t, a.dir+"/mark.sieve", `require "imap4flags"; addflag "marked"; if header :is "Subject" "2" { discard; }`, 0o644)
	writeText(t, a.dir+"/file.sieve", `require ["fileinto", "mailbox"]; if header :is "Subject" "1" { fileinto :create "Junk"; }`, 0o644)
	writeText(t, a.dir+"/unused.sieve", `discard;`, 0o644)
	a.doveadm("", "mailbox", "create", "-u", "ann", "Junk")
	a.mustSync(b)

	a.deliverStamped("ann", 1, 1)
	a.deliverStamped("ann", 1, 2)
	if uids := a.doveadm("", "-f", "flow", "fetch", "-u", "ann", "uid", "mailbox", "Junk"); uids != "uid=131072\n" {
		t.Errorf("Junk has %q, want one message with a bumped UID", uids)
	}

	a.deliverStamped("ann", 2, 1)
	a.deliverStamped("ann", 3, 1)
	if subjects := a.doveadm("", "-f", "flow", "fetch", "-u", "ann", "hdr.subject", "mailbox", "INBOX"); subjects != "hdr.subject=3\n" {
		t.Errorf("INBOX has %q, want only the message that the site's scripts didn't file or discard", subjects)
	}

	// Uninstalling removes our line, so the site needs its own LMTP listener.
	text, _ := os.ReadFile(a.config())
	own, _, _ := strings.Cut(string(text), "!include_try mailraft/")
	lmtp := "protocols = lmtp\nprotocol lmtp {\n mail_plugins = sieve\n}\n" +
		"service lmtp {\n inet_listener own {\n port = " + portOfAddress(a.lmtp) + "\n }\n}\n"
	writeText(t, a.config(), own+lmtp, 0o644)
	a.kill()
	a.restart()

	a.deliverStamped("ann", 1, 1)
	if count := strings.Count(a.doveadm("", "search", "-u", "ann", "mailbox", "Junk"), "\n"); count != 2 {
		t.Errorf("without mailraft, Junk has %d messages, want 2", count)
	}
}

func TestDovecotRunsDiscardScriptOnlyForUserRules(t *testing.T) {
	t.Parallel()
	d := startSyncPeer(t, dovecotSite{settings: byVersion(
		"plugin {\n sieve_discard = DIR/trash.sieve\n}\n", "sieve_script trash {\n type = discard\n path = DIR/trash.sieve\n}\n")})
	writeText(t, d.dir+"/trash.sieve", `require ["fileinto", "mailbox"]; fileinto :create "Trash";`, 0o644)
	writeText(t, d.home("ann")+"/.dovecot.sieve", `if header :is "Subject" "2" { discard; }`, 0o644)

	d.deliverStamped("ann", 1, 1)
	d.deliverStamped("ann", 1, 2)
	d.deliverStamped("ann", 2, 1)
	d.expectVisible("1 INBOX", "2 Trash")
}

func TestDovecotReachesTheHookWithSiteSettings(t *testing.T) {
	t.Parallel()
	for name, settings := range map[string]string{
		"groups for LMTP":                 "service lmtp {\n extra_groups = root\n}\n",
		"a missing directory for sockets": inPluginSection("sieve_execute_socket_dir = sieve-execute\n"),
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			d := startSyncPeer(t, dovecotSite{settings: settings})
			d.restartFully()

			d.deliverStamped("ann", 1, 1)
			d.deliverStamped("ann", 1, 2)
			d.expectVisible("1 INBOX")
		})
	}
}

func TestDovecotStartsAfterRebootRemovesSocketDirectory(t *testing.T) {
	t.Parallel()
	d := startLoginSite(t, inPluginSection("sieve_execute_socket_dir = sieve-execute\n"), "")
	d.runScript("mkdir run/sieve-execute")
	d.mustSetUp()

	d.runScript("rm -r run/sieve-execute")
	d.restartFully()
	d.deliverStamped("ann", 1, 1)
	d.deliverStamped("ann", 1, 2)
	d.expectVisible("1 INBOX")
}

// The recipient can attach to the sendmail process. On Dovecot 2.3, a socket
// inherited from LMTP would expose the secret, which grants root on both
// servers.
func TestDovecotRunsSendmailWithoutAccessToTheSecret(t *testing.T) {
	t.Parallel()
	d := startSyncPeer(t, dovecotSite{settings: "submission_host =\nsendmail_path = DIR/sendmail --own\n"})
	writeText(t, d.dir+"/sendmail", "#!/bin/sh\n{ echo \"$*\"; cat; ls -l /proc/$$/fd; } >"+d.dir+"/mail/sent\n", 0o755)
	d.addUsers(map[string]string{"bob": `redirect "carl@example.org";`})
	d.deliverStamped("bob", 1, 1)

	sent := d.runScript("cat mail/sent")
	if !strings.HasPrefix(sent, "--own ") || !strings.Contains(sent, "Subject: 1") {
		t.Errorf("the site's sendmail did not get its option or the message:\n%s", sent)
	}
	if *dovecot24Tree == "" && strings.Contains(sent, "socket:") {
		t.Errorf("sendmail has sockets:\n%s", sent)
	}
}

// dovecot-lda doesn't have the extension our script needs, and a failing script
// would disable the user's own rules.
func TestDovecotLeavesTheRulesOfLocalDeliveriesAlone(t *testing.T) {
	t.Parallel()
	d := startSyncPeer(t, dovecotSite{settings: "protocol lda {\n mail_plugins = sieve\n}\n"})
	d.addUsers(map[string]string{"bob": `require ["fileinto", "mailbox"]; fileinto :create "Filed";`})

	lda := d.command("/usr/lib/dovecot/dovecot-lda", "-c", d.config(), "-d", "bob")
	lda.Stdin = strings.NewReader("Subject: 1\n\ntext\n")
	if out, err := lda.CombinedOutput(); err != nil {
		t.Fatalf("dovecot-lda: %v\n%s", err, out)
	}

	if d.doveadm("", "search", "-u", "bob", "mailbox", "Filed") == "" {
		t.Error("the user's rule did not run")
	}
}

func TestDovecotGivesRulesTheProgramsThatTheyHadBefore(t *testing.T) {
	t.Parallel()
	const plugin23, plugin24 = " sieve_plugins = sieve_extprograms\n", "sieve_plugins {\n sieve_extprograms = yes\n}\n"
	const directories = " sieve_execute_bin_dir = DIR/programs\n sieve_pipe_bin_dir = DIR/programs\n"

	for name, c := range map[string]struct {
		extension string
		hasPlugin bool
	}{
		"users may execute":               {extension: "execute", hasPlugin: true},
		"users may pipe":                  {extension: "pipe", hasPlugin: true},
		"execute is listed, but unloaded": {extension: "execute"},
		"pipe is listed, but unloaded":    {extension: "pipe"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			settings := directories + byVersion(" sieve_extensions = +vnd.dovecot."+c.extension+"\n",
				"sieve_extensions {\n vnd.dovecot."+c.extension+" = yes\n}\n")
			if c.hasPlugin {
				settings += byVersion(plugin23, plugin24)
			}
			a, b := startSyncPair(t, dovecotSite{settings: byVersion("plugin {\n"+settings+"}\n", settings)})
			a.mustSync(b)

			results := filepath.Join(a.dir, "mail")
			a.runScript("mkdir programs")
			writeText(t, a.dir+"/programs/approved", "#!/bin/sh\n: >"+results+"/approved\n", 0o755)
			a.addUsers(map[string]string{"bob": tryAllPrograms(c.extension, results)})
			a.deliverStamped("bob", 1, 1)

			if _, err := os.Stat(results + "/approved"); (err == nil) != c.hasPlugin {
				t.Errorf("the approved program ran: %t, want %t", err == nil, c.hasPlugin)
			}
			if _, err := os.Stat(results + "/forbidden"); err == nil {
				t.Error("the rule ran a shell")
			}
			if marker, _ := os.ReadFile(a.home("bob") + "/mailraft-used"); !strings.HasPrefix(string(marker), "2 ") {
				t.Errorf("the marker is %q, want the block that the service announced", marker)
			}

			a.deliverStamped("ann", 1, 1)
			a.deliverStamped("ann", 1, 2)
			a.expectVisible("1 INBOX")
		})
	}
}

// tryAllPrograms returns a Sieve script that calls both the site's program and
// our hook, with arguments that try to start a shell and to bump the UIDs.
func tryAllPrograms(extension, results string) string {
	rule := fmt.Sprintf(`require ["copy", "vnd.dovecot.%s"];`, extension)
	arguments := []string{`"/bin/sh", "-c", ": >` + results + `/forbidden"`, `"deliver", "50"`, `"", "deliver", "50"`}
	for _, program := range []string{"approved", "mailraft-hook"} {
		if extension == "pipe" { // Dovecot pipes a message only once to each program
			rule += fmt.Sprintf("\npipe :copy :try %q [%s];", program, arguments[0])
			continue
		}
		for _, some := range arguments {
			rule += fmt.Sprintf("\nif execute %q [%s] {}", program, some)
		}
	}
	return rule
}

func TestDovecotFindsAStampThatTheSearchIndexLeavesOut(t *testing.T) {
	t.Parallel()
	if *dovecot24Tree == "" {
		t.Skip("requires the flatcurve search index, which comes with Dovecot 2.4")
	}
	const index = "mail_plugins = fts fts_flatcurve\nfts flatcurve {\n}\nlanguage en {\n default = yes\n}\nlanguage_tokenizers = generic\n"
	d := startSyncPeer(t, dovecotSite{settings: index + "fts_search_add_missing = yes\nfts_header_excludes {\n X-* = yes\n}\n"})
	d.deliverStamped("ann", 1, 1)
	d.doveadm("", "index", "-u", "ann", "INBOX")
	if d.doveadm("", "search", "-u", "ann", "header", "X-Mailraft-Id", sharedID(1).String()) != "" {
		t.Fatal("the index did not omit the field")
	}

	d.deliverStamped("ann", 1, 2)
	d.expectVisible("1 INBOX")
}
