//go:build e2e

package e2e

import (
	"fmt"
	"maps"
	"os"
	"slices"
	"strings"
	"testing"
	"time"
)

// pluginSite is a Dovecot configuration with plugins that sites commonly use.
type pluginSite struct {
	plugins, imapPlugins string
	settings             string
	fields               string // extra userdb fields
	format               string // defaults to Maildir
	prefix               string // of the namespace with INBOX

	firstCommands     []string // IMAP commands that precede the session
	hasVirtualFolder  bool
	logsSkippedCopies bool     // Dovecot 2.3 is expected to log the error of our imapsieve rule
	evidence          []string // transcript fragments that prove the plugins were in effect
}

// pluginSites returns the sites for the Dovecot version under test.
func pluginSites() map[string]pluginSite {
	trained := []string{"call: spam m00", "call: ham m00"}
	overQuota := []string{"lmtp: 552", "last COPY: refused", "lmtp: 250 late"}

	sites := map[string]pluginSite{
		"spam training": {imapPlugins: "imap_sieve", settings: spamTraining(""), logsSkippedCopies: true, evidence: trained},
		"spam training with a prefix and mdbox": {
			imapPlugins: "imap_sieve", settings: "protocol imap {\n" + spamTraining("INBOX.") + "}\n", prefix: "INBOX.", format: "mdbox",
			logsSkippedCopies: true, evidence: trained,
		},
		"script for every copy": {
			imapPlugins: "imap_sieve", logsSkippedCopies: true, evidence: []string{"call: ham m08"},
			settings: imapsieveSettings() + byVersion(imapsieveRule(1, "*", "", "ham")+imapsieveRule(3, "Trash", "", "spam"), copyScript("ham")),
		},
		"welcome and compression": {
			plugins: byVersion("zlib", "mail_compress") + " notify mail_log", imapPlugins: "welcome", evidence: []string{"call: welcome USER"},
			settings: welcomeSettings() + inPluginSection(byVersion("zlib_save", "mail_compress_write_method")+" = gz\n"),
		},
		"virtual folder with search index": {
			plugins: "virtual fts " + byVersion("fts_xapian", "fts_flatcurve"), settings: virtualNamespace() + searchSettings(),
			hasVirtualFolder: true, evidence: []string{"MOVE $ Trash: x OK"},
		},
		"quota from the userdb": {
			plugins: "quota", imapPlugins: "imap_quota", settings: quotaSettings("dict:user::file:%h/quota"),
			fields:   quotaField() + byVersion(" userdb_quota_rule2=Trash:storage=+50K userdb_quota_rule3=*:messages=999", ""),
			evidence: append(overQuota, "call: nearly-full"),
		},
		"unlimited quota": {
			plugins: "quota", imapPlugins: "imap_quota", settings: quotaSettings("dict:user::file:%h/quota"), evidence: []string{"STORAGE"},
		},
		"trash plugin": {
			plugins: "quota trash", imapPlugins: "imap_quota", fields: quotaField(), evidence: []string{"EXAMINE ~Junk: * 0 EXISTS"},
			settings: quotaSettings("maildir:user") + byVersion("plugin {\ntrash = DIR/mail/trash.conf\n}\n",
				"namespace inbox {\nmailbox Junk {\ntrash_priority = 1\n}\nmailbox Trash {\ntrash_priority = 2\n}\n}\n"),
		},
	}
	if *dovecot24Tree != "" {
		for name, rule := range map[string]string{
			"nested script for every copy": "namespace inbox {\nmailbox * {\n%s}\n}\n",
			"nested training script":       "protocol imap {\nmailbox * {\nimapsieve_from Junk {\n%s}\n}\n}\n",
		} {
			settings := imapsieveSettings() + fmt.Sprintf(rule, copyScript("ham"))
			sites[name] = pluginSite{imapPlugins: "imap_sieve", settings: settings, evidence: []string{"call: ham m00"}}
		}
		return sites
	}

	maps.Copy(sites, map[string]pluginSite{
		"antispam":               {imapPlugins: "antispam", settings: antispamSettings("_pattern_ignorecase = trash"), evidence: trained},
		"antispam with a prefix": {imapPlugins: "antispam", settings: antispamSettings(" = INBOX.Trash"), prefix: "INBOX.", evidence: trained},
		"user's own imapsieve script": {
			imapPlugins: "imap_sieve", logsSkippedCopies: true, evidence: []string{"by-script"},
			settings:      imapsieveSettings() + userScriptSettings(),
			firstCommands: []string{`SETMETADATA "" (/shared/imapsieve/script "flag")`},
		},
		"narrowed training rule": {
			imapPlugins: "imap_sieve", settings: strings.Replace(spamTraining(""), "name = *", "name = INBOX", 1), evidence: trained,
		},
		"quota root from the userdb": {
			plugins: "quota", imapPlugins: "imap_quota", settings: "plugin {\nquota_vsizes = yes\n}\n",
			fields: "userdb_quota=count:user " + quotaField(), evidence: overQuota,
		},
	})
	return sites
}

func imapsieveSettings() string {
	return inPluginSection("sieve_plugins = sieve_imapsieve sieve_extprograms\nsieve_pipe_bin_dir = DIR/bin\n" +
		"sieve_pipe_exec_timeout = 2min\nsieve_global_extensions = " + byVersion("+", "") + "vnd.dovecot.pipe\n")
}

// spamTraining returns the rules that Dovecot's documentation recommends.
func spamTraining(prefix string) string {
	return imapsieveSettings() + byVersion(
		imapsieveRule(1, prefix+"Junk", "", "spam")+imapsieveRule(2, "*", prefix+"Junk", "ham"),
		"mailbox Junk {\n"+copyScript("spam")+"}\nimapsieve_from "+prefix+"Junk {\n"+copyScript("ham")+"}\n")
}

func imapsieveRule(number int, name, from, script string) string {
	rule := fmt.Sprintf("plugin {\n@name = %s\n@from = %s\n@causes = COPY\n@before = DIR/mail/%s.sieve\n}\n", name, from, script)
	return strings.ReplaceAll(rule, "@", fmt.Sprintf("imapsieve_mailbox%d_", number))
}

func copyScript(name string) string {
	return fmt.Sprintf("sieve_script %s {\ntype = before\ncause = copy\npath = DIR/mail/%[1]s.sieve\n}\n", name)
}

func userScriptSettings() string {
	return "imap_metadata = yes\n" + attributeSettings() + inPluginSection("imapsieve_url = sieve://localhost\n")
}

func attributeSettings() string {
	return byVersion("mail_attribute_dict = file:%h/attributes\n", "mail_attribute {\ndict file {\npath = %{home}/attributes\n}\n}\n")
}

func antispamSettings(trash string) string {
	return `plugin {
antispam_backend = pipe
antispam_spam_pattern_ignorecase = junk
antispam_allow_append_to_spam = yes
antispam_pipe_program = DIR/bin/learn
antispam_pipe_program_spam_args = spam
antispam_pipe_program_notspam_args = ham
antispam_pipe_tmpdir = DIR/mail
antispam_trash` + trash + "\n}\n"
}

func welcomeSettings() string {
	return byVersion("plugin {\nwelcome_script = note welcome %u\nwelcome_wait = yes\n}\n",
		"welcome {\nexecute note {\nargs = welcome %{user}\n}\nwait = yes\n}\n")
}

func virtualNamespace() string {
	return "namespace virtual {\nprefix = Virtual.\nseparator = .\n" + byVersion("location = virtual:DIR/mail/virtual:INDEX=~/virtual",
		"mail_driver = virtual\nmail_path = DIR/mail/virtual\nmail_index_path = ~/virtual") + "\n}\n"
}

func searchSettings() string {
	return byVersion("plugin {\nfts = xapian\nfts_xapian = partial=3 full=20\nfts_enforced = yes\n}\ndefault_vsz_limit = 4G\n",
		"fts flatcurve {\n}\nlanguage en {\ndefault = yes\n}\nlanguage_tokenizers = generic\n")
}

// quotaSettings defines a quota root with a warning. Dovecot 2.4 uses its default backend.
func quotaSettings(backend23 string) string {
	return byVersion("plugin {\nquota = "+backend23+"\nquota_warning = storage=95%% note nearly-full\n}\n",
		"quota_storage_grace = 25K\nquota user {\nwarning w {\nquota_storage_percentage = 95\nexecute note {\nargs = nearly-full\n}\n}\n}\n")
}

func quotaField() string {
	return byVersion("userdb_quota_rule=*:storage=240K", "userdb_quota_storage_size=240K")
}

// pluginServer is a Dovecot with the settings of a pluginSite.
type pluginServer struct {
	syncPeer
	pluginSite
	ownLMTP string // address of the site's LMTP listener
}

// start starts Dovecot without users, and without running setup.
func (s pluginSite) start(t *testing.T) pluginServer {
	load := func(plugins string) string {
		var lines string
		for name := range strings.FieldsSeq(plugins) {
			lines += name + " = yes\n"
		}
		return byVersion("mail_plugins = $mail_plugins "+plugins+"\n", "mail_plugins {\n"+lines+"}\n")
	}

	lmtp := freePort(t)
	settings := fmt.Sprintf(pluginSiteSettings, portOfAddress(lmtp), s.prefix)
	for _, name := range []string{"Archive", "Drafts", "Junk", "Sent", "Trash"} {
		settings += fmt.Sprintf("namespace inbox {\nmailbox %s {\nauto = subscribe\nspecial_use = \\%[1]s\n}\n}\n", name)
	}
	settings += load(s.plugins) + s.settings + "protocol imap {\n" + load(s.imapPlugins) + "}\nprotocol lmtp {\n" + load("sieve") + "}\n"

	d := syncPeer{startUnprepared(limitScenario(t), t, dovecotSite{format: s.format, settings: settings})}
	d.runScript("mkdir -p bin mail/virtual/All")
	const require = `require ["vnd.dovecot.pipe", "copy", "imapsieve", "environment"]; `
	for name, text := range map[string]string{
		"bin/learn":       "#!/bin/sh\necho $1 $(/bin/sed -n 's/\\r//; s/^Subject: //p') >>" + d.dir + "/mail/calls",
		"bin/note":        "#!/bin/sh\necho $@ >>" + d.dir + "/mail/calls",
		"mail/spam.sieve": require + `pipe :copy "learn" ["spam"];`,
		"mail/ham.sieve":  require + `if not environment :contains "imap.mailbox" "Trash" { pipe :copy "learn" ["ham"]; }`,
		"mail/trash.conf": "1 Junk\n2 Trash",
		"mail/calls":      "",

		"mail/virtual/All/dovecot-virtual": "*\n-Trash\n-Junk\n  all",
	} {
		writeText(t, d.dir+"/"+name, text+"\n", 0o755)
	}
	return pluginServer{syncPeer: d, pluginSite: s, ownLMTP: lmtp}
}

const pluginSiteSettings = `
protocols = imap pop3 lmtp
lmtp_add_received_header = no
service lmtp {
  inet_listener own {
    port = %s
  }
}
service note {
  executable = script DIR/bin/note
  user = nobody
  unix_listener note {
    mode = 0666
  }
}
namespace inbox {
  prefix = %s
  separator = .
}
`

// addUser creates a user with the site's userdb fields and two Sieve scripts,
// and restarts Dovecot.
func (d pluginServer) addUser(name string) {
	rule := `require ["fileinto", "mailbox"]; if header :is "Subject" "newsletter" { fileinto :create "` + d.prefix + `Lists"; }`
	d.addUsers(map[string]string{name: rule})
	writeText(d.t, d.home(name)+"/sieve/flag.sieve", `require "imap4flags"; addflag "by-script";`, 0o644)
	d.editFile("users", name+"::\n", name+"::"+d.fields+"\n")
}

// awaitCalls returns the sorted invocations of the site's scripts. It waits up
// to ten seconds for there to be at least minCalls.
func (d pluginServer) awaitCalls(minCalls int) (calls []string) {
	for range 100 {
		text, _ := os.ReadFile(d.dir + "/mail/calls") // start created it
		calls = slices.Sorted(strings.FieldsFuncSeq(string(text), func(r rune) bool { return r == '\n' }))
		if len(calls) >= minCalls {
			break
		}
		time.Sleep(100 * time.Millisecond)
	}
	return calls
}
