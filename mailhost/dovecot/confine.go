package dovecot

import (
	"cmp"
	"maps"
	"path/filepath"
	"regexp"
	"strings"
)

// The self-test (package selftest) checks our setup by delivering mail to a
// temporary user, using the site's real configuration. Some settings would let
// that mail escape, for example to shared storage, an SQL table or another
// address. This file finds those settings and overrides them with userdb
// fields, the per-user settings that Dovecot gets when it looks up a user.

// Confine returns userdb fields that sandbox the test user for protocol. It
// starts from the site's settings and from userFields, which is what "doveadm
// user" reports for the real user on whom the test user is modeled. userFields
// must include "home", so that paths relative to "~" end up under root too.
//
// Confine moves all storage paths under root, and replaces each of the site's
// Sieve scripts with the one at stubScriptPath. It also returns the new
// locations of the absolute paths, so that the caller can create their parent
// directories.
func (s *SelfTestConfig) Confine(
	protocol string, userFields map[string]string, root, stubScriptPath string,
) (fields map[string]string, paths []string) {
	// These are the settings that the real user would get.
	effective := s.allSettings.flatten(protocol)
	maps.Copy(effective, userFields)

	// Override every setting that points outside root. Leaving a name out of
	// fields is enough to drop one of the real user's fields, but a site
	// setting would still apply, so it needs an explicit value.
	fields = map[string]string{}
	for name, value := range effective {
		_, isUserField := userFields[name]
		switch {
		case storageName.MatchString(name) && value != "":
			location, newPaths := moveUnder(root, value)
			fields[name] = location
			paths = append(paths, newPaths...)
		case s.isSiteScript(name, value):
			replaceScript(fields, name, stubScriptPath)
		case (name == "mail_attribute_dict" || name == "acl_shared_dict") && value != "":
			// Use a file rather than clearing the setting. mail_crypt may keep
			// the user's keys in the attribute dictionary, and acl would log an
			// error without its own.
			fields[name] = "file:" + filepath.Join(root, name)
		case name == "mail_chroot":
			fields[name] = ""
		case isUserField && mayInherit(name):
			fields[name] = value
		}
	}

	// These are redundant, since "doveadm user" reports their effective values
	// in the mail and home fields.
	delete(fields, "mail_location")
	delete(fields, "mail_home")

	if s.Version == "2.3" {
		// Dovecot can't autodetect the format in an empty home.
		fields["mail"] = cmp.Or(fields["mail"], "maildir:~/Maildir")
	} else {
		// Dovecot 2.4 configures the attribute dictionary as a section, which
		// the loop above doesn't cover. Replace it with a dictionary of our
		// own, named "mailraft", in a file under root.
		fields["mail_attribute/dict"] = "mailraft"
		fields["mail_attribute/dict/mailraft/driver"] = "file"
		fields["mail_attribute/dict/mailraft/dict_file_path"] = root + "/attributes"
	}

	fields["mail_plugins"] = strings.Join(s.pluginsToLoad(protocol, userFields), " ")
	return fields, paths
}

// storageName matches the settings and userdb fields that specify where a
// user's files are stored, such as "home", "mail_index_path" and
// "namespace/inbox/location".
var storageName = regexp.MustCompile(`^(namespace/[^/]+/)?(home|mail|location|mail_(home|location|path|attachment_dir|` +
	`(inbox|index|index_private|cache|control|alt|volatile|ext_attachment)_path))$|^sieve_user_log(_path)?$`)

// A location can hold several paths, as in "maildir:/srv/mail:INDEX=/srv/index".
// Each starts at the beginning, or after a ":" or "=", which group 1 captures.
var (
	absolutePath  = regexp.MustCompile(`(^|[:=])(/[^:]*)`)
	homeVariable  = regexp.MustCompile(`(^|[:=])%(h|\{home\})`) // %h or %{home}
	namedHome     = regexp.MustCompile(`(^|[:=])~[^/:]+`)       // such as ~anna, the home of that system user
	fieldVariable = regexp.MustCompile(`%\{userdb:[^}]*\}`)     // such as %{userdb:maildir}
)

// moveUnder rewrites a storage location so that it's under root. For example,
// "maildir:/srv/mail" becomes "maildir:ROOT/srv/mail". It also returns the
// absolute paths in the result.
func moveUnder(root, location string) (moved string, paths []string) {
	// Dovecot doesn't expand variables in userdb fields, so we have to replace
	// them. Any home directory becomes the test user's, and a userdb variable
	// becomes an arbitrary absolute path.
	location = homeVariable.ReplaceAllString(location, "${1}~")
	location = namedHome.ReplaceAllString(location, "${1}~")
	location = fieldVariable.ReplaceAllString(location, "/mailraft-field")

	for _, match := range absolutePath.FindAllStringSubmatch(location, -1) {
		paths = append(paths, filepath.Join(root, match[2]))
	}
	return absolutePath.ReplaceAllString(location, "${1}"+root+"${2}"), paths
}

// scriptName matches the Dovecot 2.3 settings that name Sieve scripts.
var scriptName = regexp.MustCompile(`^sieve(_(before\d*|after\d*|default|discard))?$`)

// scriptSection returns the Dovecot 2.4 script section that a setting belongs
// to, such as "sieve_script/personal" for "sieve_script/personal/path".
func scriptSection(name string) (section string, ok bool) {
	rest, ok := strings.CutPrefix(name, "sieve_script/")
	if !ok {
		return "", false
	}
	script, _, _ := strings.Cut(rest, "/")
	return "sieve_script/" + script, true
}

// isSiteScript reports whether a setting configures one of the site's Sieve
// scripts. Our own script doesn't count, since it's part of the setup being
// tested.
func (s *SelfTestConfig) isSiteScript(name, value string) bool {
	if value == filepath.Join(s.Server().OwnDir(), "mailraft.sieve") {
		return false
	}
	if section, ok := scriptSection(name); ok {
		return section != "sieve_script/mailraft"
	}
	return scriptName.MatchString(name) && value != ""
}

// replaceScript adds the fields that replace a Sieve script with the file at
// path. name is one of the settings that configure the script.
func replaceScript(fields map[string]string, name, path string) {
	section, ok := scriptSection(name)
	if !ok { // Dovecot 2.3 has a single setting for each script
		fields[name] = path
		return
	}

	fields[section+"/driver"] = "file"
	fields[section+"/path"] = path
	fields[section+"/active_path"] = ""
	fields[section+"/bin_path"] = ""
}

// mayInherit reports whether the test user may keep the real user's value for a
// userdb field.
func mayInherit(name string) bool {
	switch name {
	case "chroot", "chdir":
		// These lead outside the sandbox.
		return false
	case "master_user", "acl_user":
		// These select whose ACL rights apply, and the real user has none in
		// the test user's mailbox.
		return false
	}
	return !strings.HasPrefix(name, "mail_plugins") // see pluginsToLoad
}

// localPlugins are the plugins that affect how mail is stored and read but only
// write to the mailbox. The self-test disables all others, such as quota,
// last_login and fts, because they might write to a database or send a
// notification.
var localPlugins = []string{"acl", "lazy_expunge", "mail_compress", "mail_crypt", "sieve", "virtual", "zlib"}

// pluginsToLoad returns those of localPlugins that the real user would get.
func (s *SelfTestConfig) pluginsToLoad(protocol string, userFields map[string]string) (plugins []string) {
	userPlugins, hasOwnList := userFields["mail_plugins"]
	for _, plugin := range localPlugins {
		isLoaded := s.allSettings.loads(protocol, plugin)
		if hasOwnList {
			isLoaded = hasWord(userPlugins, plugin)
		}
		if isLoaded {
			plugins = append(plugins, plugin)
		}
	}
	return plugins
}

// flatten returns the settings that apply to protocol, keyed by their userdb
// field names, such as "namespace/inbox/prefix".
func (all settings) flatten(protocol string) map[string]string {
	values := map[string]string{}
	for _, s := range all { // protocol sections come last, so they override global values
		if s.value != "" { // doveconf prints inherited locations as empty in protocol sections
			values[s.fieldName(protocol)] = s.value
		}
	}
	return values
}

// fieldName returns s's sections and name, joined with slashes. It leaves out
// "plugin" and any protocol filter that matches protocol. Other filters stay in
// the name, so that their settings don't override anything.
func (s setting) fieldName(protocol string) string {
	var parts []string
	for _, section := range s.sections {
		kind, name, _ := strings.Cut(section, " ")
		if kind == "plugin" || kind == "protocol" && matchesProtocol(name, protocol) {
			continue
		}
		parts = append(parts, kind, name)
	}
	return strings.Join(append(parts, s.name), "/")
}

// matchesProtocol reports whether a protocol filter, such as "lmtp" or "!imap",
// applies to protocol.
func matchesProtocol(filter, protocol string) bool {
	if excluded, ok := strings.CutPrefix(filter, "!"); ok {
		return excluded != protocol
	}
	return filter == protocol
}
