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

// Package selftest delivers mail to a made-up user, with the settings of the site. Some of these settings would carry that
// mail to other places: a shared disk, an SQL table, or another address. This file finds them, and returns the fields of
// a user database that override them.

// Stage has the settings that a rehearsal needs.
type Stage struct {
	Layout
	Dir          string // exists only during a rehearsal; our hook knows a rehearsal by a home below it
	LockFile     string // is locked during a rehearsal
	IsPair       bool
	IsRunning    bool
	HookSettings hook.Settings

	// These describe the service lmtp. The user and the group are empty if it runs as root.
	Program, User, Group string
	ExtraGroups          []string
	MailUID, MailGID     string // the settings mail_uid and mail_gid for LMTP

	// These describe the service imap. The program is empty if the site doesn't serve IMAP.
	IMAPProgram string
	IMAPGroups  []string

	all settings
}

// ErrIMAPBroken means that the rehearsal couldn't start an IMAP session with the site's configuration.
var ErrIMAPBroken = errors.New("self-test could not start IMAP")

// RehearsalDir returns the directory of a rehearsal.
func (l Layout) RehearsalDir() string { return l.StateDir + "-rehearsal" }

// ReadStage reads the settings of a Dovecot that was set up. It writes nothing.
func ReadStage(ctx context.Context, server doveadm.Server) (*Stage, error) {
	l, all, err := readLayout(ctx, server)
	if err != nil {
		return nil, err
	}
	s := &Stage{Layout: l, Dir: l.RehearsalDir(), all: all}
	s.MailUID, s.MailGID = all.get("lmtp", "mail_uid"), all.get("lmtp", "mail_gid")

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

	// Dovecot 2.4 prints these defaults only on request.
	out, err := doveadm.RunProgram(ctx, "doveconf", "-c", l.Config, "-x",
		"base_dir", "libexec_dir", "default_internal_user", "default_internal_group", "service")
	if err != nil {
		return nil, err
	}
	values := parseSettings(out)
	expand := func(text string) string {
		return expandSettings(text, func(name string) string { return values.get("", name) })
	}
	get := func(name string) string { return expand(values.get("", "service lmtp/"+name)) }
	listGroups := func(service string) []string {
		setting := "service " + service + "/extra_groups"
		groups := strings.Fields(strings.ReplaceAll(expand(values.get("", setting)), ",", " "))
		for _, group := range values.find(setting + "/*") {
			groups = append(groups, expand(group.name))
		}
		return groups
	}

	s.Program = filepath.Join(values.get("", "libexec_dir"), "lmtp")
	s.User, s.Group = get("user"), get("group")
	s.ExtraGroups = listGroups("lmtp")
	if all.serves("imap") {
		s.IMAPProgram, s.IMAPGroups = filepath.Join(values.get("", "libexec_dir"), "imap"), listGroups("imap")
	}

	_, err = system.Stat(filepath.Join(values.get("", "base_dir"), "master.pid"))
	s.IsRunning = err == nil
	s.LockFile = filepath.Join(values.get("", "base_dir"), "mailraft-rehearsal.lock")
	return s, nil
}

// settingVariable matches a reference to another setting that doveconf leaves in a service, such as $default_internal_group.
var settingVariable = regexp.MustCompile(`\$(SET:)?\w+`)

// expandSettings replaces each such reference in a text by the value that read returns.
func expandSettings(text string, read func(name string) string) string {
	return settingVariable.ReplaceAllStringFunc(text, func(variable string) string {
		return read(strings.TrimPrefix(variable[1:], "SET:"))
	})
}

// localPlugins are the plugins that decide how mail is stored and read, and that write only to the mailbox. A rehearsal turns
// all others off, such as quota, last_login and fts, because they may write to a database, or send a notice.
var localPlugins = []string{"acl", "lazy_expunge", "mail_compress", "mail_crypt", "sieve", "virtual", "zlib"}

var (
	// storageName matches the settings and fields that name a place for the files of a user.
	storageName = regexp.MustCompile(`^(namespace/[^/]+/)?(home|mail|location|mail_(home|location|path|attachment_dir|` +
		`(inbox|index|index_private|cache|control|alt|volatile|ext_attachment)_path))$|^sieve_user_log(_path)?$`)
	// absolutePath matches each path in a value such as "maildir:/srv/mail:INDEX=/srv/index".
	absolutePath = regexp.MustCompile(`(^|[:=])(/[^:]*)`)
	// These match the variables with which a path can begin. Dovecot does not expand them in the fields of a user database.
	homeVariable  = regexp.MustCompile(`(^|[:=])%(h|\{home\})`)
	fieldVariable = regexp.MustCompile(`%\{userdb:[^}]*\}`)
	// namedHome matches the start of a path such as "~anna/Maildir", which Dovecot takes for the home of that system user.
	namedHome = regexp.MustCompile(`(^|[:=])~[^/:]+`)
	// scriptName matches the settings of Dovecot 2.3 that name Sieve scripts.
	scriptName = regexp.MustCompile(`^sieve(_(before\d*|after\d*|default|discard))?$`)
)

// Confine returns the fields of a user for a protocol, changed so that all files of the user are below root, and that
// the Sieve script standIn takes the place of each script of the site. It also returns the paths that it has moved.
func (s *Stage) Confine(protocol string, user map[string]string, root, standIn string) (fields map[string]string, paths []string) {
	fields = map[string]string{}
	values := s.all.flatten(protocol)
	maps.Copy(values, user)

	// Override each setting that leads to a place outside of root.
	for name, value := range values {
		script, isScriptOf24 := strings.CutPrefix(name, "sieve_script/")
		script, _, _ = strings.Cut(script, "/")
		isOurs := script == "mailraft" || value == filepath.Join(s.Server().OwnDir(), "mailraft.sieve")
		namesScriptOf23 := scriptName.MatchString(name) && value != ""
		isDictionary := name == "mail_attribute_dict" || name == "acl_shared_dict"
		_, isUserField := user[name]
		changesRoot := name == "chroot" || name == "chdir"
		isHarmless := !changesRoot && !strings.HasPrefix(name, "mail_plugins")

		switch {
		case storageName.MatchString(name) && value != "":
			// Reduce each way to name a home to "~", and each field of the user to a fixed path. Then move absolute paths below
			// root.
			value = homeVariable.ReplaceAllString(value, "${1}~")
			value = namedHome.ReplaceAllString(value, "${1}~")
			value = fieldVariable.ReplaceAllString(value, "/field")
			fields[name] = absolutePath.ReplaceAllString(value, "${1}"+root+"${2}")
			for _, match := range absolutePath.FindAllStringSubmatch(value, -1) {
				paths = append(paths, filepath.Join(root, match[2]))
			}
		case isScriptOf24 && !isOurs:
			section := "sieve_script/" + script
			fields[section+"/driver"], fields[section+"/path"] = "file", standIn
			fields[section+"/active_path"], fields[section+"/bin_path"] = "", ""
		case namesScriptOf23 && !isOurs:
			fields[name] = standIn
		case isDictionary && value != "":
			// An empty value would not do: mail_crypt may keep the keys of a user there, and acl would log an error.
			fields[name] = "file:" + filepath.Join(root, name)
		case name == "mail_chroot":
			fields[name] = ""
		case name == "master_user" || name == "acl_user":
			// These say whose rights apply. With the name of the real user, the made-up one would have none in its own mailbox.
		case isUserField && isHarmless:
			fields[name] = value
		}
	}

	// The field mail already has the location that applies to the user.
	delete(fields, "mail_location")
	delete(fields, "mail_home")
	if s.Version == "2.3" {
		fields["mail"] = cmp.Or(fields["mail"], "maildir:~/Maildir") // Dovecot cannot detect the format of an empty home
	} else {
		fields["mail_attribute/dict"], fields["mail_attribute/dict/mailraft/driver"] = "mailraft", "file"
		fields["mail_attribute/dict/mailraft/dict_file_path"] = root + "/attributes"
	}

	// Load only the harmless ones of the plugins that the user has.
	isUnused := func(plugin string) bool {
		if own, hasOwn := user["mail_plugins"]; hasOwn {
			return !hasWord(own, plugin)
		}
		return !s.all.lists(protocol, "mail_plugins", plugin)
	}
	fields["mail_plugins"] = strings.Join(slices.DeleteFunc(slices.Clone(localPlugins), isUnused), " ")
	return fields, paths
}

// flatten returns the settings for a protocol by the names that a user database gives them, such as "namespace/inbox/prefix".
func (all settings) flatten(protocol string) map[string]string {
	values := map[string]string{}
	for _, s := range all { // doveconf prints the sections for protocols last
		if s.value == "" { // in such a section, it also prints an inherited location as empty
			continue
		}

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
