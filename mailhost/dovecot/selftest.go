package dovecot

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"mailraft/internal/system"
	"mailraft/mailhost/doveadm"
	"mailraft/mailhost/hook"
)

// The self-test (package selftest) checks our setup by delivering mail to a
// temporary user, using the site's real configuration. Some settings would let
// that mail escape, for example to shared storage, an SQL table or another
// address. This file finds those settings and overrides them with userdb
// fields, the per-user settings that Dovecot gets when it looks up a user.

// SelfTestConfig holds the Dovecot settings needed to run a self-test.
type SelfTestConfig struct {
	Layout
	Dir              string // see SelfTestDir
	LockFile         string // locked while a self-test is running
	IsPair           bool
	IsDovecotRunning bool
	HookSettings     hook.Settings

	// These describe the lmtp service. User and Group are empty if it runs as root.
	LMTPProgram, User, Group string
	ExtraGroups              []string
	MailUID, MailGID         string // LMTP's mail_uid and mail_gid settings
	WrapsSendmail            bool   // LMTP starts sendmail through the hook

	// These describe the imap service. IMAPProgram is empty if IMAP is disabled.
	IMAPProgram string
	IMAPGroups  []string

	allSettings settings
}

// ErrIMAPBroken means that the self-test couldn't start an IMAP session with
// the site's configuration.
var ErrIMAPBroken = errors.New("self-test could not start IMAP")

// ErrSelfTestSkipped means that the self-test couldn't run, for a reason that
// doesn't indicate a problem with Dovecot's configuration.
var ErrSelfTestSkipped = errors.New("self-test skipped")

// SelfTestDir returns the self-test's working directory, which exists only
// while a test is running. (File names call the self-test a rehearsal.) The
// hook recognizes the test user by its home being under this directory.
func (l Layout) SelfTestDir() string { return l.StateDir + "-rehearsal" }

// ReadSelfTestConfig reads the self-test settings for server. It returns an
// error if setup hasn't saved its files in our settings directory (OwnDir).
func ReadSelfTestConfig(ctx context.Context, server doveadm.Server) (*SelfTestConfig, error) {
	l, all, err := readLayout(ctx, server)
	if err != nil {
		return nil, err
	}
	s := &SelfTestConfig{Layout: l, Dir: l.SelfTestDir(), allSettings: all}
	s.MailUID, s.MailGID = all.getFor("lmtp", "mail_uid"), all.getFor("lmtp", "mail_gid")
	s.WrapsSendmail = strings.HasPrefix(all.getFor("lmtp", "sendmail_path"), l.Hook())

	var options Options
	text, err := system.ReadFile(filepath.Join(l.Server().OwnDir(), optionsFile))
	if err := cmp.Or(err, json.Unmarshal(text, &options)); err != nil {
		return nil, fmt.Errorf("read saved setup options: %w", err)
	}
	s.IsPair = options.isPair()

	text, err = system.ReadFile(filepath.Join(l.Server().OwnDir(), hook.SettingsFile))
	if err := cmp.Or(err, json.Unmarshal(text, &s.HookSettings)); err != nil {
		return nil, fmt.Errorf("read hook settings: %w", err)
	}

	// Dovecot 2.4 only prints these defaults on request.
	out, err := doveadm.RunProgram(ctx, "doveconf", "-c", l.Config, "-x",
		"base_dir", "libexec_dir", "default_internal_user", "default_internal_group", "service")
	if err != nil {
		return nil, err
	}
	values := parseSettings(out)
	expand := func(text string) string {
		return expandSettings(text, func(name string) string { return values.getFor("" /* protocol */, name) })
	}
	lmtpSetting := func(name string) string { return expand(values.getFor("", "service lmtp/"+name)) }
	listGroups := func(service string) []string {
		setting := "service " + service + "/extra_groups"
		groups := strings.Fields(strings.ReplaceAll(expand(values.getFor("", setting)), ",", " "))
		// Dovecot 2.4 prints the list as a section instead.
		for _, group := range values.find(setting + "/*") {
			groups = append(groups, expand(group.name))
		}
		return groups
	}

	s.LMTPProgram = filepath.Join(values.getFor("", "libexec_dir"), "lmtp")
	s.User, s.Group = lmtpSetting("user"), lmtpSetting("group")
	s.ExtraGroups = listGroups("lmtp")
	if all.serves("imap") {
		s.IMAPProgram, s.IMAPGroups = filepath.Join(values.getFor("", "libexec_dir"), "imap"), listGroups("imap")
	}

	_, err = system.Stat(filepath.Join(values.getFor("", "base_dir"), "master.pid"))
	s.IsDovecotRunning = err == nil
	s.LockFile = filepath.Join(values.getFor("", "base_dir"), "mailraft-rehearsal.lock")
	return s, nil
}

// settingVariable matches a reference to another setting, such as
// $default_internal_group. doveconf leaves these unexpanded in service
// sections.
var settingVariable = regexp.MustCompile(`\$(SET:)?\w+`)

func expandSettings(text string, read func(name string) string) string {
	return settingVariable.ReplaceAllStringFunc(text, func(variable string) string {
		return read(strings.TrimPrefix(variable[1:], "SET:"))
	})
}

// localPlugins are the plugins that affect how mail is stored and read but only
// write to the mailbox. The self-test disables all others, such as quota,
// last_login and fts, because they might write to a database or send a
// notification.
var localPlugins = []string{"acl", "lazy_expunge", "mail_compress", "mail_crypt", "sieve", "virtual", "zlib"}

var (
	// storageName matches the settings and userdb fields that specify where a
	// user's files are stored, such as "home", "mail_index_path" and
	// "namespace/inbox/location".
	storageName = regexp.MustCompile(`^(namespace/[^/]+/)?(home|mail|location|mail_(home|location|path|attachment_dir|` +
		`(inbox|index|index_private|cache|control|alt|volatile|ext_attachment)_path))$|^sieve_user_log(_path)?$`)
	// absolutePath matches each path in a value such as "maildir:/srv/mail:INDEX=/srv/index".
	absolutePath = regexp.MustCompile(`(^|[:=])(/[^:]*)`)
	// These match variables that can start a path: %h or %{home}, and
	// references such as %{userdb:maildir}. Dovecot doesn't expand them in
	// userdb fields, so Confine has to replace them.
	homeVariable  = regexp.MustCompile(`(^|[:=])%(h|\{home\})`)
	fieldVariable = regexp.MustCompile(`%\{userdb:[^}]*\}`)
	// namedHome matches the start of a path such as "~anna/Maildir", which
	// Dovecot resolves to that system user's home.
	namedHome = regexp.MustCompile(`(^|[:=])~[^/:]+`)
	// scriptName matches the Dovecot 2.3 settings that name Sieve scripts.
	scriptName = regexp.MustCompile(`^sieve(_(before\d*|after\d*|default|discard))?$`)
)

// Confine returns userdb fields that sandbox the test user for protocol. It
// starts from the site's settings and from userFields, which is what "doveadm
// user" reports for the real user on whom the test user is modeled. userFields
// must include "home", so that paths relative to "~" end up under root too.
//
// Confine moves all storage paths under root, so "maildir:/srv/mail" becomes
// "maildir:ROOT/srv/mail". It replaces each of the site's Sieve scripts with
// the one at stubScriptPath, but keeps ours, which is part of the setup being
// tested. It also returns the new locations of the absolute paths, so that the
// caller can create their parent directories.
func (s *SelfTestConfig) Confine(
	protocol string, userFields map[string]string, root, stubScriptPath string,
) (fields map[string]string, paths []string) {
	fields = map[string]string{}
	values := s.allSettings.flatten(protocol)
	maps.Copy(values, userFields)

	// Override every setting that points outside root. Leaving a name out of
	// fields is enough to drop one of the real user's fields, but a site
	// setting would still apply, so it needs an explicit value. The suffixes 23
	// and 24 refer to Dovecot 2.3 and 2.4.
	for name, value := range values {
		script, isScript24 := strings.CutPrefix(name, "sieve_script/")
		script, _, _ = strings.Cut(script, "/")
		isOurs := script == "mailraft" || value == filepath.Join(s.Server().OwnDir(), "mailraft.sieve")
		isScript23 := scriptName.MatchString(name) && value != ""
		isDictionary := name == "mail_attribute_dict" || name == "acl_shared_dict"
		_, isUserField := userFields[name]
		changesRoot := name == "chroot" || name == "chdir"
		mayKeep := !changesRoot && !strings.HasPrefix(name, "mail_plugins")

		switch {
		case storageName.MatchString(name) && value != "":
			// Normalize references to the home directory to "~" and replace
			// userdb variables with an arbitrary absolute path. Then move
			// absolute paths under root.
			value = homeVariable.ReplaceAllString(value, "${1}~")
			value = namedHome.ReplaceAllString(value, "${1}~")
			value = fieldVariable.ReplaceAllString(value, "/field")
			fields[name] = absolutePath.ReplaceAllString(value, "${1}"+root+"${2}")
			for _, match := range absolutePath.FindAllStringSubmatch(value, -1) {
				paths = append(paths, filepath.Join(root, match[2]))
			}
		case isScript24 && !isOurs:
			section := "sieve_script/" + script
			fields[section+"/driver"], fields[section+"/path"] = "file", stubScriptPath
			fields[section+"/active_path"], fields[section+"/bin_path"] = "", ""
		case isScript23 && !isOurs:
			fields[name] = stubScriptPath
		case isDictionary && value != "":
			// Use a file rather than clearing the setting. mail_crypt may keep
			// the user's keys in the attribute dictionary, and acl would log an
			// error without its own.
			fields[name] = "file:" + filepath.Join(root, name)
		case name == "mail_chroot":
			fields[name] = ""
		case name == "master_user" || name == "acl_user":
			// Drop these. They select whose ACL rights apply, and the real user
			// has none in the test user's mailbox.
		case isUserField && mayKeep:
			// Keep the real user's other fields, except for chroot and chdir,
			// which lead outside root, and the plugins, which are handled
			// below.
			fields[name] = value
		}
	}

	// These are redundant, since "doveadm user" reports their effective values
	// in the mail and home fields.
	delete(fields, "mail_location")
	delete(fields, "mail_home")
	if s.Version == "2.3" {
		fields["mail"] = cmp.Or(fields["mail"], "maildir:~/Maildir") // Dovecot can't autodetect the format in an empty home
	} else {
		// Dovecot 2.4 configures the attribute dictionary as a section, which
		// the loop above doesn't cover. Replace it with a dictionary of our
		// own, named "mailraft", in a file under root.
		fields["mail_attribute/dict"], fields["mail_attribute/dict/mailraft/driver"] = "mailraft", "file"
		fields["mail_attribute/dict/mailraft/dict_file_path"] = root + "/attributes"
	}

	// Of the plugins that the real user would get, load only those in localPlugins.
	isNotLoaded := func(plugin string) bool {
		if userPlugins, ok := userFields["mail_plugins"]; ok {
			return !hasWord(userPlugins, plugin)
		}
		return !s.allSettings.loads(protocol, plugin)
	}
	fields["mail_plugins"] = strings.Join(slices.DeleteFunc(slices.Clone(localPlugins), isNotLoaded), " ")
	return fields, paths
}

// flatten returns the settings that apply to protocol, keyed by their userdb
// field names, such as "namespace/inbox/prefix".
func (all settings) flatten(protocol string) map[string]string {
	values := map[string]string{}
	for _, s := range all { // protocol sections come last, so they override global values
		if s.value == "" { // doveconf prints inherited locations as empty in protocol sections
			continue
		}

		// Build the key from the enclosing sections, leaving out "plugin" and
		// any protocol filter that applies, such as "protocol lmtp" or
		// "protocol !imap" for LMTP. Other filters stay in the key, so their
		// settings don't override anything.
		var parts []string
		for _, section := range s.sections {
			kind, name, _ := strings.Cut(section, " ")
			excluded, isNegated := strings.CutPrefix(name, "!")
			excludesOther := isNegated && excluded != protocol
			coversProtocol := name == protocol || excludesOther
			appliesHere := kind == "protocol" && coversProtocol
			if !appliesHere && kind != "plugin" {
				parts = append(parts, kind, name)
			}
		}
		values[strings.Join(append(parts, s.name), "/")] = s.value
	}
	return values
}
