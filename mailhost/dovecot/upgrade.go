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

// Dovecot 2.4 rejects the settings that we have written for 2.3. After an upgrade in place, none of its programs works, including
// those that the setup needs to write new settings. This file recognizes that state, and ends it.

// upgradeError says that Dovecot 2.4 has read the administrator's settings, but has stopped at ours for 2.3.
type upgradeError struct{ config string }

// Error names both commands, because the caller may not know how the server was set up.
func (upgradeError) Error() string {
	return "mailraft's settings are still for Dovecot 2.3; " +
		`run "mailraft host connect", or "mailraft dovecot setup" if that is all you ran originally`
}

// explainUpgrade returns an upgradeError if that is why doveconf fails with these arguments, and otherwise nil.
func explainUpgrade(ctx context.Context, args []string) error {
	out, messages, _ := program.Capture(ctx, nil, "doveconf", args...) // 2.4 prints its heading also after an error
	heading, place := doveconfHeading.FindStringSubmatch(out), configErrorPlace.FindStringSubmatch(messages)
	if heading == nil || place == nil {
		return nil
	}

	version, config := heading[1], heading[2]
	ours := filepath.Join(doveadm.Server{Config: config}.OwnDir(), "mailraft.conf")
	text, _ := system.ReadFile(ours) // a missing file has caused no error
	isFor23 := parseSettings(string(text)).get("lmtp", "plugin/sieve_before") != ""
	if version == "2.4" && isFor23 && strings.HasPrefix(place[1], ours) {
		return upgradeError{config: config}
	}
	return nil
}

// ExcludeOldSettings removes includeLine if Dovecot was upgraded, and rejects our settings. The next setup adds it again.
func ExcludeOldSettings(ctx context.Context, s doveadm.Server) error {
	var upgraded upgradeError
	if _, _, err := findInstallation(ctx, s); !errors.As(err, &upgraded) {
		return nil // NewSetup reports other errors
	}

	text, err := system.ReadFile(upgraded.config)
	if err != nil {
		return err
	}
	return File{Path: upgraded.config}.write(includePattern.ReplaceAllString(string(text), ""))
}
