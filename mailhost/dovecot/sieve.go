package dovecot

import (
	"cmp"
	"crypto/rand"
	"path/filepath"
	"strconv"
)

// Our Sieve script checks for duplicates and raises UIDs, by running programs. This file adds it to a site that may have
// scripts and programs of its own. Two rules hold:
//
//  1. Our script runs first, because a script that files a message ends the sequence. The site's scripts follow in their order.
//  2. The rules of users can run exactly the programs that they could run before.

// sieveProgram is the only program that we give to Sieve. Dovecot has one directory for the programs of all scripts, which
// the site may offer to its users. So the program refuses each caller that does not know Options.SieveKey.
const sieveProgram = "mailraft-sieve"

// programExtensions are the extensions of Sieve that the plugin sieve_extprograms provides.
const (
	executeExtension = "vnd.dovecot.execute"
	pipeExtension    = "vnd.dovecot.pipe"
	filterExtension  = "vnd.dovecot.filter"
)

// sieveAdditions are the values for the templates that concern Sieve.
type sieveAdditions struct {
	ProgramDir  string // in which Sieve looks for programs
	ProgramTime string // after which Sieve ends a program
	// GlobalExtensions are the extensions that we reserve for the scripts of the administrator.
	GlobalExtensions []string
	// LaterScripts has the site's settings that must change, so that our script can run first.
	LaterScripts []laterScript

	// Dovecot 2.4 can add to a list by itself, so only 2.3 needs these.
	LoadSieve                         bool
	SievePlugins, OwnGlobalExtensions string
}

// laterScript is a setting such as sieve_before2 with its new value. In Dovecot 2.4, it is a script with its new precedence.
type laterScript struct{ Name, Value string }

// addSieve adds the script that runs before the rules of the site and of the user.
func (a *additions) addSieve() {
	a.SieveKey = cmp.Or(a.SieveKey, rand.Text())
	a.ProgramDir = a.findProgramDir()

	// A server that is busy after a failover can need more than Dovecot's default, and would then store the message twice.
	a.ProgramTime = a.own.getOfPlugin("lmtp", "sieve_execute_exec_timeout")
	if a.ProgramTime == "" || a.ProgramTime == "10 secs" {
		a.ProgramTime = "2min" // both programs end well within longestDelivery
	}

	a.LoadSieve = !a.own.lists("lmtp", "mail_plugins", "sieve")
	if a.LoadSieve && !a.own.lists("lda", "mail_plugins", "sieve") {
		a.addNote("Sieve was off. From now on, LMTP also runs the Sieve scripts that you or your users may have stored.")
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

// findProgramDir returns the site's directory for the programs of Sieve, or else one that has only sieveProgram.
func (s *Setup) findProgramDir() string {
	return cmp.Or(s.own.getOfPlugin("lmtp", "sieve_execute_bin_dir"), filepath.Join(s.Dir, "sieve-programs"))
}

// reserveExtensions chooses the extensions that users must not get by our plugin. Dovecot takes a reserved extension away
// from users, so one that they have already is left alone.
func (a *additions) reserveExtensions() {
	hasPlugin := a.own.lists("lmtp", "sieve_plugins", "sieve_extprograms")

	for _, extension := range []string{executeExtension, pipeExtension, filterExtension} {
		isListed := a.own.lists("lmtp", "sieve_extensions", extension)
		usersHaveIt := isListed && hasPlugin
		willBeEnabled := isListed || extension == executeExtension
		if willBeEnabled && !usersHaveIt {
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
