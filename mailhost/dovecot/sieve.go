package dovecot

import (
	"cmp"
	"context"
	"crypto/rand"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"mailraft/internal/system"
)

// Our Sieve script calls the hook on delivery, to detect messages that the
// mailbox already has and, after a failover, to advance the mailbox's next IMAP
// UID so that none is reused. This file adds the script to a site that may have
// its own scripts and external programs, while maintaining two invariants:
//
//   - Our script runs first, because a script that files a message ends the
//     sequence. The site's scripts follow in their original order.
//   - Users' scripts can run exactly the same programs as before.

// Sieve reaches the hook through a socket, because a program started by Sieve
// would run as the recipient and inherit LMTP's file descriptors. All scripts
// share one socket directory, which the site may have opened to its users, so
// the hook rejects callers that don't present Options.SieveKey, a random secret
// that the first setup generates for our script.

// Sieve extensions provided by the sieve_extprograms plugin.
const (
	executeExtension = "vnd.dovecot.execute"
	pipeExtension    = "vnd.dovecot.pipe"
	filterExtension  = "vnd.dovecot.filter"
)

// sieveAdditions holds the Sieve part of configAdditions.
type sieveAdditions struct {
	ExecuteDir string // socket directory for the execute extension
	// PipeDir is the socket directory for the pipe extension. It's set only if
	// the site has a discard script, which Dovecot runs for every discarded
	// message and which typically files it in the trash. Duplicates must not
	// end up there, so our script then pipes them to the hook instead of using
	// "discard".
	PipeDir     string
	ProgramTime string // timeout for external programs
	// GlobalExtensions are the extensions that we add to
	// sieve_global_extensions, which makes them available to global scripts
	// (the admin's and ours), but not to users'.
	GlobalExtensions []string
	// LaterScripts reorders the site's scripts so that ours can run first.
	LaterScripts []laterScript

	SocketGroup string // group that can connect to the hook's sockets
	LMTPGroups  string // LMTP's extra_groups plus SocketGroup, or empty if already included

	// Only the Dovecot 2.3 template uses these, since 2.4 can append to a list.
	// LoadSieve is set if LMTP doesn't load the sieve plugin yet. SievePlugins
	// is the site's sieve_plugins plus sieve_extprograms. SiteGlobalExtensions
	// is the site's own sieve_global_extensions, to which the template appends
	// GlobalExtensions.
	LoadSieve                          bool
	SievePlugins, SiteGlobalExtensions string
}

// laterScript moves one of the site's scripts later in the sequence. In Dovecot
// 2.3, it's a setting such as sieve_before2 and its new value. In 2.4, it's a
// script name and its new precedence.
type laterScript struct{ Name, Value string }

// addSieve configures our script to run before the site's and the user's. It
// must be called after addHook, which looks up base_dir.
//
// Lookups with a "plugin/" path only apply to Dovecot 2.3, whereas
// getPluginSetting and listContains handle both versions.
func (a *configAdditions) addSieve() {
	a.SieveKey = cmp.Or(a.SieveKey, rand.Text())
	a.ExecuteDir, a.PipeDir = a.chooseSocketDir(a.siteSocketDir(executeDirSetting)), a.chooseSocketDir(a.pipeSocketDir())

	// On a server that's busy after a failover, the duplicate check can exceed
	// Dovecot's default timeout, and the message would be stored twice. Raise
	// the timeout unless the site has changed it. Dovecot 2.4 reports the
	// default as "10 secs".
	a.ProgramTime = a.site.getPluginSetting("lmtp", "sieve_execute_exec_timeout")
	if a.ProgramTime == "" || a.ProgramTime == "10 secs" {
		a.ProgramTime = "2min" // all hook calls for a message must fit in the 10 minutes that a member waits for LMTP
	}

	// Loading the plugin enables the site's scripts too. Warn about that,
	// unless dovecot-lda was already running them.
	a.LoadSieve = !a.site.loads("lmtp", "sieve")
	if a.LoadSieve && !a.site.loads("lda", "sieve") {
		a.addNote("Sieve was previously disabled. LMTP will now also run any Sieve scripts that you or your users have stored.")
	}
	a.SievePlugins = addWord(a.site.getFor("lmtp", "plugin/sieve_plugins"), "sieve_extprograms")
	a.SiteGlobalExtensions = a.site.getFor("lmtp", "plugin/sieve_global_extensions")
	a.reserveExtensions()

	if a.Version == "2.3" {
		a.renumberScripts()
	} else {
		a.postponeScripts()
	}
}

// hookGroup is a group with no members, created when the mailraft package is installed.
const hookGroup = "mailraft-hook"

// addSocketGroup restricts the hook's sockets to LMTP. Otherwise any local
// account could flood them until the calls for other users' mail failed.
// Dovecot's internal group is only a fallback, because some sites add their
// webmail to it.
func (a *configAdditions) addSocketGroup(ctx context.Context) (err error) {
	a.SocketGroup = hookGroup
	if _, missing := system.LookupGroup(hookGroup); missing != nil {
		a.SocketGroup, err = a.Server().ReadSetting(ctx, "default_internal_group")
	}

	if groups := a.extraGroups(ctx, a.siteServices, "service lmtp"); !slices.Contains(groups, a.SocketGroup) {
		a.LMTPGroups = strings.Join(append(groups, a.SocketGroup), groupSeparator)
	}
	return err
}

// These settings name Sieve's socket directories, relative to base_dir.
const executeDirSetting, pipeDirSetting = "sieve_execute_socket_dir", "sieve_pipe_socket_dir"

// defaultSocketDir names a subdirectory of base_dir that is literally called
// "empty". We use it because mail users can't access any of the other
// directories that Dovecot 2.3 creates automatically.
const defaultSocketDir = "empty"

// siteSocketDir returns the site's value for a socket directory setting, or
// defaultSocketDir if it has none.
func (s *Setup) siteSocketDir(setting string) string {
	return cmp.Or(s.site.getPluginSetting("lmtp", setting), defaultSocketDir)
}

// chooseSocketDir returns the directory for the hook's socket, given the one
// that the site has configured. An empty dir, meaning that no socket is needed,
// is returned as is.
//
// It keeps dir if something already uses it or it's base_dir itself (".").
// Otherwise it switches to defaultSocketDir, because an unused directory may
// not exist, and Dovecot 2.3 won't start if our socket's directory is missing.
// Many sites copied the name from Dovecot's examples, and a manually created
// directory doesn't survive a reboot.
func (a *configAdditions) chooseSocketDir(dir string) string {
	// The pattern matches any setting of a listener named dir/SOCKET.
	hasListener := len(a.siteServices.find("service */unix_listener "+dir+"/*/*")) > 0
	if hasListener || slices.Contains([]string{"", ".", defaultSocketDir}, dir) {
		return dir
	}

	// A program other than Dovecot may have a socket there. A missing directory
	// counts as empty.
	path := filepath.Join(a.hookSettings.BaseDir, dir)
	if entries, _ := os.ReadDir(system.Path(path)); len(entries) == 0 {
		return defaultSocketDir
	}
	if a.Version == "2.3" {
		a.addNote("Dovecot now has a socket in %s and won't start without that directory. "+
			"Make sure it is created at boot, before Dovecot starts.", path)
	}
	return dir
}

// pipeSocketDir returns the socket directory for the pipe extension if the site
// has a discard script, and "" otherwise.
func (s *Setup) pipeSocketDir() string {
	_, hasScript := s.site.findWithValue("sieve_script */type", "discard")
	_, hasScriptForLMTP := s.site.findWithValue("protocol lmtp/sieve_script */type", "discard")
	hasScript24 := hasScript || hasScriptForLMTP
	hasScript23 := s.site.getFor("lmtp", "plugin/sieve_discard") != ""
	if hasScript24 || hasScript23 {
		return s.siteSocketDir(pipeDirSetting)
	}
	return ""
}

// ListSocketDirs returns the directories in which the hook needs a socket:
// ExecuteDir, and PipeDir if it's set and different. It's called by the
// configuration templates.
func (a *configAdditions) ListSocketDirs() []string {
	return slices.Compact([]string{a.ExecuteDir, cmp.Or(a.PipeDir, a.ExecuteDir)})
}

// checkSieve returns an error if the site's settings would keep our script or
// the hook from running. It runs before addSieve, so ExecuteDir and PipeDir
// aren't set yet.
func (a *configAdditions) checkSieve() error {
	var found preflightErrors
	for _, dir := range slices.Compact([]string{a.siteSocketDir(executeDirSetting), a.pipeSocketDir()}) {
		// Dovecot expands %variables and ~ for each user.
		if strings.ContainsAny(dir, "%~") {
			found.add("mailraft cannot add its socket to the per-user directory %s; set %s and %s to fixed directories",
				dir, executeDirSetting, pipeDirSetting)
		}
	}

	// A top-level sieve_before has one section, "plugin". If there are more,
	// the outer one is a filter, which limits where the setting applies. A
	// filter for a single protocol is fine: renumberScripts handles "protocol
	// lmtp", and the others don't apply to LMTP.
	for _, s := range a.site {
		if !strings.HasPrefix(s.name, "sieve_before") || len(s.sections) < 2 {
			continue
		}
		if filter := s.sections[0]; !plainProtocol.MatchString(filter) {
			found.add(`%s in "%s" would override mailraft's script; move it to the top level or to "protocol lmtp"`,
				s.name, filter)
		}
	}
	return found.join()
}

var plainProtocol = regexp.MustCompile(`^protocol \w+$`)

// reserveExtensions fills in GlobalExtensions, so that loading
// sieve_extprograms doesn't give users any new extensions. That covers the
// extensions our script needs, and any that the site lists in sieve_extensions
// but that had no effect without the plugin. It skips those that users can
// already use, because making an extension global takes it away from them.
func (a *configAdditions) reserveExtensions() {
	hasPlugin := a.site.listContains("lmtp", "sieve_plugins", "sieve_extprograms")

	for _, extension := range []string{executeExtension, pipeExtension, filterExtension} {
		isListed := a.site.listContains("lmtp", "sieve_extensions", extension)
		usersHaveIt := isListed && hasPlugin
		isUsedPipe := extension == pipeExtension && a.PipeDir != ""
		isNeeded := extension == executeExtension || isUsedPipe
		willBeOn := isListed || isNeeded
		if willBeOn && !usersHaveIt {
			a.GlobalExtensions = append(a.GlobalExtensions, extension)
		}
	}
}

// renumberScripts frees up Dovecot 2.3's sieve_before setting for our script.
// The site's sieve_before becomes sieve_before2, its sieve_before2 becomes
// sieve_before3, and so on. It appends an empty value so that the series still
// stops after the same script.
func (a *configAdditions) renumberScripts() {
	name := "sieve_before"
	for number := 2; ; number++ {
		location := a.site.getFor("lmtp", "plugin/"+name)
		name = "sieve_before" + strconv.Itoa(number)
		a.LaterScripts = append(a.LaterScripts, laterScript{Name: name, Value: location})
		if location == "" {
			return
		}
	}
}

// postponeScripts frees up precedence 0, which runs first in Dovecot 2.4, for
// our script. If the site uses it, every script's precedence is increased by
// one. A script with a precedence both globally and for LMTP is listed twice,
// with the LMTP one last so that it still wins.
func (a *configAdditions) postponeScripts() {
	numbered := append(a.site.find("sieve_script */precedence"), a.site.find("protocol lmtp/sieve_script */precedence")...)

	var later []laterScript
	isFirstTaken := false
	for _, s := range numbered {
		precedence, err := strconv.Atoi(s.value)
		if err != nil {
			// "unlimited" stays last. Repeat it, or the script's adjusted global
			// precedence would override a value that was set only for LMTP.
			later = append(later, laterScript{Name: s.sectionName(), Value: s.value})
			continue
		}
		later = append(later, laterScript{Name: s.sectionName(), Value: strconv.Itoa(precedence + 1)})
		isFirstTaken = isFirstTaken || precedence == 0
	}

	if isFirstTaken {
		a.LaterScripts = later
	}
}
