package dovecot

import (
	"context"
	"errors"
	"path/filepath"
	"strings"

	"mailraft/internal/program"
	"mailraft/internal/system"
	"mailraft/mailhost/doveadm"
)

// Dovecot 2.4 rejects the settings we generate for 2.3. After an in-place
// upgrade, all of its programs fail, including the ones that setup needs in
// order to generate new settings. This file detects that situation and recovers
// from it.

// upgradeError means that Dovecot 2.4 accepted the site's settings but failed
// on the ones we generated for 2.3.
type upgradeError struct{ config string }

// Error suggests both commands, because we may not know how the server was
// originally set up.
func (upgradeError) Error() string {
	return "mailraft's settings are still for Dovecot 2.3; " +
		`run "mailraft host connect", or "mailraft dovecot setup" if that is all you ran originally`
}

// detectUpgrade runs doveconf with args and returns an upgradeError if it fails
// on our Dovecot 2.3 settings. Otherwise it returns nil.
func detectUpgrade(ctx context.Context, args []string) error {
	out, stderr, _ := program.Capture(ctx, nil, "doveconf", args...) // 2.4 prints its heading even on failure
	heading, location := doveconfHeading.FindStringSubmatch(out), configErrorLocation.FindStringSubmatch(stderr)
	if heading == nil || location == nil {
		return nil
	}

	version, config := heading[1], heading[2]
	ours := filepath.Join(doveadm.Server{Config: config}.OwnDir(), "mailraft.conf")
	text, _ := system.ReadFile(ours) // if it's missing, it can't be the cause
	// Only our Dovecot 2.3 template sets sieve_before.
	isFor23 := parseSettings(string(text)).get("lmtp", "plugin/sieve_before") != ""
	if version == "2.4" && isFor23 && strings.HasPrefix(location[1], ours) {
		return upgradeError{config: config}
	}
	return nil
}

// ExcludeOldSettings removes our include line from the main configuration file
// if Dovecot has been upgraded and rejects our old settings. The next setup
// adds it back.
func ExcludeOldSettings(ctx context.Context, s doveadm.Server) error {
	var upgraded upgradeError
	if _, _, err := detectInstallation(ctx, s); !errors.As(err, &upgraded) {
		return nil // NewSetup reports other errors
	}

	text, err := system.ReadFile(upgraded.config)
	if err != nil {
		return err
	}
	return File{Path: upgraded.config}.write(includePattern.ReplaceAllString(string(text), ""))
}
