package dovecot

import (
	"context"
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"mailraft/internal/system"
	"mailraft/mailhost/doveadm"
)

// Each protocol can load its own set of mail plugins. This file works out what
// those sets are, and checks that doveadm, which does the replicating, reads
// stored mail the same way as users do.
//
// We can't ask "doveconf -f protocol=NAME", because in Dovecot 2.4 it prints
// only one of the sections that contribute to the list.

// storagePlugins change the format of stored messages. If doveadm lacks one, it
// replicates the compressed or encrypted bytes as if they were the message, and
// reports success. If only doveadm has one, users can't read the replica.
var storagePlugins = []string{"zlib", "mail_compress", "mail_crypt"}

// checkStoragePlugins returns an error if doveadm and the users' protocols
// disagree about a storage plugin.
func (all settings) checkStoragePlugins() error {
	pairs := [][2]string{{"imap", "doveadm"}, {"pop3", "doveadm"}, {"lmtp", "doveadm"}, {"lda", "doveadm"}}
	for _, reader := range []string{"imap", "pop3"} {
		if all.serves(reader) {
			pairs = append(pairs, [2]string{"doveadm", reader})
		}
	}

	for _, plugin := range storagePlugins {
		for _, pair := range pairs {
			writer, reader := pair[0], pair[1]
			if all.canLeave(writer, plugin, true /* isLoaded */) && all.canLeave(reader, plugin, false) {
				return fmt.Errorf(`%s loads the %s plugin but %s doesn't, which makes replicated mail unreadable; `+
					`add %[2]s to mail_plugins in "protocol %[3]s"`, writer, plugin, reader)
			}
		}
	}
	return nil
}

// checkConditionalPlugins rejects conditional sections that could take away the
// plugins that we load. Only adding a plugin with Dovecot 2.4's section syntax
// is safe, because a list replaces ours, even if it starts with $mail_plugins.
func (a *configAdditions) checkConditionalPlugins() error {
	var found preflightErrors
	for _, s := range a.site {
		if s.isPluginChoice() && s.value != "yes" && slices.ContainsFunc(s.sections, conditionalSection.MatchString) {
			found.add(`mail_plugins in "%s" can override the plugins that mailraft needs; `+
				`set it at the top level or in sections such as "protocol imap"`, s.sections[0])
		}
	}
	return found.join()
}

// loads reports whether protocol loads a mail plugin, ignoring sections that
// only apply to some network addresses.
func (all settings) loads(protocol, plugin string) bool {
	choices, _ := all.pluginChoices(protocol)
	for _, s := range choices {
		if isLoaded, isDecided := s.decides(plugin); isDecided {
			return isLoaded
		}
	}
	return false
}

// loadsPlugin reports whether a mail plugin is loaded for logins or deliveries.
func (all settings) loadsPlugin(name string) bool {
	return slices.ContainsFunc(userProtocols, func(protocol string) bool { return all.loads(protocol, name) })
}

// canLeave reports whether the settings leave plugin in the given state for at
// least some of protocol's connections.
func (all settings) canLeave(protocol, plugin string, isLoaded bool) bool {
	_, byAddress := all.pluginChoices(protocol)
	return all.loads(protocol, plugin) == isLoaded || slices.ContainsFunc(byAddress, func(s setting) bool {
		choice, isDecided := s.decides(plugin)
		return isDecided && choice == isLoaded
	})
}

// plugins returns the mail plugins for which loads returns true.
func (all settings) plugins(protocol string) (names []string) {
	choices, _ := all.pluginChoices(protocol)
	for _, s := range choices {
		for _, name := range s.listPlugins() {
			if !slices.Contains(names, name) && all.loads(protocol, name) {
				names = append(names, name)
			}
		}
	}
	return names
}

// pluginChoices returns the mail_plugins settings that always apply to
// protocol, highest precedence first, and those in a local or remote section.
func (all settings) pluginChoices(protocol string) (always, byAddress settings) {
	excludesProtocol := func(section string) bool {
		name, isProtocol := strings.CutPrefix(section, "protocol ")
		name, isNegated := strings.CutPrefix(name, "!")
		return isProtocol && (name == protocol) == isNegated
	}

	var global settings
	for _, s := range all {
		switch {
		case !s.isPluginChoice() || slices.ContainsFunc(s.sections, excludesProtocol):
		case len(s.sections) == 0 || s.sections[0] == pluginSection:
			global = append(global, s)
		case strings.HasPrefix(s.sections[0], "protocol "):
			always = append(always, s)
		case conditionalSection.MatchString(s.sections[0]):
			byAddress = append(byAddress, s)
		}
	}

	// If several protocol sections apply, as with "imap" and "!pop3", Dovecot
	// 2.3 prefers the first, and 2.4 the last. Only 2.4 has this setting.
	if all.getFor("", "dovecot_config_version") != "" {
		slices.Reverse(always)
	}
	return append(always, global...), byAddress
}

// pluginSection is the parsed name of Dovecot 2.4's "mail_plugins { ... }".
const pluginSection = "mail_plugins "

// isPluginChoice reports whether s is a mail_plugins list, or turns one plugin
// on or off inside pluginSection.
func (s setting) isPluginChoice() bool {
	return s.name == "mail_plugins" || slices.Contains(s.sections, pluginSection)
}

// listPlugins returns the plugins that a plugin choice mentions.
func (s setting) listPlugins() []string {
	if s.name != "mail_plugins" {
		return []string{s.name}
	}
	return strings.Fields(strings.ReplaceAll(s.value, ",", " "))
}

// decides reports whether a plugin choice loads plugin, and whether that
// overrides choices of lower precedence. A list always does.
func (s setting) decides(plugin string) (isLoaded, isDecided bool) {
	isNamed := slices.Contains(s.listPlugins(), plugin)
	return isNamed && s.value != "no", isNamed || s.name == "mail_plugins"
}

// PluginMonitor checks a server's storage plugins cheaply enough to do it
// before every round of replication. It is safe for concurrent use.
type PluginMonitor struct {
	Server doveadm.Server // Config must be set

	mu       sync.Mutex
	baseDir  string
	versions string // modification times of the configuration that mismatch describes
	mismatch string
}

// Check is a [doveadm.PluginCheck]. It only runs doveconf if a configuration
// file has changed, or Dovecot has reloaded.
func (m *PluginMonitor) Check(ctx context.Context) (r doveadm.PluginReport, err error) {
	m.mu.Lock()
	defer m.mu.Unlock()

	if m.baseDir == "" {
		if m.baseDir, err = m.Server.ReadSetting(ctx, "base_dir"); err != nil {
			return r, redactConfigError(err)
		}
	}

	// Dovecot recreates this socket when it loads its configuration.
	r.LoadedAt = modTime(filepath.Join(m.baseDir, "config"))
	versions := r.LoadedAt.String()
	for _, path := range appendConfigPaths(nil, m.Server.Config) {
		versions += path + modTime(path).String()
	}

	if versions != m.versions {
		all, err := readSettings(ctx, m.Server.Config)
		if err != nil {
			return r, redactConfigError(err)
		}
		m.versions, m.mismatch = versions, ""
		if err := all.checkStoragePlugins(); err != nil {
			m.mismatch = err.Error()
		}
	}
	r.Mismatch = m.mismatch
	return r, nil
}

// modTime returns a file's modification time, or zero if it can't be read.
func modTime(path string) time.Time {
	info, err := system.Stat(path)
	if err != nil {
		return time.Time{}
	}
	return info.ModTime()
}
