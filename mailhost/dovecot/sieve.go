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

// Our Sieve script checks for duplicates and raises UIDs, by asking our hook. This file adds it to a site that may have
// scripts and programs of its own. Two rules hold:
//
//  1. Our script runs first, because a script that files a message ends the sequence. The site's scripts follow in their order.
//  2. The rules of users can run exactly the programs that they could run before.

// Sieve reaches the hook through a socket, because a program that Sieve starts would have the recipient's uid and all descriptors of
// LMTP. Dovecot has one directory for the sockets of all scripts, which the site may offer to its users. So the hook refuses each
// caller that does not know Options.SieveKey.

// These are the extensions of Sieve that the plugin sieve_extprograms provides.
const (
	executeExtension = "vnd.dovecot.execute"
	pipeExtension    = "vnd.dovecot.pipe"
	filterExtension  = "vnd.dovecot.filter"
)

// sieveAdditions are the values for the templates that concern Sieve.
type sieveAdditions struct {
	ExecuteDir string // in which the extension execute looks for sockets
	// PipeDir is the directory for the extension pipe. It is empty unless the site has a script for discarded mail. Our script
	// then drops a duplicate by a pipe, because the site's script would store it, typically in the trash.
	PipeDir     string
	ProgramTime string // after which Sieve ends a program
	// GlobalExtensions are the extensions that we reserve for the scripts of the administrator.
	GlobalExtensions []string
	// LaterScripts has the site's settings that must change, so that our script can run first.
	LaterScripts []laterScript

	SocketGroup string // may use the sockets
	LMTPGroups  string // the further groups of LMTP if it lacks that one, or empty

	// Dovecot 2.4 can add to a list by itself, so only 2.3 needs these.
	LoadSieve                         bool
	SievePlugins, OwnGlobalExtensions string
}

// laterScript is a setting such as sieve_before2 with its new value. In Dovecot 2.4, it is a script with its new precedence.
type laterScript struct{ Name, Value string }

// addSieve adds the script that runs before the rules of the site and of the user.
func (a *additions) addSieve() {
	a.SieveKey = cmp.Or(a.SieveKey, rand.Text())
	a.ExecuteDir, a.PipeDir = a.replaceUnusedDir(a.findSocketDir(executeDir)), a.replaceUnusedDir(a.findPipeDir())

	// Our check for duplicates is a program. On a server that is busy after a failover, it can need more than Dovecot's default of
	// 10 seconds, and the message would then be stored twice. a.own has the site's settings, without ours.
	a.ProgramTime = a.own.getOfPlugin("lmtp", "sieve_execute_exec_timeout")
	if a.ProgramTime == "" || a.ProgramTime == "10 secs" {
		a.ProgramTime = "2min" // all calls end well within longestDelivery
	}

	a.LoadSieve = !a.own.lists("lmtp", "mail_plugins", "sieve")
	if a.LoadSieve && !a.own.lists("lda", "mail_plugins", "sieve") {
		a.addNote("Sieve was previously disabled. LMTP will now also run any Sieve scripts that you or your users have stored.")
	}
	a.SievePlugins = addWord(a.own.get("lmtp", "plugin/sieve_plugins"), "sieve_extprograms")
	a.OwnGlobalExtensions = a.own.get("lmtp", "plugin/sieve_global_extensions")
	a.reserveExtensions()

	if a.Version == "2.3" {
		a.renumberScripts()
	} else {
		a.postponeScripts()
	}
}

// hookGroup is a group without members, which the package creates.
const hookGroup = "mailraft-hook"

// addSocketGroup lets only LMTP reach the hook. A local account could otherwise flood the socket until the calls for the mail of
// others fail. Dovecot's own group is only the fallback, because some sites add their webmail to it.
func (a *additions) addSocketGroup(ctx context.Context) (err error) {
	a.SocketGroup = hookGroup
	if _, missing := system.LookupGroup(hookGroup); missing != nil {
		a.SocketGroup, err = a.Server().ReadSetting(ctx, "default_internal_group")
	}

	if groups := a.listExtraGroups(ctx, a.ownServices, "service lmtp"); !slices.Contains(groups, a.SocketGroup) {
		a.LMTPGroups = strings.Join(append(groups, a.SocketGroup), groupSeparator)
	}
	return err
}

// The settings that name a directory with sockets, relative to base_dir.
const executeDir, pipeDir = "sieve_execute_socket_dir", "sieve_pipe_socket_dir"

// defaultSocketDir is the only directory that Dovecot 2.3 creates by itself, and that mail users can enter.
const defaultSocketDir = "empty"

// findSocketDir returns the site's value of such a setting, or the default.
func (s *Setup) findSocketDir(setting string) string {
	return cmp.Or(s.own.getOfPlugin("lmtp", setting), defaultSocketDir)
}

// replaceUnusedDir returns the default for a directory that has no socket. Dovecot 2.3 does not start if the directory of our socket is
// missing. Many sites have copied its name from Dovecot's examples, and one that was created by hand is gone after a boot.
func (a *additions) replaceUnusedDir(dir string) string {
	hasListener := len(a.ownServices.find("service */unix_listener "+dir+"/*/*")) > 0
	if hasListener || slices.Contains([]string{"", ".", defaultSocketDir}, dir) {
		return dir
	}

	// Another program may have its socket there.
	path := filepath.Join(a.hookSettings.BaseDir, dir)
	if entries, _ := os.ReadDir(system.Path(path)); len(entries) == 0 { // it may be missing
		return defaultSocketDir
	}
	if a.Version == "2.3" {
		a.addNote("Dovecot now has a socket in %s and won't start without that directory. "+
			"Make sure it is created at boot, before Dovecot starts.", path)
	}
	return dir
}

// findPipeDir returns the value for PipeDir.
func (s *Setup) findPipeDir() string {
	_, hasScript := s.own.findWith("sieve_script */type", "discard")
	_, hasScriptForLMTP := s.own.findWith("protocol lmtp/sieve_script */type", "discard")
	hasScriptOf24 := hasScript || hasScriptForLMTP
	hasScriptOf23 := s.own.get("lmtp", "plugin/sieve_discard") != ""
	if hasScriptOf24 || hasScriptOf23 {
		return s.findSocketDir(pipeDir)
	}
	return ""
}

// ListSocketDirs returns the directories that get a socket of the hook.
func (a *additions) ListSocketDirs() []string {
	return slices.Compact([]string{a.ExecuteDir, cmp.Or(a.PipeDir, a.ExecuteDir)})
}

// checkSieve returns an error if a setting of the site would keep our script or our hook from running.
func (a *additions) checkSieve() error {
	var found preflightErrors
	for _, dir := range slices.Compact([]string{a.findSocketDir(executeDir), a.findPipeDir()}) {
		if strings.ContainsAny(dir, "%~") {
			found.add("mailraft cannot add its socket to the per-user directory %s; set %s and %s to fixed directories",
				dir, executeDir, pipeDir)
		}
	}

	// A setting with two sections is in "plugin" inside a filter. Only a filter for one protocol, such as "protocol lmtp", is safe.
	for _, s := range a.own {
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

// reserveExtensions chooses the extensions that users must not get by our plugin. Dovecot takes a reserved extension away
// from users, so one that they have already is left alone.
func (a *additions) reserveExtensions() {
	hasPlugin := a.own.lists("lmtp", "sieve_plugins", "sieve_extprograms")

	for _, extension := range []string{executeExtension, pipeExtension, filterExtension} {
		isListed := a.own.lists("lmtp", "sieve_extensions", extension)
		usersHaveIt := isListed && hasPlugin
		isUsedPipe := extension == pipeExtension && a.PipeDir != ""
		isNeeded := extension == executeExtension || isUsedPipe
		willBeOn := isListed || isNeeded
		if willBeOn && !usersHaveIt {
			a.GlobalExtensions = append(a.GlobalExtensions, extension)
		}
	}
}

// renumberScripts frees the setting sieve_before of Dovecot 2.3: each of the site's scripts gets the next number.
// The empty value that follows ends the series where it has ended before.
func (a *additions) renumberScripts() {
	name := "sieve_before"
	for number := 2; ; number++ {
		location := a.own.get("lmtp", "plugin/"+name)
		name = "sieve_before" + strconv.Itoa(number)
		a.LaterScripts = append(a.LaterScripts, laterScript{Name: name, Value: location})
		if location == "" {
			return
		}
	}
}

// postponeScripts frees the precedence 0 of Dovecot 2.4, if the site uses it: each of its scripts gets the next one.
func (a *additions) postponeScripts() {
	numbered := append(a.own.find("sieve_script */precedence"), a.own.find("protocol lmtp/sieve_script */precedence")...)

	var later []laterScript
	isFirstTaken := false
	for _, s := range numbered {
		precedence, err := strconv.Atoi(s.value)
		if err != nil {
			continue // "unlimited" stays last
		}
		later = append(later, laterScript{Name: s.nameSection(), Value: strconv.Itoa(precedence + 1)})
		isFirstTaken = isFirstTaken || precedence == 0
	}

	if isFirstTaken {
		a.LaterScripts = later
	}
}
